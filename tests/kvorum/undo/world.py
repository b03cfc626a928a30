"""Runs the steps of diff and undo against a real keyspace in memory, with small limits and a hook for faults."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar, cast

from kvorum import errors, results
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Blocking, NextPart, Step, Steps, WatchOnce
from kvorum.core.api import Request
from kvorum.undo.backups import Backup
from kvorum.undo.plan import BasePlan, target_of
from kvorum.undo.planning import Target
from kvorum.undo.selection import Selection
from kvorum.wire import METHODS, Method
from storage.state import methods, requests
from tests.support.stores import Store

T = TypeVar("T")
Keys = dict[bytes, pb.KeyValue]


class World:
    """`states` has all keys at every revision. `intercept(step, perform)` returns the result of a step."""

    def __init__(self, operations: int = 3, request_bytes: int = 200) -> None:
        self.store = Store()
        self.operations, self.request_bytes = operations, request_bytes
        self.states: dict[int, Keys] = {1: {}}
        self.leases: dict[int, int] = {}  # the TTLs
        self.lease_ends: list[pb.Change] = []
        self.own: list[int] = []  # the revisions that the steps have made
        self.intercept: Callable[[Step, Callable[[], Any]], Any] = lambda step, perform: perform()

    @property
    def revision(self) -> int:
        return self.store.keyspace.revision

    @property
    def now(self) -> Keys:
        return self.states[self.revision]

    def write(self, request: Any) -> Any:
        response = self.store.write(request)
        self.states[self.revision] = {kv.key: kv for kv in self.store.range(b"\0", b"\0").kvs}
        return response

    def put(self, key: bytes, value: bytes = b"v", lease: int = 0) -> int:
        self.write(pb.PutRequest(key=key, value=value, lease=lease))
        return self.revision

    def delete(self, key: bytes, end: bytes = b"") -> None:
        self.write(pb.DeleteRangeRequest(key=key, range_end=end))

    def grant(self, id: int, ttl: int = 60) -> None:
        self.write(pb.LeaseGrantRequest(ID=id, TTL=ttl))
        self.leases[id] = ttl

    def revoke(self, id: int) -> None:
        self.write(pb.LeaseRevokeRequest(ID=id))
        del self.leases[id]
        self.lease_ends.append(pb.Change(revision=self.revision, lease_ended=id))

    def plan(
        self,
        prefix: bytes,
        revision: int,
        path: Path | None = None,
        *,
        detach: bool = False,
        overwrite: bool = False,
        backup: Backup | None = None,
        restart: bool = False,
        exact: bool = False,
    ) -> BasePlan:
        plan = BasePlan(path)
        self.run(plan._prepare(Target(Selection(prefix, exact), revision, None, detach, backup, overwrite), restart))
        return plan

    def revert(
        self, revision: Any, path: Path | None = None, prefix: bytes = b"", backup: Backup | None = None, **options: Any
    ) -> BasePlan:
        plan = BasePlan(path)
        target = target_of(prefix, cast(Any, {"revision": revision, **options}))
        self.run(plan._prepare(replace(target, backup=backup), False))
        return plan

    def apply(self, plan: BasePlan, *, skip_conflicts: bool = False) -> None:
        self.run(plan._apply(skip_conflicts, None))

    def run(self, steps: Steps[T]) -> T:
        resume, what = steps.send, None
        while True:
            try:
                step = resume(what)
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]
            try:
                resume, what = steps.send, self.intercept(step, lambda step=step: self._perform(step))  # type: ignore[misc]
            except (errors.KvorumError, KeyboardInterrupt) as error:
                resume, what = steps.throw, error

    def _perform(self, step: Step) -> Any:
        if isinstance(step, Request):
            return step.read(self._call(Method(step.method), step.payload).SerializeToString())
        if isinstance(step, NextPart):
            step.parts = step.parts or self._parts(pb.RangeRequest.FromString(step.request.payload))
            return next(step.parts, None)
        if isinstance(step, WatchOnce):
            return self._watch(step.key, step.options, step.requests_progress)
        return step.function() if isinstance(step, Blocking) else None

    def _parts(self, request: pb.RangeRequest) -> Iterator[pb.RangeResponse]:
        request.limit = 3
        while True:
            part = self.store.read(request)
            yield part
            if not part.more:
                return
            request.key = part.kvs[-1].key + b"\0"

    def _watch(self, key: bytes, options: Any, has_progress: bool) -> results.WatchResponse | None:
        start = options["start_revision"]
        end = options.get("range_end", key + b"\0")
        if start < self.store.keyspace.compacted:
            raise errors.Compacted
        events: list[pb.Event] = []
        for revision in range(start, self.revision + 1):
            events += [
                one for one in self._events(revision) if key <= one.kv.key and (end == b"\0" or one.kv.key < end)
            ]
            if len(events) >= 3:
                break
        header = pb.ResponseHeader(revision=self.revision)
        return results.WatchResponse(header, events) if events or has_progress else None

    def _events(self, revision: int) -> Iterator[pb.Event]:
        old = self.states[revision - 1]
        new = self.states[revision]
        for key in sorted(old | new):
            if old.get(key) != new.get(key):
                yield pb.Event(
                    type=pb.Event.PUT if key in new else pb.Event.DELETE,
                    kv=new.get(key, pb.KeyValue(key=key, mod_revision=revision)),
                    prev_kv=old.get(key) if revision > self.store.keyspace.compacted else None,
                )

    def _call(self, method: Method, payload: bytes) -> Any:
        request: Any = METHODS[method].request.FromString(payload)
        if method == Method.HELLO:
            return pb.HelloResponse(request_bytes_max=self.request_bytes)
        if method == Method.LEASE_TIME_TO_LIVE:
            return pb.LeaseTimeToLiveResponse(
                TTL=self.leases.get(request.ID, -1), grantedTTL=self.leases.get(request.ID, 0)
            )
        if method == Method.LEASE_LEASES:
            return pb.LeaseLeasesResponse(leases=[pb.LeaseStatus(ID=id) for id in self.leases])
        if method == Method.CHANGES:
            if 0 < request.position.revision < self.store.keyspace.compacted:
                raise errors.ChangesDropped
            ends = pb.ChangeList(changes=[one for one in self.lease_ends if one.revision > request.position.revision])
            return pb.ChangesResponse(
                changes=ends.SerializeToString(), position=pb.ChangePosition(revision=self.revision)
            )
        if method != Method.TXN or requests.read_only(methods.parse(method, payload, self.operations)):
            return self.store.read(request)
        if len(payload) > self.request_bytes:
            raise errors.RequestTooLarge
        response = self.write(request)
        if response.succeeded:
            self.own.append(self.revision)
        return response


class Copy:
    """A backup of a world."""

    location = "the copy"

    def __init__(self, world: World, cluster_id: int = 0) -> None:
        self._states, self._leases, self.cluster_id = dict(world.states), dict(world.leases), cluster_id

    @contextmanager
    def read(
        self, start: bytes, end: bytes | None, revision: int | None, time: float | None, live: bytes
    ) -> Iterator[Copy]:
        assert revision is not None
        self.revision = revision
        self._kvs = [kv for key, kv in self._states[revision].items() if start <= key and (end is None or key < end)]
        yield copy(self)

    def kvs(self, start: bytes = b"") -> Iterator[pb.KeyValue]:
        return iter(self._kvs)

    def lease_ttl(self, id: int) -> int | None:
        return self._leases.get(id)


def is_write(step: Step) -> bool:
    return isinstance(step, Request) and not step.idempotent


def contents(keys: Keys, prefix: bytes = b"") -> dict[bytes, tuple[bytes, int]]:
    return {key: (kv.value, kv.lease) for key, kv in keys.items() if key.startswith(prefix)}
