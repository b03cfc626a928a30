"""The thread that carries a synchronous client's watches.

    any thread ──(commands, wakeup)──▶ the watch thread: channel, sockets, callbacks ──(queue)──▶ the reader's thread

Only this thread touches the watch channel and its sockets. It starts with the first watch. It runs the callbacks one
after the other, so a slow callback delays every watch of the client, and incoming events are buffered meanwhile. If a
callback raises, its watch ends, and threading.excepthook gets the exception.

Private (docs/python.md).
"""

from __future__ import annotations

import queue
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from random import Random
from time import monotonic

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import CLOSED, Delivery, State, Watch
from kvorum.core.watch_channel import Connection, WatchChannel
from kvorum.errors import KvorumError
from kvorum.keys import Curve, Keyring
from kvorum.sync.wakeup import Wakeup
from kvorum.transport import WatchTransport

__all__: list[str] = []

Hello = Callable[[float, bytes | None], tuple[pb.HelloResponse, str, bytes]]
Receiver = Callable[[Delivery], None]

HELLO_SECONDS = 1.0
"""When no known endpoint works: how long the thread waits for a response to Hello, and how long until it tries
again."""


class WatchThread:
    """All watches of one client.

    Args:
      hello: called with a timeout in seconds and the refused token, if any. Sends Hello to any node, and returns the
        response, its endpoint, and the client's token, which is renewed if it was the refused one.
      discover: watch on any member. False: only on the member that responds to Hello.
      has_user: the client can log in.
      curve: the client's keys.
      on_leaderless: see WatchChannel. It is called in this thread.
    """

    def __init__(
        self,
        hello: Hello,
        *,
        discover: bool,
        has_user: bool,
        curve: Keyring | Curve | None,
        on_leaderless: Callable[[int], None] | None = None,
    ) -> None:
        self._hello = hello
        self._discover = discover
        self._channel = WatchChannel(Random(), has_user=has_user, on_leaderless=on_leaderless)
        self._poll = select.poll()
        keys = curve if isinstance(curve, Keyring) else Keyring(curve)
        self._transport: WatchTransport[Connection] = WatchTransport(
            self._channel, lambda fd: self._poll.register(fd, select.POLLIN), self._poll.unregister, keys
        )
        self._wakeup = Wakeup()
        self._poll.register(self._wakeup.fd, select.POLLIN)
        self._commands: deque[Callable[[float], None]] = deque()
        self._receivers: dict[Watch, Receiver] = {}
        self._hello_at = 0.0
        self._closed = False
        self._thread: threading.Thread | None = None
        self._starting = threading.Lock()

    def add(self, watch: Watch, receive: Receiver, timeout: float) -> None:
        """Start a watch and wait until a node has created it. `receive` gets everything that happens after this call.

        Raises:
          Unavailable, Ambiguous: no node created the watch within `timeout` seconds.
          Refused: a node refused it, for instance with Compacted.
        """
        if threading.current_thread() is self._thread:
            raise RuntimeError("a callback cannot start a watch: it would wait forever")
        until = monotonic() + timeout
        self._start(timeout)
        outcome: queue.SimpleQueue[KvorumError | None] = queue.SimpleQueue()

        def receive_first(first: Delivery) -> None:
            if first.what is None:
                self._receivers[watch] = receive
            outcome.put(first.what if isinstance(first.what, KvorumError) else None)

        def start(now: float) -> None:
            self._receivers[watch] = receive_first
            self._channel.add(watch, now)

        self._command(start)
        try:
            refusal = outcome.get(timeout=max(0.0, until - monotonic()))
        except queue.Empty:
            self.cancel(watch)
            reasons = self._channel.endpoints.reasons()
            raise errors.Unreachable(
                f"the watch was not created within {timeout:g} s" + (f": {reasons}" if reasons else "")
            ) from None
        except BaseException:
            self.cancel(watch)
            raise
        if refusal is not None:
            raise refusal

    def cancel(self, watch: Watch) -> None:
        """End a watch. Its receiver gets nothing more, except for a call that is running now."""

        def stop(now: float) -> None:
            self._receivers.pop(watch, None)
            self._channel.cancel(watch, now)

        self._command(stop)

    def caught_up(self, watch: Watch) -> None:
        """The reader of a watch has read everything."""
        self._command(lambda now: self._channel.caught_up(watch, now))

    def request_progress(self) -> None:
        """Request a progress notification for every watch."""
        self._command(self._channel.request_progress)

    def close(self) -> None:
        """End every watch, and wait for the thread unless called from that thread."""
        with self._starting:
            if self._closed:
                return
            self._closed = True
            thread = self._thread
        self._wakeup.notify()
        if thread is None:
            self._wakeup.close()
        elif thread is not threading.current_thread():
            thread.join()

    # ---- the thread

    def _start(self, timeout: float) -> None:
        if self._channel.needs_hello:
            answer = self._hello(timeout, self._channel.refused_token)
            self._command(lambda _: self._learn(*answer))
        with self._starting:
            if self._closed:
                raise RuntimeError("this client is closed")
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="kvorum-watch", daemon=True)
                self._thread.start()

    def _command(self, command: Callable[[float], None]) -> None:
        """Have the thread run a function. Does nothing if the client is closed, because then all watches have ended."""
        if not self._closed:
            self._commands.append(command)
            self._wakeup.notify()

    def _run(self) -> None:
        end: KvorumError = CLOSED
        try:
            while not self._closed:
                self._turn()
        except BaseException as error:
            end = errors.Unreachable(f"the watch thread ended: {error!r}")
            raise
        finally:
            self._closed = True
            self._transport.close()
            self._wakeup.close()
            for watch, receive in list(self._receivers.items()):
                self._hand_over(receive, Delivery(watch, end, 0))

    def _turn(self) -> None:
        now = monotonic()
        while self._commands:
            self._commands.popleft()(now)
        if self._channel.needs_hello and self._receivers and now >= self._hello_at:
            self._send_hello()
            now = monotonic()
        self._transport.pump(now)
        deliveries = self._channel.deliveries
        while deliveries:
            delivery = deliveries.popleft()
            watch = delivery.watch
            receive = self._receivers.get(watch)
            if receive is not None:
                self._hand_over(receive, delivery)
            if watch.state is State.PAUSED and watch.read_bytes == watch.delivered_bytes:
                # A callback has consumed everything by now. An iterator may have caught up just before the watch
                # was paused.
                self._channel.caught_up(watch, monotonic())
        wait = self._transport.wait(now)
        if self._channel.needs_hello and self._receivers:
            wait = min(wait, max(0.0, self._hello_at - now))
        for fd, _ in self._poll.poll(None if wait == float("inf") else wait * 1000):
            if fd == self._wakeup.fd:
                self._wakeup.clear()
            else:
                self._transport.readable(fd)

    def _hand_over(self, receive: Receiver, delivery: Delivery) -> None:
        if isinstance(delivery.what, KvorumError):
            self._receivers.pop(delivery.watch, None)
        try:
            receive(delivery)
        except Exception:
            self._receivers.pop(delivery.watch, None)
            self._channel.cancel(delivery.watch, monotonic())
            threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), threading.current_thread())))

    def _send_hello(self) -> None:
        """Send Hello to get the current members and a new token, after all endpoints failed or the token was
        refused."""
        try:
            self._learn(*self._hello(HELLO_SECONDS, self._channel.refused_token))
        except errors.AuthFailed as error:
            self._channel.refuse(error)
        except KvorumError:
            pass  # the watches keep waiting until the next attempt
        self._hello_at = monotonic() + HELLO_SECONDS

    def _learn(self, hello: pb.HelloResponse, via: str, token: bytes) -> None:
        self._channel.learn(hello, via, others=self._discover, token=token)
