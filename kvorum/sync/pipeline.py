"""Pipelining: queue many calls, and read their responses when you need them.

    with client.pipeline() as pipe:
        for key, value in rows:
            pipe.put(key, value)
        last = pipe.get("total")
    print(last.result())

Each method returns a Pending at once. The calls are sent in as few batches as possible, when the program waits for a
response or uses the client otherwise. Each call succeeds or fails on its own. If one depends on another, use a txn.
"""

from __future__ import annotations

from collections import deque
from typing import Any, TypeVar

from kvorum._client.interfaces import SyncClient
from kvorum.core.api import Request
from kvorum.sync.pending import Pending
from kvorum.sync.pipeline_methods import RequestMethods

__all__ = ["WINDOW", "Pending", "Pipeline"]

T = TypeVar("T")

WINDOW = 4096
"""The most calls that a pipeline has in flight. Beyond that, it waits for a response before it queues another."""


class Pipeline(RequestMethods):
    """Queues calls without waiting for their responses. Not thread-safe.

    Leaving the `with` block waits for every response. It raises the first error of a call whose result() was never
    called, so no error passes unnoticed.
    """

    def __init__(self, client: SyncClient) -> None:
        self._client = client
        self._pending: list[Pending[Any]] = []
        self._window: deque[Pending[Any]] = deque()

    def call(self, request: Request[T]) -> Pending[T]:
        """Queue a request of kvorum.core.api."""
        while len(self._window) >= WINDOW:
            self._window.popleft().wait()
        call = self._client.submit(
            request.method, request.payload, timeout=request.timeout, idempotent=request.idempotent
        )
        pending = Pending(self._client, request, call)
        self._pending.append(pending)
        self._window.append(pending)
        return pending

    def wait(self) -> None:
        """Wait until every queued call is finished."""
        while self._window:
            self._window.popleft().wait()

    def __enter__(self) -> Pipeline:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            return
        self.wait()
        for pending in self._pending:
            if not pending.checked:
                pending.result()
