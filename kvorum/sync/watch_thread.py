"""The thread that carries a synchronous client's watches.

    any thread ──(commands, wakeup)──▶ the watch thread: channel, sockets ──(queue)──▶ the reader's thread

Only this thread touches the watch channel and its sockets. It starts with the first watch. It runs no code of the
application: callbacks have a thread of their own (kvorum.sync.callbacks).

The *watch channel* is the state machine of the watches, without I/O. It hands out *deliveries*: a watch's creation, a
response, or the error that ends it. Hello is the call that tells a client the members and their addresses.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from random import Random
from time import monotonic

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.callbacks import report
from kvorum._client.wakeup import Mailbox, Poller, Worker
from kvorum._connections.transport import FORKED, WatchTransport
from kvorum.core.api import Request
from kvorum.core.channel import Channel
from kvorum.core.ending import ClientClosed
from kvorum.core.watch import CLOSED, Delivery, State, Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.core.watch_doubts import is_verdict
from kvorum.errors import KvorumError
from kvorum.keys import Curve, Keyring
from kvorum.sync.callbacks import CallbackThread

Hello = Callable[[float, bytes | None], tuple[pb.HelloResponse, str, bytes]]
Receiver = Callable[[Delivery], None]

HELLO_SECONDS = 1.0
"""The timeout of the watch thread's Hello and the pause between two attempts, while no known endpoint works."""
CHECK_SECONDS = 2.0
"""The timeout of the read that checks whether the cluster's revision has gone back (kvorum.core.watch_doubts)."""


