"""An etcd cluster as a Store: chooses the URLs, and the time that a request gets.

    URLs ──detection──▶ those that serve gRPC now ──▶ GrpcApi
      ▲                                                  │
      └───── after a failure, starting at the next URL ◀─┘

A Store (stores.py) is one of the two clusters of a migration. A *feed* is a watch of all its keys.

A request that times out is sent again with twice the time, because it may only be slow. The next request of its kind
starts with twice the time that this one has needed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.channel import DIAL_SECONDS
from kvorum.core.client_urls import Tls
from kvorum.core.hello import is_other_cluster
from kvorum.ctl.migration.detection import require_grpc
from kvorum.ctl.migration.grpc_api import GrpcApi
from kvorum.ctl.migration.stores import Feed, Store
from kvorum.ctl.migration.urls import Url
from kvorum.errors import KvorumError
from kvorum.wire import Method

T = TypeVar("T")

FIRST_SECONDS = 5.0
SMALL_SECONDS_MAX = 20.0
LARGE_SECONDS_MAX = 640.0
"""The longest timeout for an upload or a page of keys. A page of 4 MiB needs that on a link of 64 kbit/s."""
UPLOAD_BYTES = 16 << 10
"""The size from which a request counts as an upload, whose timeout can grow to LARGE_SECONDS_MAX instead of
SMALL_SECONDS_MAX."""
ATTEMPTS_MIN = 3
BATCH = 128
"""The number of requests that are in flight together, and share a timeout."""


class _Kind(NamedTuple):
    """A class of requests that need a similar time, and so share a timeout."""

    method: Method
    is_large: bool


class Etcd(Store):
    """An etcd cluster. It connects when the first request needs it. Not thread-safe.

    Args:
      urls: http://HOST:PORT or https://HOST:PORT, of one member or several.
      tls: with None, certificates are verified against the system's CAs.
      user: name and password, if etcd requires them.
      dial_seconds: with several URLs, skip one that does not respond on a new connection within this time.
    Raises:
      ValueError: a URL has another form, or a TLS file is unusable.
    """

    def __init__(
        self,
        urls: Sequence[str],
        tls: Tls | None = None,
        user: tuple[str, str] | None = None,
        dial_seconds: float = DIAL_SECONDS,
    ) -> None:
        tls = tls or Tls()
        self._urls = deque(Url(url, tls) for url in urls)  # the current one is the first
        self.name = ",".join(url.shown for url in self._urls)
        self._user = user
        self._dial_seconds = dial_seconds if len(urls) > 1 else max(dial_seconds, FIRST_SECONDS)
        self._api: GrpcApi | None = None
        self._timeouts: dict[_Kind, float] = {}
        self._cluster = 0

    def calls(self, method: Method, requests: Sequence[Message]) -> list[Any]:
        responses: list[Any] = []
        for at in range(0, len(requests), BATCH):
            responses += self._call_batch(method, requests[at : at + BATCH])
        return responses

    def feed(self, revision: int) -> Feed:
        return self._retry(_Kind(Method.WATCH, is_large=False), lambda api, seconds: api.feed(revision, seconds))

    def close(self) -> None:
        """Close the connections, except those of feeds. The next request connects again."""
        if self._api is not None:
            self._api.close()
            self._api = None

    def _call_batch(self, method: Method, requests: Sequence[Message]) -> list[Any]:
        """Send the requests with retries, and return a response or a refusal for each. Raises Refused if etcd requires
        a user and none was given, or if a response comes from a different cluster than the earlier responses did."""
        kind = _Kind(method, any(map(_is_large, requests)))
        responses = self._retry(kind, lambda api, seconds: api.calls(method, requests, seconds))
        for response in responses:
            if isinstance(response, errors.UserEmpty | errors.PermissionDenied) and self._user is None:
                raise errors.Refused(f"etcd requires a user: add --user=NAME:PASSWORD ({response.text})")
            if not isinstance(response, KvorumError):
                self._check_cluster(response.header)
        return responses

    def _check_cluster(self, header: pb.ResponseHeader) -> None:
        if is_other_cluster(self._cluster, header):
            raise errors.Refused(f"{self.name} has led to two clusters, {self._cluster:x} and {header.cluster_id:x}")
        self._cluster = header.cluster_id or self._cluster

    def _retry(self, kind: _Kind, send: Callable[[GrpcApi, float], T]) -> T:
        """Call `send` with the current connection and the timeout for this `kind` of request, and adapt that timeout.

        After a failure it tries the next URL. It raises the last failure after one attempt for each URL (at least
        ATTEMPTS_MIN), or at once if no URL responds.
        """
        attempts_left = max(ATTEMPTS_MIN, len(self._urls))
        longest = LARGE_SECONDS_MAX if kind.is_large else SMALL_SECONDS_MAX
        while True:
            if self._api is None:
                self._api = self._choose()
            seconds = self._timeouts.get(kind, FIRST_SECONDS)
            began = monotonic()
            try:
                result = send(self._api, seconds)
            except (errors.Unavailable, errors.Ambiguous) as error:
                if kind.method == Method.TXN and "message larger than max" in error.text:  # gRPC's limit, not etcd's
                    raise errors.RequestTooLarge from None
                self.close()
                self._urls.rotate(-1)
                if isinstance(error, errors.DeadlineExceeded):
                    self._timeouts[kind] = min(2 * seconds, longest)
                attempts_left -= 1
                if not attempts_left:
                    raise
            else:
                self._timeouts[kind] = min(max(2 * (monotonic() - began), FIRST_SECONDS), longest)
                return result

    def _choose(self) -> GrpcApi:
        """Connect to the URLs that work, starting at the first. Raises Unreachable if none does."""
        with ThreadPoolExecutor(len(self._urls)) as pool:
            failures = dict(zip(self._urls, pool.map(self._examine, self._urls), strict=True))
        working = [url for url, failure in failures.items() if not failure]
        if not working:
            raise errors.Unreachable("; ".join(failures.values()))
        self._urls.rotate(-self._urls.index(working[0]))
        return GrpcApi(working, self._user, self._dial_seconds)

    def _examine(self, url: Url) -> str:
        """Probe the URL. Returns the reason why it cannot be used now, or "" if it can."""
        try:
            require_grpc(url, self._dial_seconds)
        except KvorumError as failure:
            return failure.text
        return ""


def _is_large(request: Message) -> bool:
    is_page = isinstance(request, pb.RangeRequest) and request.limit > 0
    return is_page or request.ByteSize() >= UPLOAD_BYTES
