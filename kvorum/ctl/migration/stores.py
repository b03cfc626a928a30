"""The two clusters of a migration, behind one interface that uses etcd's messages.

    Kvorum   kvorum's own client
    Etcd     etcd's gRPC API (kvorum.ctl.migration.etcd)

Both only carry requests. What is copied, and when, is decided in kvorum.ctl.migration.copier.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Protocol, cast

from google.protobuf.message import Message

from kvorum import errors
from kvorum.core.hello import KeyRefused
from kvorum.errors import KvorumError, WatchTimedOut
from kvorum.results import WatchResponse
from kvorum.sync.client import Client
from kvorum.sync.watch import Responses
from kvorum.wire import METHODS, Method

ALL = b"\0"
"""The value that selects all keys when used as both key and range_end."""
CALLS_MAX = 10_000
"""The maximum number of requests in flight."""
SILENT_SECONDS = 5.0


class Feed(Protocol):
    """All changes of a store, in order."""

    silent_seconds: float
    """How long the feed may deliver nothing although the store has a newer revision. The copier then opens another
    feed, and gives it twice the time."""

    def get(self, timeout: float) -> WatchResponse | None:
        """The next changes, with all events of a revision together. None if there are none within `timeout` seconds.

        Raises:
          Compacted: the history was compacted before it was read.
          Unavailable, Ambiguous: the feed has ended. Open another one.
        """

    def close(self) -> None: ...


class Store(ABC):
    name: str
    """The name that messages use for this store."""

    @abstractmethod
    def calls(self, method: Method, requests: Sequence[Message]) -> list[Any]:
        """Send requests, several at a time and in any order, and return one response for each, in their order: the
        method's response message, or the error if the store refused the request.

        A request may be sent twice.

        Raises:
          Unavailable, Ambiguous: a request has no response.
        """

    @abstractmethod
    def feed(self, revision: int) -> Feed:
        """The changes of all keys, from this revision on."""

    def call(self, method: Method, request: Message) -> Any:
        """Send one request and return its response. Unlike calls(), it raises a refusal instead of returning it."""
        (answer,) = self.calls(method, [request])
        if isinstance(answer, KvorumError):
            raise answer
        return answer


class Kvorum(Store):
    def __init__(self, client: Client, name: str) -> None:
        self.name = name
        self._client = client

    def calls(self, method: Method, requests: Sequence[Message]) -> list[Any]:
        responses: list[Any] = []
        for at in range(0, len(requests), CALLS_MAX):
            responses += call_all(self._client, method, requests[at : at + CALLS_MAX])
        return responses

    def feed(self, revision: int) -> Feed:
        return ClientFeed(self._client, revision)


def call_all(
    client: Client,
    method: Method,
    requests: Sequence[Message],
    *,
    timeout: float | None = None,
    idempotent: bool = False,
) -> list[Any]:
    """Send all requests at once, and return the response or the refusal for each, in their order. With `idempotent`,
    the client may send a request again after a failure. Raises Unavailable or Ambiguous if one has no response."""
    payloads = [request.SerializeToString() for request in requests]
    pending = [client.submit(method, payload, timeout=timeout, idempotent=idempotent) for payload in payloads]
    responses: list[Any] = []
    for call in pending:
        client.wait(call)
        if isinstance(call.error, errors.Unavailable | errors.Ambiguous | KeyRefused):
            raise call.error
        responses.append(call.error or METHODS[method].response.FromString(call.reply))
    return responses


class ClientFeed:
    silent_seconds = SILENT_SECONDS

    def __init__(self, client: Client, revision: int) -> None:
        responses, _ = client.watch_response(ALL, range_end=ALL, start_revision=revision)
        self._responses = cast(Responses, responses)

    def get(self, timeout: float) -> WatchResponse | None:
        try:
            return self._responses.get(timeout)
        except WatchTimedOut:
            return None

    def close(self) -> None:
        self._responses.cancel()
