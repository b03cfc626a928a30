"""Stands in for native/poller.py. Connections keep their order, and a partition or the end of a process closes them."""

from __future__ import annotations

from errno import EAGAIN, EHOSTUNREACH
from functools import partial
from itertools import count

from greenlet import getcurrent

from native.poller import Dealer, Router
from tests.simulation.mistakes.kernel import Thread, current
from tests.simulation.world import MILLISECOND


class Source:
    """Something that a thread can wait for."""

    def __init__(self) -> None:
        self.process = current()
        self.host = self.process.host
        self.inbox: list[list[bytes]] = []
        self.is_readable = False
        self.is_closed = False
        self.waiter: Thread | None = None
        self.process.resources.callback(self.close)

    def notify(self) -> None:
        self.is_readable = True
        if self.waiter is not None:
            self.waiter.wake()
            self.waiter = None

    def deliver(self, sender: Source, frames: list[bytes]) -> None:
        if sender.host is not self.host:
            self.host.world.saw(0, frames[-1])
            self.host.on_frame(sender.host, self.process)
        self.inbox.append(frames)
        self.notify()

    def close(self) -> None:
        self.is_closed = True


class Listener(Source):
    """`fds` of the router are URLs. It listens on all addresses of its host."""

    def __init__(self, router: Router) -> None:
        super().__init__()
        self.callers: dict[bytes, Caller] = {}
        self.identities = (b"%d" % number for number in count())
        for url in router.fds:
            self.host.ports[url.removeprefix("ipc://").rpartition(":")[2]] = self

    def send(self, frames: list[bytes], to: bytes) -> int:
        if to not in self.callers:
            return EHOSTUNREACH
        if not self.callers[to].dealer.discard_input:
            self.callers[to].deliver(self, frames)
        return 0

    def close(self) -> None:
        super().close()
        for caller in list(self.callers.values()):
            caller.disconnect()


class Caller(Source):
    def __init__(self, dealer: Dealer) -> None:
        super().__init__()
        self.dealer = dealer
        self.listener: Listener | None = None
        self.was_disconnected = False
        self.closed_ports = 0
        self._identity = b""
        self._queue: list[list[bytes]] = []
        self._dial(1)

    def _dial(self, pause_ms: int) -> None:
        self.host.world.after(pause_ms * MILLISECOND, partial(self._connect, pause_ms))

    def _connect(self, pause_ms: int) -> None:
        if self.is_closed:
            return
        dealer = self.dealer
        target = self.host.network.get(dealer.host) if dealer.port else self.host
        if target is not None and self.host.reaches(target):
            listener = target.ports.get(dealer.port or dealer.host)
            if listener is not None and not listener.is_closed:
                self.listener = listener
                self._identity = next(listener.identities)
                listener.callers[self._identity] = self
                while self._queue:
                    self.send(self._queue.pop(0), b"")
                if dealer.notify_open:
                    self.notify()
                return
            self.closed_ports += 1
            if dealer.notify_closed_port:
                self.notify()
        self._dial(min(max(2 * pause_ms, dealer.retry_ms[0]), dealer.retry_ms[1]))

    def send(self, frames: list[bytes], to: bytes) -> int:
        if self.listener is not None:
            self.listener.deliver(self, [self._identity, *frames])
        elif self.dealer.queue_offline:
            self._queue.append(frames)
        else:
            return EAGAIN
        return 0

    def disconnect(self) -> None:
        if self.listener is None:
            return
        del self.listener.callers[self._identity]
        self.listener = None
        self.was_disconnected = True
        if self.dealer.notify_disconnect:
            self.notify()
        self._dial(self.dealer.retry_ms[0])

    def close(self) -> None:
        super().close()
        self.disconnect()


class Poller:
    def __init__(self) -> None:
        self._sources: dict[int, Source] = {}

    def __del__(self) -> None:
        for source in self._sources.values():
            source.close()

    def add(self, source: Router | Dealer | Source) -> int:
        number = next(number for number in count() if number not in self._sources)
        if not isinstance(source, Source):
            source = Listener(source) if isinstance(source, Router) else Caller(source)
        self._sources[number] = source
        return number

    def remove(self, source: int) -> None:
        self._sources.pop(source).close()

    def wait(self, which: int, milliseconds: int) -> int:
        """Every call takes some time, so that a busy process does not stop the clock."""
        thread = getcurrent()
        polled = [(number, source) for number, source in self._sources.items() if which >> number & 1]
        for _, source in polled:
            source.waiter = thread
            if source.is_readable:
                milliseconds = 0
        thread.wait(milliseconds * MILLISECOND + 100)
        readable = 0
        for number, source in polled:
            source.waiter = None
            readable |= source.is_readable << number
        return readable

    def take(self, source: int) -> tuple[list[list[bytes]], bool]:
        socket = self._sources[source]
        taken, socket.inbox = socket.inbox, []
        socket.is_readable = False
        return taken, False

    def send(self, source: int, head: bytes, body: bytes = b"", to: bytes = b"", blocking: bool = False) -> int:
        return self._sources[source].send([head, body] if body else [head], to)

    def disconnected(self, source: int) -> bool:
        caller = self._sources[source]
        found, caller.was_disconnected = caller.was_disconnected, False
        return found

    def closed_ports(self, source: int) -> int:
        caller = self._sources[source]
        found, caller.closed_ports = caller.closed_ports, 0
        return found

    def connections(self, source: int) -> int:
        return len(self._sources[source].callers)

    def address(self, source: int, name: bytes) -> str | None:
        caller = self._sources[source].callers.get(name)
        return None if caller is None else caller.host.addresses[0]

    def silence_ms(self, source: int, name: bytes = b"") -> int | None:
        socket = self._sources[source]
        is_open = socket.listener is not None if isinstance(socket, Caller) else name in socket.callers
        return 0 if is_open else None

    def _nothing(self, *arguments: object) -> int:
        return 0

    refusal = queued_bytes = serve_version = pause = _nothing
