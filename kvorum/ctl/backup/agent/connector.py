"""Opens the backup agent's connections, with waits that suit both a member that hangs and a slow machine.

The agent's timeouts are short, so that it soon leaves a member that hangs. But a new connection repeats the handshake
and the login, so if these always take longer, it would never get any further. Therefore:

- A login that the member is working on is awaited. The client itself moves on if it takes too long (kvorum.core.login).
- The other waits double after each failure to connect, and are short again after a quick success.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from time import monotonic

from kvorum import errors
from kvorum._client.base import login_of
from kvorum.sync.client import Client

DIAL_SECONDS = 1.0
"""How long the agent waits for a member that may hang before it tries the next, unless --dial-timeout is shorter."""
CALL_SECONDS = 1.5
SLOWNESS_MAX = 4
"""The largest factor by which the dial and call timeouts grow. It also bounds the time that a stop takes while the
cluster is down."""
LOGIN_WAIT_SECONDS = 150.0
"""How long a login is awaited. That is long enough for the client's login timeout to grow to its maximum."""


class Connector:
    """Opens connections, and adapts their timeouts. Any thread may use it.

    Args:
      open: takes endpoints and a dial timeout, and returns a client that starts at a working one of them.
      dial_seconds: --dial-timeout.
    """

    def __init__(
        self, open: Callable[[list[str], float], Client], dial_seconds: float, should_stop: Callable[[], bool]
    ) -> None:
        self._open = open
        self._should_stop = should_stop
        self._dial_seconds = min(dial_seconds, DIAL_SECONDS)
        self._slowness = 1

    @property
    def dial_seconds(self) -> float:
        return self._dial_seconds * self._slowness

    @property
    def call_seconds(self) -> float:
        return CALL_SECONDS * self._slowness

    def connect(self, endpoints: list[str]) -> Client:
        """A client that is connected and logged in. Raises KvorumError."""
        # While the agent is stopping, use the short timeouts.
        if self._should_stop():
            self._slowness = 1
        began = monotonic()
        with ExitStack() as stack:
            client = stack.enter_context(self._open(endpoints, self.dial_seconds))
            try:
                self.await_login(client)
            except errors.Unreachable, errors.DeadlineExceeded:
                self._slowness = min(2 * self._slowness, SLOWNESS_MAX)
                raise
            stack.pop_all()
        if monotonic() - began < self._dial_seconds:
            self._slowness = 1
        return client

    def await_login(self, client: Client) -> None:
        """Wait until a new client is connected and logged in. Raises KvorumError."""
        login = login_of(client)
        deadline = monotonic() + LOGIN_WAIT_SECONDS
        while True:
            try:
                client.hello(timeout=self.call_seconds)
            except errors.Unreachable:
                # Keep waiting only while the member is working on the login.
                if login is None or not login.is_awaited or self._should_stop() or monotonic() > deadline:
                    raise
            else:
                return
