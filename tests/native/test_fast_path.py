"""The fast path writes what protobuf and the order of the tables want, and the key cache is never wrong."""

from __future__ import annotations

import random
import struct

import pytest

from kvorum import etcd_pb2 as pb
from native import row_encoder
from native._fast_path import ffi, lib
from native.fast_path import CHANGES_MAX, ENDS, PUT, RECORDS_MAX, ROWS_BYTES, SUCCESS, FastPath, FastPathResult
from native.key_cache import KeyCache
from native.row_encoder import RowEncoder
from storage.row_keys import AGE_MAX

KEYS = [b"\0", b"a", b"a\0", b"a\0\0", b"a\0b", b"ab", b"key-00000001", b"\xff" * 300]
Request = pb.PutRequest | pb.TxnRequest
Meta = tuple[int, int, int, bool]


def record(request: Request) -> bytes:
    """A call, as clients write it (kvorum.wire)."""
    payload = request.SerializeToString()
    return struct.pack("<IBBHQ", len(payload), 3 if isinstance(request, pb.PutRequest) else 5, 0, 0, 7) + payload


def put(key: bytes, value: bytes = b"") -> pb.PutRequest:
    return pb.PutRequest(key=key, value=value)


def op(request: pb.PutRequest | pb.RangeRequest | pb.DeleteRangeRequest) -> pb.RequestOp:
    names = {"PutRequest": "request_put", "RangeRequest": "request_range"}
    return pb.RequestOp(**{names.get(type(request).__name__, "request_delete_range"): request})


def delete(key: bytes) -> pb.RequestOp:
    return op(pb.DeleteRangeRequest(key=key))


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
    if not kv.version:
        event = pb.Event(type=pb.Event.DELETE, kv=kv).SerializeToString()
        return b"k" + kv.key, history_key(kv.key, kv.mod_revision, sub), event, b"", event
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
    done = fast.apply(batch, at, main)
    assert done is not None
    return done


def test_a_put_writes_what_protobuf_would() -> None:
    dice, encoder = random.Random(1), RowEncoder()
    for _ in range(3000):
        key = dice.choice(KEYS) + dice.randbytes(dice.choice([0, 1, 127, 3000]))
        value = dice.randbytes(dice.choice([0, 1, 127, 128, 20_000]))
        create, main = sorted(dice.getrandbits(dice.randint(1, 63)) + 1 for _ in range(2))
        version, lease = dice.choice([1, 127, 128, 1 << 33]), dice.choice([0, 0, 1, -1, 1 << 62, -(1 << 62)])
        sub = dice.choice([0, 1, 2**32 - 1])
        kv = pb.KeyValue(key=key, create_revision=create, mod_revision=main, version=version, value=value, lease=lease)
        rows = encoder.put(key, value, lease, version, create, main, sub)
        assert shown(*rows, row_encoder.ENDS) == [wanted(kv, sub)]


def test_a_deletion_writes_what_protobuf_would() -> None:
    dice = random.Random(2)
    for _ in range(1000):
        key, main = dice.choice(KEYS) + dice.randbytes(dice.choice([0, 1, 127, 3000])), dice.getrandbits(62) + 1
        cache = KeyCache()
        cache.set(key, 3, 4, 5)
        cache.set(b"other", 0, 0, 0)
        fast, batch = scanned(cache, pb.TxnRequest(success=[op(put(b"other")), delete(key)]))
        done = applied(fast, batch, main=main)
        assert shown(done.rows, done.ends)[1] == wanted(pb.KeyValue(key=key, mod_revision=main), 1)
        assert done.ends[-1] == min(main - 5, AGE_MAX), "as the general path writes it"
        assert cached(cache, key) == (0, 0, 0, False)


