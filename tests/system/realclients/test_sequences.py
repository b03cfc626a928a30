"""Random sequences of requests, each on a kvorum and an etcd with one member. All answers and events must be the same.

    reset --> random writes, reads, txns, compactions, leases; watches that begin, end, and read the past --> compare
    delete all, compact                              (before each compaction, all watches catch up)

A sequence begins with an empty keyspace, so its seed decides everything. Revisions continue from sequence to sequence,
and requests use them relative to the first one. Answers and errors are compared field by field
(tests/storage/comparable.py lists the exceptions), events for each watch. etcd looks up previous values when it sends
an event, and a compaction in between would remove them. So watches catch up first.

    KVORUM_SEQUENCES=4711:4712 .venv/bin/python -m pytest tests/system/realclients/test_sequences.py    # repeat one
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from kvorum import etcd_pb2 as pb
from tests.seeds import new_seeds, open_ended
from tests.storage.comparable import tamed_for_all
from tests.support.requests_at_random import LEASES, Dice
from tests.system.realclients.calls import Members, WatchStream, events_of
from tests.system.realclients.pairs import pair

CHOSEN = os.environ.get("KVORUM_SEQUENCES")
PAIRS = 2
"""The number of pairs of clusters. Several run at once, because etcd delays a watch of the past by up to 100 ms."""
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


class Sequence(Dice):
    """The requests of a sequence, one after the other."""

    def __init__(self, seed: int, revision: int) -> None:
        """`revision`: at which the keyspace is empty and everything older compacted."""
        super().__init__(seed)
        self.revision = revision
        self.compacted = revision
        self.oldest = revision - 1
        self.length = self.random.randint(2, 6) if self.maybe(0.85) else self.random.randint(7, 20)

    def key(self) -> bytes:
        return b"" if self.maybe(0.003) else super().key()

    def step(self) -> Any:
        """The next request, or the next action of a watch stream."""
        kinds = ["write", "range", "read_only_txn", "compact", "lease", "watch", "cancel"]
        kind = self.random.choices(kinds, [50, 20, 5, 3, 6, 10, 3])[0]
        return getattr(self, kind)() if hasattr(self, kind) else kind

    def lease(self) -> Any:
        of = self.random.choice(LEASES)
        return self.random.choice(
            [
                pb.LeaseGrantRequest(ID=of, TTL=60),
                pb.LeaseTimeToLiveRequest(ID=of, keys=self.maybe(0.7)),
                pb.LeaseLeasesRequest(),
                pb.LeaseKeepAliveRequest(ID=of),
            ]
        )

    def watch(self) -> pb.WatchCreateRequest:
        key, end = super().key(), self.end(0.8)
        if end != b"\0" and end <= key:
            end = b""  # etcd ends the watch under an invalid id
        request = pb.WatchCreateRequest(key=key, range_end=end, prev_kv=self.maybe(), fragment=self.maybe(0.1))
        if self.maybe(0.2):
            request.filters.append(self.random.randint(0, 1))
        if self.maybe(0.4):
            start = self.random.randint(self.oldest, self.revision + 3)
            # At the compact revision itself the answer depends on the progress of the sweep.
            request.start_revision = start + (start == self.compacted)
        return request


class Watched(NamedTuple):
    """A watch with the same id on both, and its first revision; None if that is compacted."""

    request: pb.WatchCreateRequest
    since: int | None


class Both:
    """A sequence that runs on both."""

    def __init__(self, ours: Members, theirs: Members, revision: int) -> None:
        self.sides = ours, theirs
        self.streams = WatchStream(ours), WatchStream(theirs)
        self.watches: dict[int, Watched] = {}
        self.leases: set[int] = set()
        self.asked = self.refused = 0
        self.revision = self.began = revision

    def ask(self, request: Any) -> Any:
        """Send a request to both. Returns their answer, which must be the same."""
        mine, real = (side.call(0, request) for side in self.sides)
        assert mine == real, f"{request!r}\nkvorum says {mine}\netcd   says {real}"
        self.asked += 1
        if isinstance(mine[1], str):
            self.refused += 1
        else:
            self.revision = max(self.revision, mine[1].header.revision)
            if isinstance(request, pb.LeaseGrantRequest):
                self.leases.add(request.ID)
        return mine[1]

    def watch(self, request: pb.WatchCreateRequest, compacted: int) -> int:
        mine, real = (stream.create(request) for stream in self.streams)
        assert mine == real
        since = request.start_revision or self.revision + 1
        self.watches[real] = Watched(request, since if since > compacted else None)
        return real

    def cancel(self, watches: Iterable[int]) -> None:
        for stream in self.streams:
            stream.cancel([watch for watch in watches if watch not in stream.ends])

    def catch_up(self) -> None:
        """Wait until every watch has received all its events. The first one watches everything."""
        for stream in self.streams:
            everything = stream.events[min(stream.events)]
            stream.read_until(lambda e=everything: (e[-1].kv.mod_revision if e else self.began) >= self.revision)  # type: ignore[misc]
            for watch, (request, since) in self.watches.items():
                if since is None:
                    stream.read_until(lambda s=stream, w=watch: w in s.ends)  # type: ignore[misc]
                else:
                    count = sum(1 for _ in events_of(request, since, everything))
                    stream.read_until(lambda s=stream, w=watch, n=count: w in s.ends or len(s.events[w]) >= n)  # type: ignore[misc]

    def prepare_compaction(self, compacted: int) -> None:
        """Wait until no watch is behind, or the compaction would cancel it. etcd brings all watches of the past forward
        together, every 100 ms. One without events does not show when that is, so one more watches everything."""
        if any(compacted < request.start_revision <= self.revision for request, _ in self.watches.values()):
            self.watch(all_since(compacted + 1), compacted)
        self.catch_up()

    def compare(self) -> None:
        mine, real = self.streams
        assert mine.ends == real.ends
        for watch, (request, _) in self.watches.items():
            assert mine.events[watch] == real.events[watch], f"told of {request!r}"


def reset(ours: Members, theirs: Members) -> int:
    """Delete the keys of earlier sequences. Returns the revision of both."""
    results = []
    for side in (ours, theirs):
        _, emptied = side.call(0, pb.DeleteRangeRequest(**EVERYTHING))
        results.append(emptied.header.revision)
        side.call(0, pb.CompactionRequest(revision=emptied.header.revision))
    assert results[0] == results[1]
    return results[0]


def all_since(revision: int) -> pb.WatchCreateRequest:
    return pb.WatchCreateRequest(**EVERYTHING, prev_kv=True, start_revision=revision)


def play(seed: int, ours: Members, theirs: Members) -> tuple[int, int]:
    """Run one sequence. Returns the number of its requests and of the refused ones."""
    revision = reset(ours, theirs)
    dice, both = Sequence(seed, revision), Both(ours, theirs, revision)
    try:
        both.watch(all_since(revision + 1), revision)
        for _ in range(dice.length):
            dice.revision = both.revision
            step = dice.step()
            if isinstance(step, pb.WatchCreateRequest):
                both.watch(step, dice.compacted)
            elif step == "cancel":
                if len(both.watches) > 1:
                    watch = dice.random.choice(list(both.watches)[1:])
                    both.catch_up()
                    both.cancel([watch])
            else:
                request = tamed_for_all(step)
                if isinstance(request, pb.CompactionRequest):
                    both.prepare_compaction(dice.compacted)
                results = both.ask(request)
                if isinstance(request, pb.CompactionRequest) and not isinstance(results, str):
                    dice.compacted = request.revision
        both.catch_up()
        if dice.maybe(0.1):
            both.watch(all_since(dice.compacted + 1), dice.compacted)
            both.catch_up()
        both.cancel(both.watches)
        both.compare()
        for lease in both.leases:
            both.ask(pb.LeaseRevokeRequest(ID=lease))
    finally:
        for stream in both.streams:
            stream.close()
    return both.asked, both.refused


def play_all(seeds: Iterable[int], places: list[Path]) -> int:
    """Run all sequences on several pairs of clusters. Most of the requests must be valid. Returns their number."""
    waiting, broken = iter(seeds), threading.Event()

    def work(place: Path) -> tuple[int, int]:
        with pair(place, nodes=1) as running:
            ours, theirs = Members(running.kvorum), Members(running.etcd)
            asked = refused = 0
            try:
                for seed in waiting:
                    if broken.is_set():
                        break
                    try:
                        of_seed = play(seed, ours, theirs)
                    except BaseException as error:
                        broken.set()
                        error.add_note(f"again: KVORUM_SEQUENCES={seed}:{seed + 1}")
                        raise
                    asked, refused = asked + of_seed[0], refused + of_seed[1]
                return asked, refused
            finally:
                ours.close()
                theirs.close()

    with ThreadPoolExecutor(len(places)) as pool:
        asked, refused = map(sum, zip(*pool.map(work, places), strict=True))
    assert asked > 2 * refused
    return asked


def chosen(otherwise: Iterable[int]) -> Iterable[int]:
    return range(*map(int, CHOSEN.split(":"))) if CHOSEN else otherwise


@pytest.mark.soak(except_for=["first"])
@pytest.mark.parametrize("seeds", [range(50), range(50, 200)], ids=["first", "further"])
def test_sequences(tmp_path: Path, seeds: range) -> None:
    play_all(chosen(seeds), [tmp_path])


@pytest.mark.soak
def test_a_compaction_right_after_a_watch_of_the_past_without_events(tmp_path: Path) -> None:
    with (
        pair(tmp_path, nodes=1) as running,
        closing(Members(running.kvorum)) as ours,
        closing(Members(running.etcd)) as theirs,
    ):
        both = Both(ours, theirs, 1)
        with closing(both.streams[0]), closing(both.streams[1]):
            both.watch(all_since(2), 1)
            both.ask(pb.PutRequest(key=b"a"))
            both.ask(pb.PutRequest(key=b"a"))
            both.watch(pb.WatchCreateRequest(key=b"b", start_revision=2), 1)
            both.prepare_compaction(1)
            both.ask(pb.CompactionRequest(revision=3))
            both.ask(pb.PutRequest(key=b"b"))
            both.catch_up()
            both.compare()


@open_ended
def test_new_sequences(tmp_path: Path, record_property: Callable[[str, object], None]) -> None:
    record_property("requests", play_all(chosen(new_seeds()), [tmp_path / str(i) for i in range(PAIRS)]))
