"""The fast path writes what protobuf and the order of the tables want, and the key cache is never wrong."""

from __future__ import annotations

import random
import struct

import google_crc32c
import pytest

from kvorum import etcd_pb2 as pb
from native._fast_path import ffi, lib, put_rows, squared_crc
from native.fast_path import ENDS, KEY_BYTES, PUTS_MAX, ROWS_BYTES, FastPath, FastPathResult
from native.key_cache import KeyCache
from storage.row_keys import AGE_MAX
from storage.sizes.memory import SIZES

KEYS = [b"\0", b"a", b"a\0", b"a\0\0", b"a\0b", b"ab", b"key-00000001", b"\xff" * 300]
Request = pb.PutRequest | pb.TxnRequest
Meta = tuple[int, int, int, bool]


def record(request: Request) -> bytes:
    """A call, as clients write it (kvorum.wire)."""
    payload = request.SerializeToString()
    return struct.pack("<IBBHQ", len(payload), 3 if isinstance(request, pb.PutRequest) else 5, 0, 0, 7) + payload


def put(key: bytes, value: bytes = b"") -> pb.PutRequest:
    return pb.PutRequest(key=key, value=value)


def history_key(key: bytes, main: int, sub: int) -> bytes:
    """The user's key, closed so that none lies among another's, and the newest change first."""
    return b"h" + key.replace(b"\0", b"\0\xff") + b"\0\0" + struct.pack(">QI", 2**64 - 1 - main, 2**32 - 1 - sub)


def shown(rows: bytes, ends: list[int], size: int = ENDS) -> list[tuple[bytes, bytes, bytes, bytes, bytes]]:
    """Of each change: the keys of its latest and history rows, the event, the KeyValue in it, what is before that."""
    begin, changes = 0, []
    for i in range(0, len(ends), size):
        latest, history, kv, end = ends[i : i + 4]
        changes.append((rows[begin:latest], rows[latest:history], rows[history:end], rows[kv:end], rows[history:kv]))
        begin = end
    return changes


def wanted(kv: pb.KeyValue, sub: int) -> tuple[bytes, bytes, bytes, bytes, bytes]:
    event, encoded = pb.Event(kv=kv).SerializeToString(), kv.SerializeToString()
    return b"k" + kv.key, history_key(kv.key, kv.mod_revision, sub), event, encoded, event[: -len(encoded)]


def cached(cache: KeyCache, key: bytes) -> Meta | None:
    meta = ffi.new("struct key_meta *")
    if not lib.key_cache_get(cache.table, key, len(key), meta):
        return None
    version, create, mod = meta.numbers
    return version, create, mod, meta.lease != 0


def scanned(cache: KeyCache, *requests: Request) -> tuple[FastPath, bytes]:
    fast, batch = FastPath(cache), b"".join(map(record, requests))
    assert fast.scanner.load(batch)
    return fast, batch


def applied(fast: FastPath, batch: bytes, at: int = 0, main: int = 100) -> FastPathResult:
    done = fast.apply(batch, at, fast.scanner.count, main)
    assert done is not None
    return done


def test_a_put_writes_what_protobuf_would() -> None:
    dice = random.Random(1)
    for _ in range(3000):
        key = dice.choice(KEYS) + dice.randbytes(dice.choice([0, 1, 127, 3000]))
        value = dice.randbytes(dice.choice([0, 1, 127, 128, 20_000]))
        create, main = sorted(dice.getrandbits(dice.randint(1, 63)) + 1 for _ in range(2))
        version, lease = dice.choice([1, 127, 128, 1 << 33]), dice.choice([0, 0, 1, -1, 1 << 62, -(1 << 62)])
        sub = dice.choice([0, 1, 2**32 - 1])
        kv = pb.KeyValue(key=key, create_revision=create, mod_revision=main, version=version, value=value, lease=lease)
        latest, history, head, encoded, event = put_rows(key, value, lease, version, create, main, sub)
        assert (latest, history, event, encoded, head) == wanted(kv, sub)


@pytest.mark.parametrize("lease", [0, -1, 2**63 - 1, -(2**63)])
def test_the_cache_returns_what_was_set(lease) -> None:
    cache = KeyCache(SIZES.key_cache)
    cache.set(b"a", 1, 2**40, 2**62, lease, 2**31)
    meta = cache.get(b"a")
    assert (meta.version, meta.create, meta.mod, meta.lease, meta.size) == (1, 2**40, 2**62, lease, 2**31)
    assert (cache.get(b"b"), b"a" in cache, b"b" in cache) == (None, True, False)


def test_the_direct_calls_refuse_wrong_arguments() -> None:
    cache = KeyCache(SIZES.key_cache)
    with pytest.raises(TypeError):
        cache.get("text")
    with pytest.raises(OverflowError):
        cache.set(b"a", 2**63, 1, 1)
    with pytest.raises(TypeError, match="expected 7 arguments"):
        put_rows(b"a", b"b")
    with pytest.raises(TypeError):
        put_rows(b"a", b"b", None, 1, 1, 1, 0)