def test_changes_go_on_from_the_cached_numbers() -> None:
    """Each record has a revision, if it changes something; the operations of a transaction are changes of one."""
    cache = KeyCache()
    for key in (*KEYS, b"?"):
        cache.set(key, 0, 0, 0)
    cache.set(b"a", 5, 3, 90)
    alone = [put(b"a", b"1"), put(b"ab"), put(b"a", b"4")]
    together = pb.TxnRequest(success=[op(put(b"\0", b"5")), op(pb.RangeRequest(key=b"?")), op(put(b"a", b"6"))])
    missing = pb.TxnRequest(success=[delete(b"a\0")])
    both = pb.TxnRequest(success=[delete(b"a\0"), delete(b"ab"), op(put(b"\0"))])
    fast, batch = scanned(cache, *alone, together, missing, both, put(b"a", b"7"), put(b"ab"))
    done = applied(fast, batch)
    outcomes = bytes([PUT, PUT, PUT, SUCCESS, SUCCESS, SUCCESS, PUT, PUT])
    assert (done.outcomes, done.revisions, done.next) == (outcomes, 7, fast.scanner.count)
    assert shown(done.rows, done.ends) == [
        wanted(pb.KeyValue(key=key, value=value, version=version, create_revision=create, mod_revision=main), sub)
        for key, value, version, create, main, sub in [
            (b"a", b"1", 6, 3, 100, 0),
            (b"ab", b"", 1, 101, 101, 0),
            (b"a", b"4", 7, 3, 102, 0),
            (b"\0", b"5", 1, 103, 103, 0),
            (b"a", b"6", 8, 3, 103, 1),
            (b"ab", b"", 0, 0, 104, 0),
            (b"\0", b"", 2, 103, 104, 1),
            (b"a", b"7", 9, 3, 105, 0),
            (b"ab", b"", 1, 106, 106, 0),
        ]
    ]
    assert done.ends[ENDS - 2 :: ENDS] == [0, 1, 2, 3, 3, 4, 4, 5, 6]
    assert done.ends[ENDS - 1 :: ENDS] == [10, 0, 2, 0, 1, 3, 1, 2, 0], "revisions since the key's last change"
    assert cached(cache, b"a") == (9, 3, 105, False)


def test_a_transaction_compares_as_etcd_does() -> None:
    """With numbers one below, at and above; all must be true, and the first that isn't decides."""
    results = {"EQUAL": int.__eq__, "GREATER": int.__gt__, "LESS": int.__lt__, "NOT_EQUAL": int.__ne__}
    fields = {"VERSION": ("version", 5), "CREATE": ("create_revision", 10), "MOD": ("mod_revision", 20)}
    for target, (field, is_now) in fields.items():
        for result, holds in results.items():
            for asked in (is_now - 1, is_now, is_now + 1):
                cache = KeyCache()
                cache.set(b"a", 5, 10, 20, lease=7)
                cache.set(b"b", 0, 0, 0)
                compare = pb.Compare(key=b"a", target=target, result=result, **{field: asked})
                never = pb.Compare(key=b"not cached", target="VERSION", version=1)
                success, failure = [op(pb.RangeRequest(key=b"a"))], [op(put(b"b"))]
                fast, batch = scanned(cache, pb.TxnRequest(compare=[compare], success=success, failure=failure))
                done = applied(fast, batch)
                assert (done.outcomes[0] == SUCCESS) == holds(is_now, asked)
                assert (done.revisions, len(done.ends)) == ((0, 0) if holds(is_now, asked) else (1, ENDS))
                both = pb.TxnRequest(compare=[compare, never], success=success, failure=failure)
                fast, batch = scanned(cache, both)
                assert fast.apply(batch, 0, 100) is None, "every compared key counts for the cost"


def test_the_caller_compares_the_values_of_the_first_record() -> None:
    cache = KeyCache()
    cache.set(b"a", 1, 2, 2)
    value = pb.Compare(key=b"a", target="VALUE", value=b"x")
    version = pb.Compare(key=b"a", target="VERSION", result="GREATER", version=0)
    txn = pb.TxnRequest(compare=[value, version, value], success=[op(put(b"a"))])
    fast, batch = scanned(cache, txn, put(b"a"), txn)
    for held, outcome in ((b"\1\1", SUCCESS), (b"\1\0", lib.FAST_FAILURE), (b"\0\1", lib.FAST_FAILURE)):
        done = fast.apply(batch, 0, 100, held)
        assert done is not None
        assert done.outcomes == bytes([outcome, PUT])
        assert fast.apply(batch, done.next, 100) is None
        assert fast.apply(batch, done.next, 100, b"\1") is None, "there are two values to compare"


