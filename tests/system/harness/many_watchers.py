"""Fifty watchers of all kinds on three nodes, with writers, compactions and faults: all watch promises at once.

    writers ──▶ cluster ──▶ 51 watchers: iterators, callbacks and tasks, by broadcast and by streams, of keys, ranges
                   ▲        and everything, with filters and previous values, from the past, now and the future;
                   │        some start late
                   │        3 laggards, which stall until their events are compacted
    compactor: reads the history into an archive, then compacts up to the position of the slowest watcher
    faults:    watch, apply and raft of every node killed in turn, the network cut, readers stalled; a node left behind
               until it needs a snapshot
    members:   learners that never start are added, moved and removed all the time

In the end (W1 to W9 in docs/reference/guarantees.md) each watcher must have received exactly the history, restricted to
its request, with the right previous values. A laggard must have received the beginning of that, and then Compacted. All
nodes must report this history, and all answers to the writers must agree with it (verdict.py). Each change of the
membership must have been made once or never. The cluster needs SETTINGS.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from unittest import mock

import kvorum
from kvorum import aio, errors
from kvorum import etcd_pb2 as pb
from kvorum.txn import Key
from tests.system.harness.catch_up import SETTINGS as SHORT_LOGS
from tests.system.harness.catch_up import shorten_logs
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.load import Load
from tests.system.harness.member_changes import MANY, change_at_random, expect_members
from tests.system.harness.network import Network, PartitionedCluster
from tests.system.harness.verdict import Archive, History, Judge, head, retry
from tests.system.harness.watchers import AsyncWatcher, CallbackWatcher, IteratorWatcher, Loop, WatchLog

SETTINGS = {**MANY, **SHORT_LOGS}
CHANGE_SECONDS = 0.3
"""The pause between two changes of the membership."""
COMPLETE_SECONDS = 240.0
"""W7: in a healthy cluster every watch reaches the newest revision within this time, also on a busy machine."""
BACKLOG_BYTES = 8 << 10
"""The limit of unread events. It is small, so that a stall of a second reaches it."""
FUTURE = 300
"""How many revisions ahead a watch from the future begins."""
READERS, CALLED, AWAITED, LATE = 7, 4, 5, 3
"""The number of watchers of each kind for each node."""
CUT_SECONDS = (0.3, 1.0, 2.5, 18.0)
"""The length of a partition. The last one is only for longer runs. It exceeds the timeouts of clients and sockets."""
RANGES: tuple[tuple[Key, Key | None], ...] = (
    (b"\0", b"\0"),
    ("g1/a", None),
    ("g2/", "g20"),
    ("g2/b", b"\0"),
    ("g0/b", "g3/b"),
    ("g", "h"),
)
FILTERS: tuple[tuple[str, ...], ...] = ((), (), ("nodelete",), (), ("noput",))


class ManyWatchers:
    """The watchers and their clients."""

    def __init__(self, endpoints: list[str], first: int, dice: random.Random) -> None:
        self.logs: list[WatchLog] = []
        self.laggards: list[IteratorWatcher] = []
        self._endpoints, self._first, self._dice = endpoints, first, dice
        self._loop = Loop()
        self._sync: list[kvorum.Client] = []
        self._aio: list[aio.Client] = []
        self._kinds = cycle([(where, filters) for filters in FILTERS for where in RANGES])
        self._adding = threading.Lock()

    def start(self, cluster: Cluster) -> None:
        """Start all watchers except the late ones. The writers run already."""
        since = head(cluster)
        starts = cycle([self._first, 0, self._first, since + FUTURE, 0])
        for node in range(len(self._endpoints)):
            turned = self._endpoints[node:] + self._endpoints[:node]
            reading, calling = self._client(turned), self._client(turned)
            awaiting = self._loop.run(_aio_client(turned))
            self._aio.append(awaiting)
            self._add(*(IteratorWatcher(reading, **self._kind(next(starts), since)) for _ in range(READERS)))
            self._add(*(CallbackWatcher(calling, **self._kind(next(starts), since)) for _ in range(CALLED)))
            self._add(*(AsyncWatcher(self._loop, awaiting, **self._kind(next(starts), since)) for _ in range(AWAITED)))
            laggard = IteratorWatcher(self._client(turned), b"\0", b"\0", start=self._first)
            laggard.pause_reading()
            laggard.start_watching()
            self.laggards.append(laggard)
        now = head(cluster)
        for log in self.logs:
            log.created = now

    def add_late(self, cluster: Cluster, node: int) -> None:
        """Add a late watcher, which begins at the newest revision. This may have to wait for another node."""
        start = head(cluster)
        turned = self._endpoints[node:] + self._endpoints[:node]
        self._add(IteratorWatcher(self._client(turned), **self._kind(start, start)))

    def _client(self, endpoints: list[str]) -> kvorum.Client:
        self._sync.append(kvorum.client(endpoints, spread=False, timeout=60.0))
        return self._sync[-1]

    def _kind(self, start: int, since: int) -> dict[str, object]:
        (key, end), filters = next(self._kinds)
        prev_kv, stream = self._dice.random() < 0.5, self._dice.random() < 0.4
        return {
            "key": key,
            "end": end,
            "start": start,
            "since": since,
            "filters": () if end is None else filters,  # deletions of a single key are too rare
            "prev_kv": prev_kv,
            "progress_notify": stream,
        }

    def _add(self, *logs: WatchLog) -> None:
        with self._adding:  # the compactor keeps the revisions that it needs from now on
            self.logs += logs
        for log in logs:
            retry(log.start_watching)

    @property
    def position(self) -> int:
        """The position of the slowest watcher, without the laggards."""
        with self._adding:
            return min(log.position for log in self.logs)

    def close(self) -> None:
        for log in [*self.logs, *self.laggards]:
            log.resume_reading()
        for client in self._sync:
            client.close()
        for other in self._aio:
            self._loop.run(other.close())
        self._loop.close()


async def _aio_client(endpoints: list[str]) -> aio.Client:
    return aio.client(endpoints, spread=False, timeout=60.0)


class Compactor:
    """Compacts repeatedly, up to the position of the slowest watcher and after archiving."""

    def __init__(self, cluster: Cluster, watchers: ManyWatchers, archive: Archive, dice: random.Random) -> None:
        self._cluster, self._watchers, self.archive, self._dice = cluster, watchers, archive, dice
        self.compacted = 0
        self.requested: set[int] = set()
        """The revisions of all compactions, including those whose outcome is unknown."""
        self.times = 0
        self._over = threading.Event()
        self._broken: BaseException | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self._thread.join(120.0)
        assert not self._thread.is_alive(), "the compactor is stuck"
        if self._broken is not None:
            raise self._broken

    def _run(self) -> None:
        try:
            while not self._over.wait(self._dice.uniform(0.3, 1.2)):
                self.compact()
        except BaseException as error:
            self._broken = error

    def compact(self) -> None:
        position = self._watchers.position
        if position <= max(self.compacted, self.archive.last):
            return
        with contextlib.suppress(errors.Unavailable, errors.Ambiguous):  # try again later
            self.archive.extend(self._dice.choice(self._cluster.endpoints), position)
            self.requested.add(position)
            with kvorum.client(self._cluster.endpoints, timeout=5.0) as client:
                client.compact(position)
            self.compacted = position
            self.times += 1


class Faults:
    """Injects faults, one after the other. `done` has a line for each."""

    def __init__(self, cluster: Cluster, watchers: ManyWatchers, dice: random.Random, *, long: bool) -> None:
        self.cluster, self.watchers, self.dice, self.long = cluster, watchers, dice, long
        self.done: list[str] = []

    def run(self, seconds: float) -> None:
        """Kill every process of every node in random order, with partitions in between, for at least `seconds`."""
        until = time.monotonic() + seconds
        while True:
            steps: list[Callable[[], None]]
            steps = [lambda p=p, n=n: self.kill(p, n) for p in ("watch", "apply", "raft") for n in range(3)]
            if isinstance(self.cluster, PartitionedCluster):
                steps += self._partitions(self.cluster.network)
            self.dice.shuffle(steps)
            late = [node for node in range(3) for _ in range(LATE)] if not self.done else []
            for step in steps:
                stalled = self.dice.sample(self.watchers.logs, 8)
                for log in stalled:
                    log.pause_reading()
                step()
                time.sleep(self.dice.uniform(0.2, 0.8))
                for log in stalled:
                    log.resume_reading()
                if late:
                    self.watchers.add_late(self.cluster, late.pop())
                    self.done.append("a late watcher started")
            if time.monotonic() >= until:
                return

    def _partitions(self, network: Network) -> list[Callable[[], None]]:
        def pair() -> list[int]:
            return self.dice.sample(range(3), 2)

        return [
            lambda: self.partition("the leader isolated", lambda: network.isolate(self.cluster.leader())),
            lambda: self.partition("a node left behind", lambda: self.leave_behind(network)),
            lambda: self.partition("a link that flaps and stays cut", lambda: flap(network, *pair())),
            lambda: self.partition("a link cut one way", lambda: network.cut(*pair())),
            lambda: self.partition("a node cut off from clients", lambda: network.mute(self.dice.randrange(3))),
        ]

    def leave_behind(self, network: Network) -> None:
        """Isolate a node until the others' logs lack what it needs. The next faults come while it gets a snapshot."""
        node = self.dice.randrange(3)
        network.isolate(node)
        with contextlib.suppress(errors.KvorumError):  # the others need time to elect a leader
            shorten_logs(self.cluster, *{0, 1, 2} - {node})

    def kill(self, process: str, node: int) -> None:
        self.done.append(f"{process} of {node} killed")
        self.cluster.kill(node, process)

    def partition(self, what: str, how: Callable[[], None]) -> None:
        assert isinstance(self.cluster, PartitionedCluster)
        self.done.append(what)
        how()
        try:
            time.sleep(self.dice.choice(CUT_SECONDS if self.long else CUT_SECONDS[:3]))
            if self.dice.random() < 0.5:
                node = self.dice.randrange(3)
                self.kill(self.dice.choice(("watch", "apply")), node)
                time.sleep(0.5)
        finally:
            self.cluster.network.heal()


