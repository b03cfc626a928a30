"""The handlers of reads, which see the last commit. storage.state.methods maps each method to its handler.

A handler returns the response without its header, or the steps that produce it in slices (storage.mvcc.reads). It can
raise the client's error. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import store_state
from storage.engine.base import Engine
from storage.mvcc.history import HistoricalState
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import RangeTombstones
from storage.mvcc.reads import Meter, PageCounts, Pieces, Steps, range_steps
from storage.mvcc.recent import RecentKeys, RecentState
from storage.mvcc.states import LatestState, State
from storage.requests.ops import Txn
from storage.state import hashes, requests, txn
from storage.state.alarms import Alarms
from storage.state.auth import Auth, Query
from storage.state.operations import Operations

_NO_REVISION: Final = 1 << 63


class Store(Protocol):
    """The parts of the Keyspace that handlers read."""

    engine: Engine
    tombstones: RangeTombstones
    alarms: Alarms
    auth: Auth
    page_counts: PageCounts
    read_operations: Operations
    members: list[pb.MemberPublish]

    @property
    def compacted(self) -> int: ...

    @property
    def swept(self) -> int: ...


class ReadView:
    """The keys as one read sees them: the last commit and earlier revisions. Implements storage.mvcc.states.View."""

    def __init__(
        self,
        engine: Engine,
        state: store_state.State,
        tombstones: RangeTombstones,
        key_counts: KeyCounts | None = None,
        recent: RecentKeys | None = None,
    ) -> None:
        self._engine = engine
        self._tombstones = tombstones
        self._key_counts = key_counts
        self._recent = recent
        self.revision = self.head = state.revision
        self.compacted = state.compacted
        self.latest: State = LatestState(engine, tombstones.ending, key_counts)
        self.oldest = _NO_REVISION
        """The oldest past revision that the read has asked for, or a number above all revisions if there is none. The
        read must fail if that revision is compacted before it ends."""
        self.meter = Meter()

    def past(self, revision: int) -> State:
        self.oldest = min(self.oldest, revision)
        if self._recent is not None and self._key_counts is not None and self._recent.covers(revision):
            return RecentState(self._engine, self._tombstones, revision, self._recent, self._key_counts)
        return HistoricalState(self._engine, self._tombstones, revision)


def read_range(store: Store, view: ReadView, request: pb.RangeRequest) -> Steps[Pieces]:
    return range_steps(view, request, view.meter, store.page_counts)


def read_txn(store: Store, view: ReadView, request: Txn) -> Steps[Pieces]:
    if not requests.read_only(request):
        raise errors.Unimplemented
    return txn.read(view, request, view.meter, store.read_operations)


def hash_all(store: Store, view: ReadView, request: pb.HashRequest) -> Steps[bytes]:
    return hashes.hash_all(store.engine, Meter())


def hash_kv(store: Store, view: ReadView, request: pb.HashKVRequest) -> Steps[bytes]:
    return hashes.hash_kv(
        store.engine,
        store.tombstones,
        request.revision,
        view.revision,
        lambda: store.compacted,
        view.meter,
        summed=hashes.is_summed(store.members) and not request.ordered,
        swept=store.swept,
    )


def list_alarms(store: Store, view: ReadView, request: pb.AlarmRequest) -> bytes:
    return store.alarms.list_response(request)


def query_auth(query: Query) -> Callable[[Store, ReadView, Any], bytes]:
    """Return the handler for a request that reads users, roles or the auth status."""

    def handler(store: Store, view: ReadView, request: Any) -> bytes:
        return query(store.auth, request).SerializeToString()

    return handler
