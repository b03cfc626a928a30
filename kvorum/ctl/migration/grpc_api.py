"""etcd's gRPC API, through kvorum's client, which logs in and fails over among the URLs.

`kvorumctl migrate` uses it to send requests to etcd, and to open a *feed*: a watch of all keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from google.protobuf.message import Message

from kvorum import errors
from kvorum._client.base import unmonitored
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.ctl.migration.stores import ClientFeed, Feed, call_all
from kvorum.ctl.migration.urls import Url
from kvorum.errors import Code
from kvorum.results import WatchResponse
from kvorum.sync.client import Client
from kvorum.wire import Method

PING_AFTER_SECONDS = 2.0
PING_TIMEOUT_SECONDS = 3.0
FEED_SILENT_SECONDS = 30.0
"""How long a feed may deliver nothing. It is long because pings detect a stalled connection, so a silent feed is more
likely receiving a large response over a slow link."""


class GrpcApi:
    """A connection to etcd, which starts at the first of `urls`. It has the methods of a Store, with an added timeout
    in `seconds`, after which they raise DeadlineExceeded."""

    def __init__(self, urls: Sequence[Url], user: tuple[str, str] | None, dial_seconds: float) -> None:
        self._urls = urls
        self._user = user
        self._dial_seconds = dial_seconds
        self._client = self._new_client()

    def calls(self, method: Method, requests: Sequence[Message], seconds: float) -> list[Any]:
        """Send the requests, and return a response or a refusal for each. `seconds` limits the whole time."""
        responses = call_all(self._client, method, requests, timeout=seconds, idempotent=True)
        for response in responses:
            # One member's trouble, such as an expired certificate. etcd's own refusals have their own classes.
            if type(response) is errors.Refused and response.code is Code.FAILED_PRECONDITION:
                raise errors.Unavailable(response.text)
            if isinstance(response, errors.AuthOldRevision):  # the users have kept changing until the timeout
                raise errors.Unavailable(response.text)
        return responses

    def feed(self, revision: int, seconds: float) -> Feed:
        client = self._new_client()
        client.timeout = seconds
        try:
            return _Feed(client, revision)
        except BaseException:
            client.close()
            raise

    def close(self) -> None:
        self._client.close()

    def _new_client(self) -> Client:
        name, password = self._user or (None, None)
        endpoints = [_endpoint(url) for url in self._urls]
        client = Client(
            endpoints, discover=False, spread=False, dial_timeout=self._dial_seconds, user=name, password=password
        )
        return unmonitored(client)


def _endpoint(url: Url) -> ClientUrl:
    options = GrpcOptions(url.tls, keepalive_seconds=PING_AFTER_SECONDS, keepalive_timeout_seconds=PING_TIMEOUT_SECONDS)
    return ClientUrl(f"{url.scheme}://{url.address}", options)


class _Feed(ClientFeed):
    """A watch of all keys with a client of its own, so that the next watch has a new connection and a new auth token.

    Older versions of etcd cancel a watch with "permission denied" if its token has expired. So every refusal except
    Compacted is raised as Unavailable, which the caller retries.
    """

    silent_seconds = FEED_SILENT_SECONDS

    def __init__(self, client: Client, revision: int) -> None:
        self._client = client
        with _refusals_as_outages():
            super().__init__(client, revision)

    def get(self, timeout: float) -> WatchResponse | None:
        with _refusals_as_outages():
            return super().get(timeout)

    def close(self) -> None:
        self._client.close()


@contextmanager
def _refusals_as_outages() -> Iterator[None]:
    try:
        yield
    except errors.Compacted:
        raise
    except errors.Refused as refused:
        raise errors.Unavailable(refused.text) from None