def flap(network: Network, one: int, other: int) -> None:
    """Cut the link between two nodes and restore it, again and again. In the end it is cut."""
    for _ in range(4):
        network.part(one, other)
        time.sleep(0.2)
        network.heal()
        time.sleep(0.1)
    network.part(one, other)


def run_with_faults(cluster: Cluster, judge: Judge, *, name: str, seconds: float) -> str:
    """Run everything once, as the module describes. Returns a summary. After an error, prints the faults before it."""
    dice = random.Random(name)
    archive = Archive(judge.first)
    watchers = ManyWatchers(cluster.endpoints, judge.first, dice)
    compactor = Compactor(cluster, watchers, archive, random.Random(name))
    faults = Faults(cluster, watchers, dice, long=seconds > CUT_SECONDS[-1])
    over = threading.Event()
    with (
        mock.patch("kvorum.core.watch.BACKLOG_BYTES_MAX", BACKLOG_BYTES),
        ThreadPoolExecutor(1) as pool,
        contextlib.ExitStack() as cleanup,
    ):
        cleanup.callback(watchers.close)
        cleanup.callback(over.set)
        members = pool.submit(change_at_random, cluster, len(name), over, CHANGE_SECONDS)
        try:
            with Load(cluster.endpoints, seed=len(name), name=name, clients=6, pause=0.03, timeout=10.0) as load:
                time.sleep(1.0)  # so that there is some history
                watchers.start(cluster)
                compactor.start()
                faults.run(seconds)
                since = time.monotonic()
                for node in range(3):
                    load.served_after(node, since, 60.0)
            compactor.stop()
            over.set()
            expect_members(cluster, members.result())
            first = judge.first
            judge(load.history, search=False, archive=archive)
            truth = {revision: events for revision, events in judge.truth.items() if revision >= first}
            _check_watchers(watchers, truth, judge.before)
            compactor.compact()
            _check_laggards(watchers, truth, judge.before, compactor.requested)
        except BaseException:
            print(f"{name} failed after these faults: {', '.join(faults.done)}")
            raise
    given = sum(len(log.events) for log in watchers.logs)
    return (
        f"{len(load.history)} calls, {len(truth)} revisions, {given} events to {len(watchers.logs)} watchers, "
        f"{compactor.times} compactions, {len(faults.done)} faults"
    )


