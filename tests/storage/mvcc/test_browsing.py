"""history(), ls() and du() of both clients, served from a real store, agree with a model on random histories."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from cluster.apply.reads.browsing import Browser
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.aio.browse import BrowseMethods as AsyncMethods
from kvorum.core.api import Request
from kvorum.ctl.base.options import Settings
from kvorum.ctl.main import main
from kvorum.sync.browse import BrowseMethods
from kvorum.wire import Method
from storage import row_keys
from storage.mvcc import compaction, pages, range_tombstones
from storage.state import cleaning
from storage.state.permissions import Ranges
from tests.storage.model import Model
from tests.support.stores import Store, delete_op, finished, put_op


class Client(BrowseMethods):
    """Calls the handlers directly. The time of a revision is its number."""

    def __init__(self, store: Store, readable: Ranges | None = None) -> None:
        self.browser, self.pages = Browser(store.keyspace, lambda _: readable), 0
        self.between: Any = lambda: None

    def call(self, request: Request[Any]) -> Any:
        if request.method == Method.REVISION_TIME:
            return [float(one) for one in pb.RevisionTimeRequest.FromString(request.payload).revisions]
        self.pages += 1
        self.between()
        browser = self.browser
        handlers: dict[int, Any] = {Method.KEY_HISTORY: browser.key_history, Method.LIST: browser.list_names}
        return request.read(finished(handlers.get(request.method, browser.usage)(None, request.payload)).body)


def random_key(random: Random) -> bytes:
    return b"".join(random.choices([b"a", b"a", b"/", b"/", b"\xff", b"\0"], k=random.randint(1, 3)))


def random_write(random: Random, model: Model) -> Any:
    key, lease, choice = random_key(random), random.choice([0, 1, 1, 2]), random.random()
    end = random.choice([b"", b"\0", key + b"\xff"])
    if choice < 0.7:
        if lease and lease not in model.leases:
            return pb.LeaseGrantRequest(ID=lease, TTL=60)
        return pb.PutRequest(key=key, value=bytes(random.choice([0, 1, 200])), lease=lease)
    if choice < 0.8:
        return pb.DeleteRangeRequest(key=key, range_end=end)
    if choice < 0.86:
        ops = [put_op(key), delete_op(random_key(random), end)]
        return pb.TxnRequest(success=random.sample(ops, 2))
    if choice < 0.92:
        return pb.LeaseRevokeRequest(ID=lease)
    return pb.CompactionRequest(revision=model.revision - random.choice([0, 0, 1, 5]) if model.revision > 5 else 1)


def versions(model: Model, key: bytes) -> list[tuple[int, bytes | None]]:
    found = [
        (revision, event.kv.value if event.type == pb.Event.PUT else None)
        for revision, events in model.events.items()
        for event in events
        if event.kv.key == key and revision >= model.compacted
    ]
    base = model.states.get(model.compacted, {}).get(key)
    if base is not None and base.mod_revision < model.compacted:
        found.insert(0, (base.mod_revision, base.value))
    return found[::-1]


def names(keys: list[bytes], prefix: bytes, separator: bytes) -> dict[bytes, bytes]:
    """The name under which each selected key is listed."""
    parent, selected = prefix, [key for key in keys if key.startswith(prefix)]
    if prefix and not prefix.endswith(separator):
        inside = [key for key in keys if key == prefix or key.startswith(prefix + separator)]
        if inside:
            parent, selected = prefix + separator, inside
    return {key: key[: len(parent)] + b"".join(key[len(parent) :].partition(separator)[:2]) for key in selected}


def check_level(store: Store, model: Model, random: Random) -> int:
    """Check ls and du of a random prefix for a random user. Returns the number of pages."""
    prefix, separator = random_key(random)[: random.randint(0, 2)], random.choice([b"/", b"/", b"\xff", b"\0", b"a/"])
    bounds = sorted(random_key(random) for _ in range(4))
    readable = Ranges([(bounds[0], bounds[1]), (bounds[2], bounds[3])]) if random.random() < 0.4 else None
    client, state, stored = Client(store, readable), model.states[model.revision], Counter[bytes]()
    for row, head in store.engine.scan(row_keys.HISTORY, row_keys.HISTORY_END):
        if readable is None or readable.has(row_keys.history_user_key(row)):
            stored[row_keys.history_user_key(row)] += row_keys.size_in_history(head)
    if readable is not None and not pages.clipped(readable.pairs, prefix or b"\0", pages.upper_bound(prefix)):
        with pytest.raises(errors.PermissionDenied):
            client.du(prefix, separator=separator)
        return 0
    live = {key: state[key].ByteSize() + row_keys.CHANGE_BYTES for key in stored if key in state}
    assert list(client.ls(prefix, separator=separator)) == sorted(set(names(list(live), prefix, separator).values()))
    listed, sums = names(list(stored), prefix, separator), dict[bytes, tuple[int, int, int]]()
    for key, name in listed.items():
        keys, size, history = sums.get(name, (0, 0, 0))
        sums[name] = keys + (key in live), size + live.get(key, 0), history + stored[key] - live.get(key, 0)
    children: list[Any] = []
    found = client.du(prefix, separator=separator, limit=2, largest=2, on_child=children.append)
    assert children == [(name, *numbers) for name, numbers in sorted(sums.items())]
    assert found.children == sorted(children, key=lambda child: -child.total_bytes)[:2]
    assert found.omitted == len(children) - len(found.children)
    assert [one.name for one in found.largest] == sorted(listed, key=lambda key: (-stored[key], key))[:2]
    assert [one.total_bytes for one in found.largest] == [stored[one.name] for one in found.largest]
    if readable is None and not prefix:
        assert found.total.total_bytes + found.other_bytes == found.size_in_use == store.keyspace.size_bytes
    elif found.partial:
        assert found.size_in_use == found.other_bytes == 0
    return client.pages


@pytest.mark.integration
@pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 80), marks=pytest.mark.soak)])
def test_random_stores_agree_with_the_model(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 2)
    monkeypatch.setattr(compaction, "STEP_CHANGES", 2)
    monkeypatch.setattr(cleaning, "STEP_ROWS", 1)
    seen = Counter[str]()
    for seed in seeds:
        random, store, model = Random(seed), Store(), Model()
        for _ in range(150):
            request = random_write(random, model)
            try:
                store.write(request)
            except errors.KvorumError:
                continue
            model.do(request)
            for _ in range(random.choice([0, 0, 1, 8])):
                store.keyspace.sweep()
            monkeypatch.setattr(pages, "PAGE_COST", random.choice([1, 3000, 20_000, 1 << 20]))
            client, tombstones = Client(store), store.keyspace.tombstones
            for key in {random_key(random) for _ in range(4)}:
                expected, limit = versions(model, key), random.choice([0, 0, 2])
                found = client.history(key, limit=limit)
                assert [(one.revision, one.value) for one in found.versions] == expected[: limit or None], (seed, key)
                assert found.more == (0 < limit < len(expected))
            if check_level(store, model, random) > 4 and store.keyspace.sweeping:
                seen["ended lease"] += bool(tombstones.ending)
                seen["tombstone at the compaction"] += any(one.main == model.compacted for one in tombstones.all)
                seen["paged history"] += client.pages > 4 and bool(tombstones.all)
    assert len(seen) == 3
    assert min(seen.values()) >= 3, seen


def test_ls_skips_a_folder_with_one_seek(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store()
    store.txn(success=[put_op(b"%d/%d" % (n % 2, n)) for n in range(100)])
    monkeypatch.setattr(pages, "PAGE_COST", 3 * pages.SEEK_COST)
    client = Client(store)
    assert (list(client.ls()), client.pages) == ([b"0/", b"1/"], 1)


def test_du_counts_each_key_once_during_writes_and_compactions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "PAGE_COST", 1)
    store, keys = Store(), [b"a", b"b", b"c"]
    for key in keys * 3:
        store.put(key)

    def disturb() -> None:
        store.compact(store.txn(success=map(put_op, keys)).header.revision - 1)
        store.keyspace.sweep()

    client = Client(store)
    client.between = disturb
    assert sorted(child[:2] for child in client.du().children) == [(key, 1) for key in keys]


def test_asyncio_gives_the_same_results() -> None:
    store = Store()
    store.put(b"app/a")
    client = Client(store, Ranges([(b"app/", b"app0")]))

    class Async(AsyncMethods):
        async def call(self, request: Request[Any]) -> Any:
            return client.call(request)

    async def read() -> object:
        return [name async for name in Async().ls("ap")], await Async().du(), await Async().history("app/a")

    assert asyncio.run(read()) == ([b"app/"], client.du(), client.history("app/a"))
    with pytest.raises(errors.PermissionDenied):
        asyncio.run(Async().history("other"))


@pytest.mark.parametrize(
    ("words", "field"), [(["ls"], "names"), (["du"], "children"), (["history", "k\x1b\n"], "versions")]
)
def test_commands_print_harmless_text_and_valid_json(
    words: list[str], field: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    store = Store()
    store.put(b"k\x1b\n", b"k\x1b\n")

    @contextlib.contextmanager
    def connected(_: Settings) -> Iterator[Client]:
        yield Client(store)

    monkeypatch.setattr(Settings, "connected", connected)
    assert main(words) == 0
    text = capfd.readouterr().out
    assert "k\\x1b\\n\n" in text
    assert "\x1b" not in text
    assert main([*words, "-w", "json"]) == 0
    assert len(json.loads(capfd.readouterr().out)[field]) == 1
