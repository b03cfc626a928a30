"""Clients of all languages that read, write, watch and lock at the same time, and the checks of what they saw.

with Workload(route, cluster, connect, prefix, seed) as workload:
    workers = workload.join(member)     one client for each language, which starts at this member
    ... faults ...
workload.check()
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable
from random import Random

from kvorum import errors, results
from kvorum import etcd_pb2 as pb
from tests.bindings.driver import Client, Connect, Failed, Handle, Json, Pending
from tests.bindings.locks import await_queue
from tests.bindings.messages import command_of, event_of, response_of
from tests.bindings.routes import Route
from tests.checkers.history import Operation
from tests.checkers.linearizability import check_linearizable
from tests.checkers.model import pair
from tests.checkers.replay import check_replay
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.load import Habits
from tests.system.harness.verdict import History, contents_of, head, history_of
from tests.system.harness.watchers import WatchLog

KEYS = (b"g", b"h")
"""The range of the keys that Habits uses."""
PAUSE_SECONDS = 0.05
_ERRORS = {"unavailable": errors.Unavailable, "ambiguous": errors.Ambiguous}


class LockedCounter:
    """A counter that is read and then written under a lock, so it is only right if the lock is.

    Without `exactly_once`, an outage may fail each write of an increment, also those of the lock.
    """

    def __init__(self, prefix: bytes, *, exactly_once: bool = True) -> None:
        self._exactly_once = exactly_once
        self._unconfirmed = 0
        self._name, self._key = prefix + b"lock", prefix + b"locked"
        self._inside = threading.Lock()
        self.tokens: list[int] = []

    def increment(self, client: Client) -> bool:
        """Returns whether the client has held the lock."""
        lock = Handle(client, "lock", name=self._name, ttl=600)
        if self._result(lock.created) is None:
            return False
        try:
            assert self._inside.acquire(blocking=False), f"{client.language} got a lock that is held"
            self.tokens.append(lock["token"])
            put = {"op": "put", "key": self._key, "value": b"%d" % (self._read(client) + 1)}
            result = self._result(client.start("txn", **{"if": [{"held": lock.name}], "then": [put]}))
            if result is None:
                self._unconfirmed += 1
            else:
                assert result["succeeded"]
            self._inside.release()
        finally:
            self._result(client.start("end", handle=lock.name))
        return True

    def _result(self, write: Pending) -> Json | None:
        try:
            return write.answer()
        except Failed as failed:
            if self._exactly_once or failed.kind not in _ERRORS:
                raise
            return None

    def _read(self, client: Client) -> int:
        return sum(int(found["value"]) for found in client("get", key=self._key)["pairs"])

    def check(self, client: Client) -> None:
        assert self.tokens == sorted(set(self.tokens)), "the fencing tokens must increase"
        assert len(self.tokens) - self._unconfirmed <= self._read(client) <= len(self.tokens)
        if not self._exactly_once:
            await_queue(client, self._name, 0)  # a failed release is finished in the background
        assert client("get", key=self._name + b"/", prefix=True)["pairs"] == [], "a waiter was left in the queue"


class Worker:
    """One client, its watch and its counter. The counter is the version of a key: a put that is applied twice adds
    two."""

    def __init__(self, client: Client, counter: bytes, start: int) -> None:
        self.client, self.counter = client, counter
        self.increments: list[Pending] = []
        self.locked = 0
        self.watch = client.create("watch", key=KEYS[0], end=KEYS[1], revision=start, prev_kv=True)
        self.increment().answer()

    def increment(self, value: bytes = b"") -> Pending:
        pending = self.client.start("put", key=self.counter, value=value, prev_kv=True)
        self.increments.append(pending)
        return pending

    def watched_revision(self) -> int:
        events = self.watch.events()
        return int(events[-1]["pair"]["mod"]) if events else 0


class Workload:
    """On the native route, no call may fail. On the others, writes may."""

    def __init__(self, route: Route, cluster: Cluster, connect: Connect, prefix: bytes, seed: int) -> None:
        self._cluster, self._connect, self._prefix, self._seed = cluster, connect, prefix, seed
        self.route = route
        self._exactly_once = route.is_native
        self._first = head(cluster) + 1
        self._before = {kv.key: kv for kv in contents_of(cluster.endpoint(0), self._first - 1)}
        self._locked = LockedCounter(prefix, exactly_once=self._exactly_once)
        self._ids = itertools.count()
        self._over = threading.Event()
        self._threads: list[threading.Thread] = []
        self._broken: list[BaseException] = []
        self.workers: list[Worker] = []
        self.history: list[Operation] = []

    def __enter__(self) -> Workload:
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()
        self._raise_if_broken()

    def _raise_if_broken(self) -> None:
        if self._broken:
            raise self._broken[0]

    def join(self, member: int) -> list[Worker]:
        """Add a worker for each language. It starts at this member. A native client must discover the others."""
        for language in self.route.languages:
            self._add(self._connect(language, self.route.starting_at(self._cluster, member)), member)
        return self.workers[-len(self.route.languages) :]

    def _add(self, client: Client, member: int) -> None:
        number = len(self.workers)
        worker = Worker(client, self._prefix + b"counter/%d" % number, self._first)
        self.workers.append(worker)
        habits = Habits(Random(f"{self._seed}/{number}"), f"{self._prefix.decode()}{number}")

        def call() -> None:
            op = Operation(next(self._ids), number, member, time.monotonic(), habits.request())
            self.history.append(op)
            outcome = self._outcome(client.start(**command_of(op.request)))
            op.returned = time.monotonic()
            if isinstance(outcome, errors.KvorumError):
                assert not isinstance(op.request, pb.RangeRequest), f"a read failed: {outcome}"
                op.error = outcome
            else:
                op.answer = response_of(op.request, outcome)
                habits.saw(op.answer)

        def lock() -> None:
            if self._locked.increment(client):
                worker.locked += 1

        self._repeat(call, PAUSE_SECONDS)
        self._repeat(lambda: self._outcome(worker.increment()), PAUSE_SECONDS)
        self._repeat(lock, 4 * PAUSE_SECONDS)

    def _outcome(self, pending: Pending) -> Json | errors.KvorumError:
        try:
            return pending.answer()
        except Failed as failed:
            if self._exactly_once or failed.kind not in _ERRORS:
                raise
            return _ERRORS[failed.kind](failed.text)

    def _repeat(self, step: Callable[[], object], pause: float) -> None:
        def loop() -> None:
            try:
                while not self._over.wait(pause):
                    step()
            except BaseException as error:
                self._broken.append(error)

        self._threads.append(threading.Thread(target=loop, daemon=True))
        self._threads[-1].start()

    def await_progress(self) -> None:
        """Wait until every worker has written, watched and locked since this call."""
        locked = [worker.locked for worker in self.workers]
        outcomes = [self._outcome(pending) for pending in [worker.increment() for worker in self.workers]]
        revision = max((outcome["revision"] for outcome in outcomes if isinstance(outcome, dict)), default=0)
        for worker, before in zip(self.workers, locked, strict=True):

            def has_progressed(worker: Worker = worker, before: int = before) -> bool:
                self._raise_if_broken()
                return worker.watched_revision() > revision and worker.locked > before

            eventually(has_progressed, what=f"an event and a lock in {worker.client.language}")

    def check(self) -> None:
        """Call it after the `with` block, with all members started."""
        self._cluster.await_ready()
        for worker in self.workers:
            self._check_counter(worker)
        self._locked.check(self.workers[0].client)
        everything = history_of(self._cluster.endpoint(0), self._first, head(self._cluster))
        truth = {
            revision: [event for event in events if KEYS[0] <= event.kv.key < KEYS[1]]
            for revision, events in everything.items()
        }
        others = {revision for revision, events in truth.items() if not events}
        base = {key: pair(kv) for key, kv in self._before.items() if KEYS[0] <= key < KEYS[1]}
        verdict = check_replay(self.history, truth, first=self._first, base=base, others=others)
        wrong = verdict.wrong or check_linearizable(self.history, happened=verdict.happened, base=base)
        languages = dict(enumerate(worker.client.language for worker in self.workers))
        assert not wrong, "\n".join([f"clients: {languages}", *wrong[:20]])
        for worker in self.workers:
            self._check_watch(worker, truth)

    def _check_counter(self, worker: Worker) -> None:
        outcomes = [self._outcome(pending) for pending in worker.increments]
        seen = sorted((one["prev"] or {"version": 0})["version"] for one in outcomes if isinstance(one, dict))
        ambiguous = sum(isinstance(outcome, errors.Ambiguous) for outcome in outcomes)
        (counter,) = worker.client("get", key=worker.counter)["pairs"]
        assert len(seen) <= counter["version"] <= len(seen) + ambiguous, f"{worker.client.language} miscounted"
        assert len(set(seen)) == len(seen), f"{worker.client.language} got the same result for two writes"

    def _check_watch(self, worker: Worker, truth: History) -> None:
        log = WatchLog(*KEYS, start=self._first, prev_kv=True)
        events = worker.watch.events(len(log.expected(truth, self._before)))
        log.events = [results.event(event_of(event)) for event in events]
        assert not (wrong := log.verdict(truth, self._before)), f"{worker.client.language}: {wrong}"
