"""Encodes the responses to client requests and puts them into the outbox.

Logs valid requests that fail because of the cluster's state: no leader, no space, too many requests.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from cluster.apply.calls.request_metrics import RequestMetrics
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.raft_client import RaftClient
from cluster.config.identity import Node
from cluster.ipc.origins import Origin
from cluster.runtime import log
from cluster.serving.outbox import Outbox
from kvorum import errors, wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.keyspace import Result
from storage.state.results import RecordedError

CLUSTER_ERRORS = {Code.RESOURCE_EXHAUSTED, Code.UNAVAILABLE, Code.DATA_LOSS}
"""The codes of errors that the state of the cluster causes, not the request."""
_pack_head: Final = wire.HEADER.pack


class Audit(Protocol):
    """The interface of cluster/audit.py, which most nodes do not load."""

    def add(self, origin: Origin, user: str, method: int, request: bytes, error: str) -> None:
        """Record a completed call. `error` is "" if it succeeded."""
        ...

    def write(self, lines: str) -> None:
        """Append audit lines that the watch process has produced."""
        ...


class Replies:
    """Sends the responses to calls, and records them in the metrics and the audit log.

    Args:
      stream_failed: called for each RangeStream that ends with an error.
      audit: the audit log, if there is one.
    """

    def __init__(
        self,
        node: Node,
        raft: RaftClient,
        outbox: Outbox,
        stream_failed: Callable[[Caller], None],
        audit: Audit | None,
        metrics: RequestMetrics,
    ) -> None:
        self._node = node
        self._raft = raft
        self._outbox = outbox
        self._stream_failed = stream_failed
        self._audit = audit
        self._metrics = metrics
        self._refusals: dict[str, log.RateLimited] = {}  # by the error's text

    def header(self, revision: int) -> bytes:
        """The encoded header field of a response, with this revision and the member's current term."""
        return self._node.header(revision, self._raft.high_water.term)

    def reply(self, caller: Caller, result: Result) -> None:
        """Respond with a result of the store."""
        if result.status:
            self._log_failure(caller.method, result.status, result.body.decode())
            # etcd counts a request that went through the log as successful, whatever its result.
            self._metrics.completed(caller, not (caller.read_only or caller.method == Method.RANGE))
            kind = Kind.RECORDED_ERROR if isinstance(result, RecordedError) else Kind.REPLY
            self._put(caller, result.status, result.body, kind)
        else:
            header = self._node.header(result.revision, self._raft.high_water.term)
            body = result.body
            if result.parts is None:
                head = _pack_head(len(header) + len(body), caller.method, 1, 0, caller.id)
                self._outbox.put_to(caller.identity, b"".join([head, header, body]))
            else:
                size = len(header) + sum(map(len, result.parts))
                head = _pack_head(size, caller.method, 1, 0, caller.id)
                self._outbox.put_to(caller.identity, b"".join([head, header, *result.parts]))
            self.record_success(caller)

    def record_success(self, caller: Caller) -> None:
        """Count a successful call, and write it to the audit log if there is one."""
        self._metrics.completed(caller, True)
        if self._audit is not None:
            self._write_audit(self._audit, caller, 0, b"")

    def fail(self, caller: Caller, error: errors.KvorumError) -> None:
        """Respond with an error."""
        self._log_failure(caller.method, error.code, error.text)
        if isinstance(error, errors.TooManyRequests):
            self._metrics.count_refusal()
        if caller.method == Method.RANGE_STREAM:
            self._stream_failed(caller)
            self.end_stream(caller, error.code, error.text.encode())
        else:
            self.send(caller, error.code, error.text.encode())

    def send(self, caller: Caller, status: int, payload: bytes) -> None:
        """Respond with this payload, which includes the header if the method has one."""
        self._metrics.completed(caller, status == 0, payload)
        self._put(caller, status, payload)

    def _put(self, caller: Caller, status: int, payload: bytes, kind: int = 1) -> None:
        record = _pack_head(len(payload), caller.method, kind, status, caller.id) + payload
        self._outbox.put_to(caller.identity, record)
        if self._audit is not None:
            self._write_audit(self._audit, caller, status, payload)

    def end_stream(self, caller: Caller, status: int, text: bytes) -> None:
        """End a RangeStream."""
        self._outbox.put_to(caller.identity, wire.encode(caller.method, Kind.STREAM_CLOSE, status, caller.id, text))
        if self._audit is not None:
            self._write_audit(self._audit, caller, status, text)

    def _write_audit(self, audit: Audit, caller: Caller, status: int, payload: bytes) -> None:
        origin = caller.origin  # None for the node's own internal calls
        if origin is None and caller.method == Method.USER_CHANGE_PASSWORD:  # kvorum reset-root-password
            origin = Origin("unix", "local")
        if origin is not None:
            user = "" if caller.principal is None else caller.principal.user
            audit.add(origin, user, caller.method, caller.payload, payload.decode() if status else "")

    def _log_failure(self, method: int, status: int, text: str) -> None:
        if status in CLUSTER_ERRORS:
            if text not in self._refusals:
                self._refusals[text] = log.RateLimited()
            name = Method(method).name.replace("_", " ").lower()
            self._refusals[text].warn(f"refused a request ({name}): {text}")