class WatchThread:
    """All watches of one client.

    Args:
      hello: called with a timeout in seconds and the refused token, if any. Sends Hello to any node, and returns the
        response, its endpoint, and the client's token, which is renewed if it was the refused one.
      discover: watch on any member. False: only on the listed ones, and the one that responds to Hello.
      has_user: the client can log in.
      curve: the client's keys.
      on_leaderless: called in the watch thread with the ID of a member that has no leader.
      call: sends a read, to find out whether the cluster's revision has gone back, as after a restore. Without it, that
        goes unnoticed.
      calls: the state machine of the client's other requests, from which the endpoints and members are read.
    """

    def __init__(
        self,
        hello: Hello,
        *,
        discover: bool,
        has_user: bool,
        curve: Keyring | Curve | None,
        on_leaderless: Callable[[int], None] | None = None,
        call: Callable[[Request[pb.RangeResponse]], pb.RangeResponse] | None = None,
        calls: Channel | None = None,
    ) -> None:
        self.callbacks = CallbackThread()
        self._call = call
        self._hello = hello
        self._discover = discover
        self._channel = WatchChannel(Random(), has_user=has_user, on_leaderless=on_leaderless, calls=calls)
        self._poller = Poller()
        keys = curve if isinstance(curve, Keyring) else Keyring()
        if isinstance(curve, Curve):
            keys.given = curve
        self._transport: WatchTransport[Connection] = WatchTransport(
            self._channel, self._poller.watch, self._poller.unwatch, keys
        )
        self._commands: deque[Callable[[float], None]] = deque()
        self._receivers: dict[Watch, Receiver] = {}
        self._hello_at = 0.0
        self._check_at = 0.0
        self._closed = False
        self._worker = Worker("kvorum-watch")
        self._pid = os.getpid()

    def check_process(self) -> None:
        """Raise RuntimeError in a forked child, which does not have the thread."""
        if self._pid != os.getpid():
            raise RuntimeError(FORKED)

    def add(self, watch: Watch, receive: Receiver, timeout: float) -> None:
        """Start a watch and wait until a node has created it. `receive` gets everything that happens after this call.
        It runs in the watch thread, so it must not block.

        Raises:
          Unavailable, Ambiguous: no node created the watch within `timeout` seconds.
          Refused: a node refused it, for instance with Compacted.
        """
        until = monotonic() + timeout
        self._start(timeout)
        outcome: Mailbox[Delivery] = Mailbox()

        def receive_first(first: Delivery) -> None:
            if first.what is None:  # a node has created the watch
                self._receivers[watch] = receive
            outcome.put(first)

        def start(now: float) -> None:
            self._receivers[watch] = receive_first
            self._channel.add(watch, now)

        try:
            self._command(start)
            first = outcome.get(0.0 if self._closed else until - monotonic())
            if first is None:
                raise errors.Unreachable(CLOSED.text) if self._closed else self._channel.not_created(timeout)
        except BaseException:
            self.cancel(watch)
            raise
        if isinstance(first.what, KvorumError):
            raise first.what

    def cancel(self, watch: Watch) -> None:
        """End a watch. Its `receive` function gets nothing more, once the watch thread has processed this command."""

        def stop(now: float) -> None:
            self._receivers.pop(watch, None)
            self._channel.cancel(watch, now)

        self._command(stop)

    def consumed(self, delivery: Delivery) -> None:
        """Record that the reader has taken a response. If its watch is paused, it resumes once all are taken."""
        watch = delivery.watch
        watch.read_bytes += delivery.size
        if watch.state is State.PAUSED and watch.read_bytes >= watch.delivered_bytes:
            self.caught_up(watch)

    def caught_up(self, watch: Watch) -> None:
        """Resume a paused watch, because its reader has read everything."""
        self._command(lambda now: self._channel.caught_up(watch, now))

    def request_progress(self) -> None:
        """Request a progress notification for every watch."""
        self._command(self._channel.request_progress)

    def close(self) -> None:
        """End every watch, and wait for the threads."""
        self._closed = True
        self._poller.notify()
        if not self._worker.finish():  # the thread, which closes the poller at its end, has never run
            self._poller.close()
        self.callbacks.close(drop=True)

    # ---- the thread

    def _start(self, timeout: float) -> None:
        if self._channel.needs_hello:
            learn = self._ask_hello(timeout)
            self._command(lambda _: learn())
        if self._closed:
            raise ClientClosed()
        self._worker.start(self._run)

    def _command(self, command: Callable[[float], None]) -> None:
        """Have the thread run a function. Does nothing if the client is closed, because then all watches have ended."""
        if not self._closed and self._pid == os.getpid():
            self._commands.append(command)
            self._poller.notify()

    def _run(self) -> None:
        """The watch thread: work until close() or an exception, and then close the sockets and end every watch."""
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
            self._poller.close()
            while self._commands:  # the watches that were about to start are told too
                self._commands.popleft()(monotonic())
            for watch, receive in list(self._receivers.items()):
                self._hand_over(receive, Delivery(watch, end, 0))
            if end is not CLOSED:
                self.callbacks.close(drop=False)

    def _turn(self) -> None:
        """Run the commands, make a due call for the channel, do the I/O, hand out the deliveries, and wait for more."""
        now = monotonic()
        while self._commands:
            self._commands.popleft()(now)
        if now >= self._ask_at():
            self._ask()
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
                # The reader has caught up just before the watch was paused.
                self._channel.caught_up(watch, monotonic())
        wait = min(self._transport.wait(now), max(0.0, self._ask_at() - now))
        for fd in self._poller.wait(wait):
            self._transport.readable(fd)

    def _hand_over(self, receive: Receiver, delivery: Delivery) -> None:
        """Pass a delivery to its receiver, which is forgotten after an error. If it raises, the watch ends."""
        if isinstance(delivery.what, KvorumError):
            self._receivers.pop(delivery.watch, None)
        try:
            receive(delivery)
        except Exception as error:
            self._receivers.pop(delivery.watch, None)
            self._channel.cancel(delivery.watch, monotonic())
            report(error)

    def _ask_at(self) -> float:
        """The time at which _ask() must next send Hello or a read for the watches. Infinite if they need neither."""
        channel = self._channel
        never = float("inf")
        # The channel has `doubts` if a member has shown a watch an older revision than it had seen.
        hello_at = self._hello_at if channel.needs_hello and self._receivers else never
        return min(hello_at, self._check_at if channel.doubts and self._call is not None else never)

    def _ask(self) -> None:
        """Make one blocking call that the watches need. If it fails, they wait for the next attempt.

        If a member has shown a watch an older revision than it had seen, the call is a linearizable read, which tells
        whether the cluster has gone back. Otherwise it is Hello, for the current members and a new token.
        """
        channel = self._channel
        if channel.doubts and self._call is not None and monotonic() >= self._check_at:
            check = channel.check()
            try:
                channel.checked(check, self._call(check.request(CHECK_SECONDS)))
            except KvorumError as error:
                if is_verdict(error):
                    channel.checked(check, error)
                else:
                    self._check_at = monotonic() + HELLO_SECONDS
            return
        try:
            self._ask_hello(HELLO_SECONDS)()
        except errors.Refused as refusal:
            channel.hello_refused(refusal, monotonic())
        except KvorumError:
            pass
        self._hello_at = monotonic() + HELLO_SECONDS

    def _ask_hello(self, timeout: float) -> Callable[[], None]:
        """Send Hello, from any thread. The watch thread must call the returned function to apply the response."""
        refused = self._channel.refused_token
        hello, via, token = self._hello(timeout, refused)
        return lambda: self._channel.learn(hello, via, others=self._discover, token=token, replaces=refused)