def test_puts_go_on_from_the_cached_numbers() -> None:
    cache = KeyCache(SIZES.key_cache)
    cache.set(b"ab", 0, 0, 0)
    cache.set(b"a", 5, 3, 90, size=30)
    done = applied(*scanned(cache, put(b"a", b"1"), put(b"ab"), put(b"a", b"4")))
    kvs = [
        pb.KeyValue(key=b"a", value=b"1", version=6, create_revision=3, mod_revision=100),
        pb.KeyValue(key=b"ab", version=1, create_revision=101, mod_revision=101),
        pb.KeyValue(key=b"a", value=b"4", version=7, create_revision=3, mod_revision=102),
    ]
    assert shown(done.rows, done.ends) == [wanted(kv, 0) for kv in kvs]
    assert (done.puts, done.put_bytes, done.cost) == (3, 6, 3 * KEY_BYTES + 30 + kvs[0].ByteSize())
    assert done.ends[ENDS - 1 :: ENDS] == [10, 0, 2], "revisions since the key's last change"
    assert cached(cache, b"a") == (7, 3, 102, False)
    assert applied(*scanned(cache, put(b"a")), main=1 << 40).ends[-1] == AGE_MAX, "as the general path writes it"


@pytest.mark.parametrize(
    "stop",
    [
        put(b"not cached"),
        put(b"leased"),
        put(b"a", bytes(ROWS_BYTES)),
        pb.PutRequest(key=b"a", lease=1),
        pb.TxnRequest(success=[pb.RequestOp(request_put=put(b"a"))]),
    ],
)
def test_it_stops_before_what_it_cannot_do_and_goes_on_behind_it(stop: Request) -> None:
    cache = KeyCache(SIZES.key_cache)
    cache.set(b"a", 1, 2, 2)
    cache.set(b"leased", 1, 2, 2, lease=7)
    fast, batch = scanned(cache, put(b"a"), stop, put(b"a"))
    assert applied(fast, batch).puts == 1
    assert fast.apply(batch, 8, 24, 101) is None
    assert cached(cache, b"a") == (2, 2, 100, False)
    assert applied(fast, batch, 16).puts == 1


def test_one_call_stops_at_its_room_its_budget_and_its_end() -> None:
    cache = KeyCache(SIZES.key_cache)
    for count, value, most in ((PUTS_MAX + 3, b"", PUTS_MAX), (9, bytes(ROWS_BYTES // 4), 3)):
        cache.set(b"a", 1, 2, 2)
        assert applied(*scanned(cache, *[put(b"a", value)] * count)).puts == most
        assert cached(cache, b"a") == (1 + most, 2, 99 + most, False)
    fast, batch = scanned(cache, *[put(b"a")] * 5)
    for until, budget, puts in ((16, 1 << 40, 2), (40, KEY_BYTES, 1), (40, KEY_BYTES + 1, 2)):
        cache.set(b"a", 0, 0, 0)
        assert fast.apply(batch, 0, until, 100, budget).puts == puts


def test_the_keys_of_plain_puts_are_to_be_looked_up() -> None:
    cache = KeyCache(SIZES.key_cache)
    cache.set(b"cached", 1, 2, 2)
    fast, batch = scanned(cache, put(b"cached"), pb.PutRequest(key=b"other", lease=1), put(b"new"))
    assert fast.keys(batch, changed=False) == [b"new"]
    assert fast.keys(batch, changed=True) == [b"cached", b"new"]


@pytest.mark.parametrize("size", [8, 100, 4096, 1 << 20])
def test_the_cache_is_never_wrong(size: int) -> None:
    """Whatever its size: an entry may be missing, but it is never an older one."""
    dice, cache, true = random.Random(size), KeyCache(size), dict[bytes, Meta]()
    keys = [b"%d" % n * dice.randint(1, 4) for n in range(500)] + [b"l" * 4096, b"l" * 4097]
    hits = 0
    for n in range(40_000):
        key, deed = dice.choice(keys), dice.random()
        if deed < 0.4:
            true[key] = n, n + 1, n + 2, dice.random() < 0.5
            cache.set(key, *true[key])
        elif deed < 0.45:
            true.pop(key, None)
            cache.drop([key])
        elif deed < 0.4502:
            true.clear()
            cache.clear()
        else:
            found = cached(cache, key)
            assert (key in cache) == (found is not None)
            assert found in (true.get(key), None)
            hits += found is not None
            if size == 1 << 20 and len(key) <= 4096:
                assert found == true.get(key)
    assert (hits > 0) == (size > 8)


def test_squared_crc_agrees_with_another_implementation():
    rng = random.Random(0)
    for size in [*range(40), 5000, 100_000]:
        first, second = rng.randbytes(rng.randrange(14)), rng.randbytes(size)
        assert squared_crc(first, second, 2**32 - 5) == google_crc32c.value(first + second) ** 2 % (2**32 - 5)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((b"", b""), TypeError),
        (("a", b"", 7), TypeError),
        ((b"", None, 7), TypeError),
        ((b"", b"", "7"), TypeError),
        ((b"", b"", 0), ValueError),
        ((b"", b"", -1), ValueError),
        ((b"", b"", 2**64), OverflowError),
    ],
)
def test_squared_crc_refuses_wrong_arguments(arguments, error):
    with pytest.raises(error):
        squared_crc(*arguments)
