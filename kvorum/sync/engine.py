"""Drives a channel for the threads of a synchronous client. No thread runs in the background for calls.

A *channel* is the state machine that carries a client's calls to the cluster (kvorum.core.channel).

    one thread        the caller sends its call, polls the sockets and reads the response itself
    several threads   one of them does the I/O for all; the others put their calls into the inbox and wait. Calls that
                      accumulate there are sent as one batch.
    no call           kvorum.sync.idle_engines does the I/O, for the connection state and the list of members

The *I/O lock* determines which thread does the I/O: only its holder touches the channel and the sockets. The inbox is a
deque, whose append is atomic, so adding a call needs no lock.

Two rules prevent a lost wake-up:
- A waiting thread puts its call, with a Bell that wakes it, into `_calls` before it tries for the I/O lock a last time.
  The holder looks there after it has released the lock. So either the thread gets the lock, or the holder wakes it.
- The holder sets `_sleeping` before it looks into the inbox a last time. A caller looks at `_sleeping` after it has
  added its call. So either the holder sees the call, or the caller sees that the holder sleeps and wakes it.

A signal handler, a finalizer or an exception such as KeyboardInterrupt can interrupt a thread anywhere:
- The I/O lock is a dict entry that names its holder, so one atomic step takes it and records who must release it.
- A call from a handler that has interrupted the holder goes to a *spare* engine, with its own connection.
- The channel ends calls at their deadlines. In case its holder is held up, a waiting thread also checks its own.
- `_sound` is false while the holder changes the channel or the sockets. If the next holder finds it so, it starts
  afresh with the calls in `_calls` and `_submitted` (kvorum.core.recovery).

Nothing is opened before the first call, so an unused engine works in a forked child, and after the monkey patch of
gevent or eventlet. That patch replaces `threading.get_ident`, which is therefore looked up at each use.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections import deque
from collections.abc import Callable
from time import monotonic

from kvorum import errors
from kvorum._client.wakeup import Bell, Poller
from kvorum._connections.call_transport import CallTransport
from kvorum._connections.transport import FORKED
from kvorum.core.call import Call
from kvorum.core.channel import Channel
from kvorum.core.login import NEVER
from kvorum.core.range_stream import Stream
from kvorum.keys import Keyring
from kvorum.sync import idle_engines

LOOK_SECONDS = 0.2
"""How often a waiting thread tries for the I/O lock. The thread woken to take it may be in a signal handler."""
OVERDUE_SECONDS = 1.0
"""How long after a call's deadline its own thread ends it, if the holder of the I/O lock has not. Also how long close()
waits for the I/O lock."""

Claim = tuple[int, Call]
"""A thread's ID, and the call for which that thread wants the I/O lock."""
_NO_CALL = Call(0, b"", 0.0)
"""The dummy call in the Claim of _pump_if_idle(), which takes the I/O lock although it waits for no call."""


