"""One connection per endpoint, reused across member discovery and status surveys (kvorum/_shared/overview/)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvorum import errors
from kvorum._shared.overview.roster import Ask
from kvorum.core.api import Request
from kvorum.core.hello import KeyRefused
from kvorum.ctl.base.errors import Failure
from kvorum.ctl.base.options import Settings
from kvorum.sync.client import Client
from kvorum.wire import Method


class Connections:
    """One client for each endpoint, which is created on first use.

    `seconds` is the timeout of a request. `prepare` is called with each new client, before that timeout begins.
    """

    def __init__(self, settings: Settings, seconds: float, prepare: Callable[[Client], None] | None = None) -> None:
        self._settings = settings
        self._seconds = seconds
        self._prepare = prepare
        self._clients: dict[str, Client] = {}
        self._lock = threading.Lock()

    def ask(self, endpoint: str, method: Method, request: bytes) -> bytes:
        """Send a request and return the serialized response. Thread-safe. Raises KvorumError."""
        with self._lock:
            is_new = endpoint not in self._clients
            client = self._clients.get(endpoint) or self._connect(endpoint)
        try:
            if is_new and self._prepare is not None:
                self._prepare(client)
            return client.call(Request(method, request, bytes, True, self._seconds))
        except (errors.Unreachable, errors.DeadlineExceeded, KeyRefused) as error:
            # Keep only the detail after the error's general text.
            reason = error.text.partition(": ")[2] or f"no answer within {self._seconds:g} s"
            raise errors.Unreachable(reason) from None

    def _connect(self, endpoint: str) -> Client:
        try:
            client = self._clients[endpoint] = self._settings.client(endpoint)
        except Failure as failure:  # the address that a member has advertised can be malformed, too
            raise errors.Unreachable(failure.text) from None
        return client

    def __enter__(self) -> Connections:
        return self

    def __exit__(self, *_: object) -> None:
        for client in list(self._clients.values()):  # after an interrupt, a thread can still add one
            client.close()


@contextmanager
def asking(settings: Settings, seconds: float, prepare: Callable[[Client], None] | None = None) -> Iterator[Ask]:
    """Yield the `ask` method of a new Connections object, and close its clients after the block."""
    with Connections(settings, seconds, prepare) as connections:
        yield connections.ask
