"""Checks the answers to clients against the history that all nodes report.

    judge = Judge(cluster)
    ... a Load ...            judge(load.history)      fails unless all of this holds:
    ... another ...           judge(load.history)

      - all nodes report the same history of every revision and have the same contents at the last one
      - no acknowledged write is lost, none took effect twice, and no answer contradicts the history
      (checkers/replay.py);
        the history is read at the end, so this also finds data that a read has shown and a crash has lost
      - there is an order of the calls that explains all answers, without use of revisions (checkers/linearizability.py)
      - the nodes agree on leader, term, applied index and revision when there are no more writes

Each check continues where the last one ended. Calls with an unknown outcome are kept, because they may take effect
later.

The nodes no longer have compacted revisions. An Archive, which has read them before, supplies them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.results import DeleteEvent
from tests.checkers.history import Operation, revision_of, serializable
from tests.checkers.linearizability import check_linearizable
from tests.checkers.model import Pair, canonical, execute, pair
from tests.checkers.replay import check_replay
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import slowness

History = dict[int, list[pb.Event]]


def retry[T](attempt: Callable[[], T], seconds: float = 30.0) -> T:
    """Call `attempt` again while it fails with a temporary error, and return its result. `seconds` are for an idle
    machine; a busy one gets more."""
    began = time.monotonic()
    while True:
        try:
            return attempt()
        except errors.Unavailable, errors.Ambiguous, errors.FutureRevision:
            if time.monotonic() - began > seconds * slowness():
                raise
            time.sleep(0.05)


def head(cluster: Cluster) -> int:
    """The newest revision. All acknowledged writes are at or below it."""
    with kvorum.client(cluster.endpoints, discover=False) as client:
        return int(retry(lambda: client.get_response("head", timeout=5)).header.revision)


def history_of(endpoint: str, first: int, last: int) -> History:
    """The events of every revision in [first, last], from a watch on one node."""
    found: History = {}
    if last < first:
        return found
    with kvorum.client([endpoint], discover=False, timeout=30.0) as client:
        responses, cancel = client.watch_response(b"\0", range_end=b"\0", start_revision=first)
        for response in responses:
            for event in response.events:
                kind = pb.Event.DELETE if isinstance(event, DeleteEvent) else pb.Event.PUT
                found.setdefault(event.mod_revision, []).append(pb.Event(type=kind, kv=event.kv))
            if response.revision >= last:
                break
        cancel()
    return {revision: events for revision, events in found.items() if revision <= last}


def contents_of(endpoint: str, revision: int) -> list[pb.KeyValue]:
    """All keys that a node has at `revision`."""
    with kvorum.client([endpoint], discover=False, timeout=10.0) as client:
        answer = retry(lambda: client.get_all_response(serializable=True, revision=revision))
        return list(answer.kvs)


class Archive:
    """The events of every revision from `first` to `last`, read before their compaction."""

    def __init__(self, first: int) -> None:
        self.truth: History = {}
        self.last = first - 1

    def extend(self, endpoint: str, last: int) -> None:
        """Read the revisions up to `last` from this node."""
        self.truth.update(history_of(endpoint, self.last + 1, last))
        self.last = max(self.last, last)


class Judge:
    """Checks histories, as the module describes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.judged = 0
        """The number of operations that were checked."""
        self.truth: History = {}
        """The events of all checked revisions."""
        self.first = self._origin = head(cluster) + 1
        """The first revision of the next check."""
        self._base = {kv.key: pair(kv) for kv in contents_of(cluster.endpoints[0], self.first - 1)}
        self._original = self._base
        self.before: dict[bytes, pb.KeyValue] = {}
        """The state before the revisions of the last check."""
        self._open: list[Operation] = []

    def __call__(self, history: Sequence[Operation], *, search: bool = True, archive: Archive | None = None) -> None:
        """Check `history`, which must have all calls since the last check. `search`: also search an order of the calls.

        `archive`: has the compacted revisions; it must begin at `first` or earlier.
        """
        last = head(self.cluster)
        truth = self._same_everywhere(last, archive or Archive(self.first))
        old = [op for op in history if self._is_old(op)]
        for op in old:
            output, _ = execute(self._state_at(revision_of(op.answer)), op.request, last + 1)  # type: ignore[arg-type]
            assert output == canonical(op.answer), f"the answer should have been {output}: {op}"
        operations = [*self._open, *(op for op in history if op not in old)]
        verdict = check_replay(operations, truth, first=self.first, base=self._base)
        assert not verdict.wrong, "\n".join(verdict.wrong[:20])
        if search:
            wrong = check_linearizable(operations, happened=verdict.happened, base=self._base)
            assert not wrong, "\n".join(wrong)
        self._advance(truth, last)
        self._open = [op for op in operations if op.maybe and op.id not in verdict.happened]
        self.judged += len(history)

    def _is_old(self, op: Operation) -> bool:
        """Whether this is a serializable answer from before the last check. It may be old, but must be right."""
        return op.answer is not None and serializable(op.request) and revision_of(op.answer) < self.first - 1

    def _same_everywhere(self, last: int, archive: Archive) -> History:
        endpoints = self.cluster.endpoints
        histories = [history_of(endpoint, archive.last + 1, last) for endpoint in endpoints]
        contents = [contents_of(endpoint, last) for endpoint in endpoints]
        for node in range(1, len(endpoints)):
            assert histories[node] == histories[0], f"nodes 0 and {node} report different histories"
            assert contents[node] == contents[0], f"nodes 0 and {node} differ at revision {last}"
        eventually(self._settled, timeout=80, what="agreement on leader, term and applied index")
        kept = {revision: events for revision, events in archive.truth.items() if revision >= self.first}
        return kept | histories[0]

    def _settled(self) -> bool:
        output = set()
        for endpoint in self.cluster.endpoints:
            with kvorum.client([endpoint], discover=False, timeout=5.0) as client:
                status = retry(client.status)
                output.add((status.leader, status.raft_term, status.raft_applied_index, status.header.revision))
        return len(output) == 1 and all(leader for leader, *_ in output)

    def _advance(self, truth: History, last: int) -> None:
        self.before = {
            pair.key: pb.KeyValue(
                key=pair.key, value=pair.value, create_revision=pair.create, mod_revision=pair.mod, version=pair.version
            )
            for pair in self._base.values()
        }
        self.truth.update(truth)
        self._base = self._state_at(last)
        self.first = last + 1

    def _state_at(self, revision: int) -> dict[bytes, Pair]:
        state = dict(self._original)
        for past in range(self._origin, revision + 1):
            for event in self.truth[past]:
                kv = event.kv
                if event.type == pb.Event.PUT:
                    state[kv.key] = Pair(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version)
                else:
                    state.pop(kv.key, None)
        return state
