"""The result of a call that a pipeline has queued."""

from __future__ import annotations

from typing import Any

from kvorum._client.interfaces import SyncClient
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.call import Call


class Pending[T]:
    """The future result of a pipelined call."""

    __slots__ = ("_call", "_client", "_request", "checked")

    def __init__(self, client: SyncClient, request: Request[T], call: Call) -> None:
        self._client = client
        self._request: Request[Any] = request  # without T, which can then be covariant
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
        response: T = api.read(self._request, self._call.reply)
        return response