@pytest.mark.parametrize(
    "stop",
    [
        put(b"not cached"),
        put(b"leased"),
        pb.TxnRequest(success=[op(put(b"a")), op(put(b"not cached"))]),
        pb.TxnRequest(success=[op(put(b"a")), delete(b"not cached")]),
        pb.TxnRequest(success=[op(put(b"a")), delete(b"leased")]),
        pb.TxnRequest(compare=[pb.Compare(key=b"a", target="VALUE", value=b"")], success=[op(put(b"a"))]),
        pb.TxnRequest(success=[op(put(b"a")), op(put(b"b", bytes(ROWS_BYTES)))]),
        pb.TxnRequest(success=[op(put(b"a")), op(pb.RangeRequest(key=b"not cached"))]),
        pb.PutRequest(key=b"a", lease=1),
    ],
)
def test_it_stops_before_what_it_cannot_do_and_goes_on_behind_it(stop: Request) -> None:
    cache = KeyCache()
    for key in (b"a", b"b"):
        cache.set(key, 1, 2, 2)
    cache.set(b"leased", 1, 2, 2, lease=7)
    fast, batch = scanned(cache, put(b"a"), stop, put(b"a"))
    first = applied(fast, batch)
    assert (first.outcomes, first.next) == (bytes([PUT]), 8)
    assert fast.apply(batch, first.next, 101) is None
    assert cached(cache, b"a") == (2, 2, 100, False), "a transaction was done in part"
    last = applied(fast, batch, fast.scanner.count - 8)
    assert (last.outcomes, last.next) == (bytes([PUT]), fast.scanner.count)


def test_one_call_does_as_much_as_there_is_room_for() -> None:
    cache = KeyCache()
    cache.set(b"a", 1, 2, 2)
    for count, value, most in ((CHANGES_MAX + 3, b"", CHANGES_MAX), (9, bytes(ROWS_BYTES // 4), 3)):
        fast, batch = scanned(cache, *[put(b"a", value)] * count)
        before = cached(cache, b"a")
        done = applied(fast, batch)
        assert (len(done.outcomes), done.revisions) == (most, most)
        after = cached(cache, b"a")
        assert before is not None
        assert after is not None
        assert after[0] == before[0] + most
    reads = pb.TxnRequest(compare=[pb.Compare(key=b"a", target="VERSION")], success=[op(put(b"a"))])
    fast, batch = scanned(cache, *[reads] * (RECORDS_MAX + 1))
    assert (len(applied(fast, batch).outcomes), applied(fast, batch).revisions) == (RECORDS_MAX, 0)


def test_a_transaction_is_right_though_its_keys_push_each_other_out_of_the_cache() -> None:
    """With room for one entry: the look-up of the second key must not lose the numbers of the first."""
    dice = random.Random(2)
    for size in (40, 80, 120, 200):
        cache, keys = KeyCache(size), [b"a", b"b", b"c"]
        for n in range(200):
            for key in keys:
                cache.set(key, n, n, n)
            chosen = dice.sample(keys, 2)
            fast, batch = scanned(cache, pb.TxnRequest(success=[op(put(key)) for key in chosen]))
            done = fast.apply(batch, 0, 1000)
            if done is not None:
                told = [pb.KeyValue.FromString(kv) for _, _, _, kv, _ in shown(done.rows, done.ends)]
                assert [(kv.key, kv.version) for kv in told] == [(key, n + 1) for key in chosen]


def test_keys_are_to_be_looked_up_where_they_are_compared_read_or_changed() -> None:
    cache = KeyCache()
    for key in (b"cached", b"value"):
        cache.set(key, 1, 2, 2)
    request = pb.TxnRequest(
        compare=[
            pb.Compare(key=b"cached", target="VERSION", version=1),
            pb.Compare(key=b"value", target="VALUE", value=b"x"),
            pb.Compare(key=b"new", target="MOD", mod_revision=1),
        ],
        success=[op(pb.RangeRequest(key=b"read")), op(put(b"put"))],
        failure=[delete(b"deleted"), op(put(b"cached"))],
    )
    fast, batch = scanned(cache, put(b"cached"), request, put(b"alone"))
    assert fast.keys(batch, changed=False) == [b"value", b"new", b"read", b"put", b"deleted", b"alone"]
    everything = [b"cached", b"value", b"new", b"read", b"put", b"deleted", b"cached", b"alone"]
    assert fast.keys(batch, changed=True) == everything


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