def _check_watchers(watchers: ManyWatchers, truth: History, before: dict[bytes, pb.KeyValue]) -> None:
    for log in watchers.logs:
        expected = log.expected(truth, before, log.start or log.created + 1)
        last = expected[-1].kv.mod_revision if expected else 0
        eventually(
            lambda log=log, last=last: log.error or log.revision >= last,
            timeout=COMPLETE_SECONDS,
            what=f"{last} for {log}",
        )
    for log in watchers.logs:
        log.stop()
    wrong = [output for log in watchers.logs if (output := log.verdict(truth, before))]
    assert not wrong, "\n".join(wrong)
    assert sum(len(log.events) for log in watchers.logs) > 20 * len(watchers.logs), "too few events for a real check"


def _check_laggards(
    watchers: ManyWatchers, truth: History, before: dict[bytes, pb.KeyValue], compactions: set[int]
) -> None:
    """W9: they get an error for the compacted revisions, and before that they miss no event."""
    for log in watchers.laggards:
        log.resume_reading()
        eventually(lambda log=log: log.error is not None, timeout=COMPLETE_SECONDS, what=f"the end of {log}")
        assert isinstance(log.error, errors.Compacted), log.error
        compacted = log.error.compact_revision
        assert compacted in compactions, f"{log} was told of a compaction at {compacted}, not of one of {compactions}"
        assert log.revision + 1 < compacted, f"{log} ended after {log.revision}, by a compaction at {compacted}"
        assert log.wrong == []
        assert log.received() == log.expected(truth, before)[: len(log.events)]
