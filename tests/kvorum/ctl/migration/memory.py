"""A cluster in memory for the copier: kvorum's own state machine behind the interface `Store`. Everything runs in one
thread. Time passes only when somebody waits, or when the test says so."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.ctl.migration.stores import SILENT_SECONDS, Store
from kvorum.results import WatchResponse
from kvorum.wire import Method
from storage.state.methods import accept
from storage.state.requests import Limits
from tests.support import stores

DEFAULTS = Limits()
LATE_SECONDS = 4.0
"""A request that has not been done by then is never done. No lease is shorter."""


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


class Cluster(Store):
    """
    Args:
      clock: leases expire by it, unless `expires` is False, as if their clients renewed them.
    """

    def __init__(self, id: int, clock: Clock, limits: Limits = DEFAULTS, *, expires: bool = True) -> None:
        self.name, self.id, self.limits = f"cluster {id}", id, limits
        self.store = stores.Store()
        self.before: Callable[[Method], None] = lambda method: None
        """Runs before each call, and may raise an error: then the call is not done."""
        self.after: Callable[[Method], None] = lambda method: None
        """Runs after each call, and may raise an error: then the answer is lost."""
        self.happens: Callable[[str], bool] = lambda what: False
        """Whether one of these happens now: "late", an unanswered request is done after all; "twice", a request is done
        twice; "old", the list of leases is as old as the last read."""
        self._unanswered: list[tuple[float, Method, Message]] = []
        self._old_list: list[int] = []
        self._clock, self._expires = clock, expires
        self._ends: dict[int, float] = {}

    @property
    def revision(self) -> int:
        return self.store.keyspace.revision

    def contents(self, prefix: bytes = b"") -> dict[bytes, tuple[bytes, int]]:
        """Value and lease of every key, except for the copiers' own."""
        kvs = self.store.range(b"\0", b"\0").kvs
        return {
            kv.key: (kv.value, kv.lease)
            for kv in kvs
            if kv.key.startswith(prefix) and not kv.key.startswith(b"kvorum/migration/")
        }

    @property
    def leases(self) -> dict[int, int]:
        """Their TTLs."""
        self._expire()
        return self.store.keyspace.leases.granted

    def calls(self, method: Method, requests: Sequence[Message]) -> list[Any]:
        try:
            self.before(method)
        except BaseException:
            self._unanswered += [(self._clock() + LATE_SECONDS, method, request) for request in requests]
            raise
        self._expire()
        self._unanswered = [late for late in self._unanswered if late[0] > self._clock()]
        if self._unanswered and self.happens("late"):
            self._answer(*self._unanswered.pop()[1:])
        answers = [self._answer(method, request) for request in requests]
        if self.happens("twice"):
            answers = [self._answer(method, request) for request in requests]
        self.after(method)
        return answers

    def close(self) -> None:
        pass

    def feed(self, revision: int) -> Feed:
        return Feed(self, revision, self._clock)

    def _answer(self, method: Method, request: Any) -> Any:
        try:
            answer = self._do(method, request)
        except errors.Refused as refused:
            return refused
        answer.header.cluster_id, answer.header.revision = self.id, self.revision
        return answer

    def _do(self, method: Method, request: Any) -> Any:
        granted = self.store.keyspace.leases.granted
        if method == Method.LEASE_LEASES:
            ids = self._old_list if self.happens("old") else granted
            return pb.LeaseLeasesResponse(leases=[pb.LeaseStatus(ID=id) for id in ids])
        if method == Method.LEASE_TIME_TO_LIVE:
            if request.ID not in granted:
                return pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
            keys = self.store.keyspace.leases.keys(request.ID) if request.keys else []
            ttl = granted[request.ID]
            return pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=ttl, grantedTTL=ttl, keys=keys)
        if method == Method.LEASE_KEEP_ALIVE:
            ttl = granted.get(request.ID, 0)
            self._ends[request.ID] = self._clock() + ttl
            return pb.LeaseKeepAliveResponse(ID=request.ID, TTL=ttl)
        if method == Method.RANGE:
            self._old_list = list(granted)
            return self.store.read(request)
        accept(method, request.SerializeToString(), self.limits)
        answer = self.store.write(request)
        if method == Method.LEASE_GRANT:
            self._ends[request.ID] = self._clock() + request.TTL
        return answer

    def _expire(self) -> None:
        if self._expires:
            for id in list(self.store.keyspace.leases.granted):
                if self._ends[id] < self._clock():
                    self.store.revoke(id)


class Feed:
    silent_seconds = SILENT_SECONDS

    def __init__(self, cluster: Cluster, revision: int, clock: Clock) -> None:
        self._cluster, self._next, self._clock = cluster, revision, clock

    def get(self, timeout: float) -> WatchResponse | None:
        changes = self._cluster.store.keyspace.history(self._next, self._cluster.revision, 200)
        if not changes:
            self._clock.now += timeout
            return None
        self._next = changes[-1].revision + 1
        events = [pb.Event.FromString(change.event) for change in changes]
        return WatchResponse(pb.ResponseHeader(revision=self._cluster.revision), events)

    def close(self) -> None:
        pass