class Engine:
    """Does the I/O of a synchronous client's calls, in the threads that wait for them.

    `channel` is the state machine for the calls (kvorum.core.channel). `new_channel` creates one for a spare engine.
    """

    def __init__(self, channel: Channel, new_channel: Callable[[], Channel], keys: Keyring) -> None:
        self.channel = channel
        self._new_channel = new_channel
        self._keys = keys
        self._io: tuple[Poller, CallTransport] | None = None
        self._sound = False
        self._lock: dict[int, Claim] = {}
        self._inbox: deque[Call] = deque()
        self._closed_streams: deque[Stream] = deque()
        self._calls: dict[Call, None] = {}  # the calls that a thread waits for, in FIFO order
        self._submitted: dict[Call, None] = {}  # the calls of submit(), until they are delivered
        self._sleeping = False
        self._in_callback = False
        self._spare: Engine | None = None
        self._idle_pump: idle_engines.Pump | None = None
        self._is_monitored = False
        self._closed = False
        self._ended = False
        self._created_in = os.getpid()
        self._pid = 0  # the process that has used the engine; 0 before the first use

    @property
    def load(self) -> int:
        """The number of unfinished calls."""
        return len(self._inbox) + self.channel.load

    @property
    def forked(self) -> bool:
        """Whether the engine was used in another process, of which this one is a forked child."""
        return self._pid not in (0, os.getpid())

    def adopt(self) -> None:
        """Bind the engine to this process. Raises RuntimeError if it was used in another."""
        if self.forked:
            raise RuntimeError(FORKED)
        self._pid = os.getpid()

    def available(self) -> Engine:
        """The engine for a new call: this one, or a spare if a signal handler has interrupted this thread's I/O."""
        if self._pid != os.getpid():
            self.adopt()
        if not self._lock or not self._holds_lock():
            return self
        if self._in_callback:
            raise RuntimeError("a callback must not wait for a call: it would wait forever")
        if self._spare is None:
            spare = Engine(self._new_channel(), self._new_channel, self._keys)
            spare.channel.share_cluster(self.channel)
            self._spare = spare
        return self._spare.available()

    def run(self, call: Call) -> None:
        """Send a call and wait until it is finished."""
        engine = self.available()
        engine._wait(call, engine._inbox)

    def submit(self, call: Call) -> None:
        """Queue a call."""
        # Only the first call of a batch checks for a fork.
        if not self._pid or (not self._inbox and self._pid != os.getpid()):
            self.adopt()
        try:
            self._submitted[call] = None
            self._inbox.append(call)
        except BaseException:
            self._cancel(call)
            raise
        if self._sleeping:
            self._wake()

    def wait(self, call: Call) -> None:
        """Wait until a call of submit() is finished. The caller may have shortened its deadline."""
        if self.available() is not self:
            raise RuntimeError("a signal handler must not wait for a submitted call: it would wait forever")
        self._wait(call, None)

    def drive(self, timeout: float) -> int:
        """Send what is queued, and wait up to `timeout` seconds for a call to finish. Returns how many have finished.

        It is 0 if another thread has done the I/O for all that time.
        """
        if self._pid != os.getpid():
            self.adopt()
        if self._lock and self._holds_lock():  # called from a callback or a signal handler, within this thread's I/O
            return 0
        ticket = Call(0, b"", monotonic() + timeout)  # a dummy call, through which this thread can be woken
        claim = (threading.get_ident(), ticket)
        done = 0
        try:
            # Take the I/O lock if it is free, or else wait for it.
            if self._lock.setdefault(0, claim) is claim or self._queue_for_lock(claim, ticket.deadline):
                done = self._turn()
                while not (done or self._closed) and (left := ticket.deadline - monotonic()) > 0:
                    done = self._turn(self._sleep(left))
            self._leave(claim)
        except BaseException:
            self._leave(claim)
            raise
        return done

    def monitor(self) -> None:
        """Connect, and keep the connection state up to date from now on, also with green threads."""
        self.adopt()
        if self._is_monitored or self._closed:
            return
        self._is_monitored = True
        if self._io is None:
            self.drive(0.0)
        self._pump_if_idle()
        self._idle_pump = weakref.WeakMethod(self._pump_if_idle)
        idle_engines.add(self._idle_pump, is_awaited=True)

    def close_stream(self, stream: Stream) -> None:
        if not (self._closed or self.forked):
            self._closed_streams.append(stream)
            self.drive(0.0)  # closes the stream, unless another thread has the I/O lock and closes it

    def close(self) -> None:
        """End all calls and close the sockets. If the I/O lock is not released in time, its holder does that later."""
        self._closed = True
        if self._spare is not None:
            self._spare.close()
        if self._pid == os.getpid():
            self._wake()
            self.drive(OVERDUE_SECONDS)
        if self._idle_pump is not None:
            idle_engines.discard(self._idle_pump)

    def _pump_if_idle(self) -> bool:
        """Do one round of I/O if no call is in flight. Returns whether the channel is in the middle of connecting.

        The inbox is left alone, so no callback can run in this thread.
        """
        claim = (threading.get_ident(), _NO_CALL)
        if self._lock.setdefault(0, claim) is not claim:  # another thread has the I/O lock
            return False
        try:
            if self._sound and self._io is not None and not (self._closed or self.channel.load):
                poller, transport = self._io
                self._sound = False
                for fd in poller.wait(0.0):
                    transport.readable(fd)
                transport.pump(monotonic())
                self._sound = True
            return self.channel.current is not None and self.channel.health.is_awaited
        finally:
            self._leave(claim)

    # ---- the I/O lock and waiting threads

    def _holds_lock(self) -> bool:
        claim = self._lock.get(0)
        return claim is not None and claim[0] == threading.get_ident()

    def _wait(self, call: Call, inbox: deque[Call] | None) -> None:
        """Add `call` to the inbox, if that is given, and wait until it is finished.

        This thread does the I/O whenever it gets the I/O lock. An exception such as KeyboardInterrupt cancels the call.
        """
        claim = (threading.get_ident(), call)
        try:
            self._calls[call] = None
            if inbox is not None:
                inbox.append(call)
            overdue = call.deadline + OVERDUE_SECONDS
            # Take the I/O lock if it is free, or else wait for it. Meanwhile its holder may finish the call.
            if self._lock.setdefault(0, claim) is claim or self._queue_for_lock(claim, overdue):
                self._turn()
                if inbox is None and not call.finished:  # from wait(), whose caller may have shortened the deadline
                    self.channel.note_deadline(call)
                while not call.finished:
                    self._turn(self._sleep(float("inf")))
            elif not call.finished:
                self._cancel(call, errors.DeadlineExceeded())
            self._leave(claim)  # not in a `finally`, which an exception could cut short
        except BaseException:
            try:
                self._cancel(call)
                # Tell the node of the cancellation now, if this thread has the I/O lock and the channel is undamaged.
                if self._lock.get(0) is claim and self._sound and self._io is not None and not self.forked:
                    self._sound = False
                    self._io[1].send_cancellations(monotonic())
                    self._sound = True
                elif self._sleeping:
                    self._wake()  # the thread that does the I/O sends the cancellation
            finally:
                self._leave(claim)
            raise

    def _cancel(self, call: Call, error: errors.KvorumError | None = None) -> None:
        if not call.finished:
            self.channel.cancel(call, error)
            self._submitted.pop(call, None)

    def _queue_for_lock(self, claim: Claim, until: float) -> bool:
        """Wait for the I/O lock, and return True. Returns False if the call is finished first, or at time `until`.

        While `_pump_if_idle` has the lock, the wait lasts OVERDUE_SECONDS longer.
        """
        call = claim[1]
        bell = call.waiter = Bell()
        self._calls[call] = None
        while not call.finished:
            holder = self._lock.setdefault(0, claim)
            if holder is claim:
                return True
            if self._sleeping:
                self._wake()
            left = until - monotonic()
            if holder[1] is _NO_CALL:  # _pump_if_idle() has the lock, and will not send this thread's calls
                left += OVERDUE_SECONDS
            if left <= 0:
                break
            bell.wait(min(left, LOOK_SECONDS))
        return False

    def _leave(self, claim: Claim) -> None:
        """Release the I/O lock if `claim` holds it, and wake a thread to take over. Repeating this is harmless."""
        self._calls.pop(claim[1], None)
        if self._lock.get(0) is claim:
            self._sleeping = False
            self._in_callback = False
            del self._lock[0]
            if self._closed and not self._ended:  # close() could not get the lock
                self._ended = True
                self.drive(0.0)
        if self._calls and not self._lock:
            for call in list(self._calls):
                if call.waiter is not None and not call.finished:
                    call.waiter.ring()
                    return

    def _wake(self) -> None:
        self._sleeping = False
        io = self._io
        if io is not None:
            io[0].notify()

    # ---- with the I/O lock

    def _turn(self, readable: list[int] | None = None) -> int:
        """Do one round of I/O without waiting, and return the number of calls that it has finished.

        It passes the inbox to the channel, sends and receives, and then wakes the threads and runs the callbacks of the
        finished calls. After close(), it ends all calls and closes the sockets instead of sending.
        """
        if not self._sound:
            self._start_afresh()
        self._sound = False
        assert self._io is not None
        poller, transport = self._io
        channel = self.channel
        inbox = self._inbox
        now = monotonic()
        while inbox:
            channel.submit(inbox[0], now)
            inbox.popleft()  # only now, so that an exception cannot lose the call
        while self._closed_streams:
            channel.close_stream(self._closed_streams.popleft())
        if self._closed:
            channel.end(now, "the client was closed")
            transport.close()
            poller.close()
            self._ended = True
        else:
            for fd in readable or ():
                transport.readable(fd)
            transport.pump(now)
            # Once the channel has scheduled a beat or a refresh of the members, it needs I/O between calls too.
            if self._idle_pump is None and min(channel.health.beat_at, channel.discovery.refresh_at) != NEVER:
                self._idle_pump = weakref.WeakMethod(self._pump_if_idle)
                idle_engines.add(self._idle_pump)
        finished = channel.finished
        submitted = self._submitted
        done = 0
        while finished:
            call = finished.popleft()
            done += 1
            if call.waiter is not None:
                call.waiter.ring()
            # The values of `_submitted` are None, so this tests whether the call was still there:
            # its callback runs once.
            if submitted and submitted.pop(call, False) is None and call.callback is not None:
                self._sound = True  # an exception of the callback damages nothing
                self._in_callback = True
                call.callback(call)
                self._sound = False
                self._in_callback = False
        self._sound = True
        return done

    def _start_afresh(self) -> None:
        """Open a new poller and transport, and restart the channel with the calls that it had.

        This happens before the first call, and after an exception has interrupted _turn().
        """
        old = self._io
        poller = Poller()
        self._io = poller, CallTransport(self.channel, poller.watch, poller.unwatch, self._keys)
        if old is None and self._created_in != self._pid:  # created before a fork, and first used in the child
            self.channel.reseed(os.urandom(16))
        if old is not None:
            old[1].close()
            old[0].close()
        # An exception in _turn() can leave a call both in the channel and in the inbox. It must not be sent twice.
        if self._inbox and self._inbox[0].submitted_at:
            self._inbox.popleft()
        calls = [call for call in {**self._submitted, **self._calls} if call.submitted_at or call.finished]
        self.channel.restart(calls, monotonic())  # the others are in the inbox, or on their way there

    def _sleep(self, longest: float) -> list[int]:
        """Wait until a file descriptor is readable, the channel's tick() is due, or `longest` seconds have passed."""
        assert self._io is not None
        poller, transport = self._io
        if self._pid != os.getpid():  # a handler or a callback has forked
            raise RuntimeError(FORKED)
        self._sleeping = True
        if self._inbox or self._closed:
            readable = []
        else:
            readable = poller.wait(min(transport.wait(monotonic()), longest))
        self._sleeping = False
        return readable
