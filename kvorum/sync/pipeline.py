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
from collections.abc import Callable
from typing import Any, Concatenate, TypeVar, cast

from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import SyncClient
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.call import Call

__all__ = ["WINDOW", "Pending", "Pipeline"]

T = TypeVar("T")

WINDOW = 4096
"""The most calls that a pipeline has in flight. Beyond that, it waits for a response before it queues another."""


def _method[**P, T](build: Callable[P, Request[T]]) -> Callable[Concatenate[Pipeline, P], Pending[T]]:
    def method(self: Pipeline, /, *args: P.args, **kwargs: P.kwargs) -> Pending[T]:
        return self.call(build(*args, **kwargs))

    api.describe(method, build, "Pending[{}]")
    return method


class Pending[T]:
    """The future result of a pipelined call."""

    __slots__ = ("_call", "_client", "_request", "checked")

    def __init__(self, client: SyncClient, request: Request[T], call: Call) -> None:
        self._client = client
        self._request = request
        self._call = call
        self.checked = False
        """Whether the program has called result()."""

    def done(self) -> bool:
        """Whether the call has finished, with a response or an error. Does not wait."""
        return self._call.finished

    def wait(self) -> None:
        """Wait until the call is finished. Its deadline bounds the wait."""
        self._client.wait(self._call)

    def result(self) -> T:
        """Wait for the response and return it. Raises the call's error."""
        self.checked = True
        self.wait()
        if self._call.error is not None:
            raise self._call.error
        return api.read(self._request, self._call.reply)


class Pipeline:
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

    get = _method(api.get)
    get_response = _method(api.get_response)
    get_prefix = _method(api.get_prefix)
    get_prefix_response = _method(api.get_prefix_response)
    get_range = _method(api.get_range)
    get_range_response = _method(api.get_range_response)
    put = _method(api.put)
    put_if_not_exists = _method(api.put_if_not_exists)
    replace = _method(api.replace)
    delete = cast("api.DeleteMethod[Pending[bool], Pending[pb.DeleteRangeResponse]]", _method(api.delete))
    delete_range = _method(api.delete_range)
    delete_prefix = _method(api.delete_prefix)
    transaction = _method(api.transaction)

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
