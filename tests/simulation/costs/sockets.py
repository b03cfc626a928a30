"""Stands in for the peer sockets of native/poller.py, over the streams of tcp.py.

The heartbeats follow native/src/zmtp/zmtp_heartbeat.c. Sockets within a host are those of mistakes/sockets.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from errno import EAGAIN, EHOSTUNREACH
from functools import partial

from native.poller import Dealer, Router
from tests.simulation.costs.tcp import Path, Stream
from tests.simulation.mistakes import sockets as local
from tests.simulation.mistakes.host import Host
from tests.simulation.world import MILLISECOND, SECOND

CHECK_MS = 250
FRAMING_BYTES = 9
PING = "ping"
PONG = "pong"


class Network:
    """The paths between the hosts, and their connections. `on_message` sees each message that begins to be sent."""

    def __init__(self, buffer_bytes: int, on_message: Callable[[Host, Host, list[bytes]], None]) -> None:
        self.buffer_bytes = buffer_bytes
        self.on_message = on_message
        self.paths: dict[tuple[Host, Host], Path] = defaultdict(Path)
        self.dialled: list[End] = []
        """The dialling ends of the open connections."""
        self.opened = 0

    def reset(self, caller: Host, called: Host) -> None:
        """Reset the connections that `caller` has dialled."""
        for end in list(self.dialled):
            if end.host is caller and end.other.host is called:
                end.close()


class End:
    """One end of a connection. `on_frames` gets its messages, and `on_close` its end."""

    other: End
    stream: Stream

    def __init__(
        self,
        network: Network,
        host: Host,
        on_frames: Callable[[list[bytes]], None],
        on_close: Callable[[], None],
        ttl_ms: int,
        *,
        pings: bool,
    ) -> None:
        self._network = network
        self.host = host
        self._on_frames = on_frames
        self._on_close = on_close
        self._ttl_ms = ttl_ms
        self._pings = pings
        self._silent_ms = 0
        self._has_received = True
        self._has_sent = False
        self._is_unanswered = False
        self._is_closed = False

    def open(self, other: End) -> None:
        network = self._network
        self.other = other
        path = network.paths[self.host, other.host]
        back = network.paths[other.host, self.host]
        self.stream = Stream(self.host.world, path, back, network.buffer_bytes, self._on_begin, other._on_arrival)
        self.host.world.after(CHECK_MS * MILLISECOND, self._check)

    @property
    def silence_ms(self) -> int:
        return 0 if self._has_received else self._silent_ms

    def send(self, frames: list[bytes]) -> None:
        self._has_sent = True
        self.stream.write(sum(len(frame) + 2 for frame in frames), frames)

    def _command(self, command: str) -> None:
        if not self.stream.queued_bytes and not self.host.is_paused:
            self._has_sent = True
            self.stream.write(FRAMING_BYTES, command)

    def _on_begin(self, content: object) -> None:
        if isinstance(content, list):
            self._network.on_message(self.host, self.other.host, content)

    def _on_arrival(self, contents: list[object]) -> None:
        self._has_received = True
        for content in contents:
            if content == PING:
                self._command(PONG)
            elif content != PONG:
                self._on_frames(content)

    def _check(self) -> None:
        if self._is_closed:
            return
        self.host.world.after(CHECK_MS * MILLISECOND, self._check)
        if self.host.is_paused:
            return
        needs_ping = self._pings and not (self._has_received and self._has_sent)
        if self._has_received:
            if self._is_unanswered and not self._has_sent:
                self._command(PONG)
            self._is_unanswered = not self._has_sent
            self._silent_ms = 0
        else:
            self._is_unanswered &= not self._has_sent
            self._silent_ms += CHECK_MS
        self._has_received = False
        self._has_sent = False
        if needs_ping:
            self._command(PING)
        if self._ttl_ms and self._silent_ms >= self._ttl_ms:
            self.close()

    def close(self) -> None:
        """End the connection, and discard what is in flight. The other end learns of it if the path lets it."""
        if self._is_closed:
            return
        self._is_closed = True
        self.stream.is_closed = True
        self.other.stream.is_closed = True
        if self._pings:
            self._network.dialled.remove(self)
        self._on_close()
        path = self._network.paths[self.host, self.other.host]
        if not path.is_silent:
            self.host.world.after(path.delay, self.other.close)


class Port(local.Listener):
    """A peer port. Its `callers` are the ends of its connections."""

    def send(self, frames: list[bytes], to: bytes) -> int:
        if to not in self.callers:
            return EHOSTUNREACH
        self.callers[to].send(frames)
        return 0

    def accept(self, network: Network, ttl_ms: int) -> End:
        identity = next(self.identities)
        on_frames = partial(self._receive, identity)
        end = End(network, self.host, on_frames, partial(self.callers.pop, identity), ttl_ms, pings=False)
        self.callers[identity] = end
        return end

    def _receive(self, identity: bytes, frames: list[bytes]) -> None:
        self.host.world.saw(0, frames[0])
        self.inbox.append([identity, *frames])
        self.notify()

    def close(self) -> None:
        self.is_closed = True
        for end in list(self.callers.values()):
            end.close()


class Dialler(local.Source):
    """A DEALER to a peer port."""

    def __init__(self, network: Network, dealer: Dealer) -> None:
        super().__init__()
        self._network = network
        self._dealer = dealer
        self._target = self.host.network[dealer.host]
        self.end: End | None = None
        self.was_disconnected = False
        self.closed_ports = 0
        self._dial(0)

    def _dial(self, pause_ms: int) -> None:
        """TCP's handshake takes one round trip."""
        paths = self._network.paths
        round_trip = paths[self.host, self._target].delay + paths[self._target, self.host].delay
        self.host.world.after(pause_ms * MILLISECOND + round_trip, partial(self._connect, pause_ms, round_trip))

    def _connect(self, pause_ms: int, round_trip: int) -> None:
        if self.is_closed:
            return
        paths = self._network.paths
        path = paths[self.host, self._target]
        port = self._target.ports.get(self._dealer.port)
        if path.is_silent or paths[self._target, self.host].is_silent or self.host.is_paused:
            self.host.world.after(SECOND, partial(self._connect, pause_ms, round_trip))
        elif path.refuses or port is None or port.is_closed:
            self.closed_ports += 1
            if self._dealer.notify_closed_port:
                self.notify()
            first_ms, longest_ms = self._dealer.retry_ms
            self._dial(min(max(2 * pause_ms, first_ms), longest_ms))
        else:
            self.host.world.after(round_trip, partial(self._greet, port, pause_ms))

    def _greet(self, port: Port, pause_ms: int) -> None:
        """ZeroMQ's handshake needs both processes."""
        if self.is_closed:
            return
        if self._target.is_paused or port.is_closed or self._network.paths[self.host, self._target].refuses:
            self._dial(max(pause_ms, 50))
            return
        network = self._network
        accepted = port.accept(network, self._dealer.ttl_ms)
        self.end = End(network, self.host, self._receive, self._on_close, self._dealer.silence_ms_max, pings=True)
        self.end.open(accepted)
        accepted.open(self.end)
        network.dialled.append(self.end)
        network.opened += 1
        self.host.world.tell(lambda: f"{self.host.name} has connected to {self._target.name}")
        if self._dealer.notify_open:
            self.notify()

    def _receive(self, frames: list[bytes]) -> None:
        if not self._dealer.discard_input:
            self.inbox.append(frames)
            self.notify()

    def _on_close(self) -> None:
        self.host.world.tell(lambda: f"{self.host.name} has lost a connection to {self._target.name}")
        self.end = None
        self.was_disconnected = True
        if self._dealer.notify_disconnect:
            self.notify()
        self._dial(self._dealer.retry_ms[0])

    def send(self, frames: list[bytes], to: bytes) -> int:
        if self.end is None or self.end.stream.queued_messages() >= self._dealer.queue_max:
            return EAGAIN
        self.end.send(frames)
        return 0

    def close(self) -> None:
        super().close()
        if self.end is not None:
            self.end.close()


class Poller(local.Poller):
    def __init__(self, network: Network) -> None:
        super().__init__()
        self._network = network

    def add(self, source: Router | Dealer | local.Source) -> int:
        if isinstance(source, Dealer) and source.port:
            return super().add(Dialler(self._network, source))
        if isinstance(source, Router) and source.round_trip_ms:
            return super().add(Port(source))
        return super().add(source)

    def _end(self, source: int, name: bytes) -> End | None:
        socket = self._sources[source]
        return socket.end if isinstance(socket, Dialler) else socket.callers.get(name)

    def silence_ms(self, source: int, name: bytes = b"") -> int | None:
        end = self._end(source, name)
        return None if end is None else end.silence_ms

    def queued_bytes(self, source: int, name: bytes) -> int:
        end = self._end(source, name)
        return end.stream.queued_bytes if isinstance(end, End) else 0

    def address(self, source: int, name: bytes) -> str | None:
        end = self._end(source, name)
        return end.other.host.addresses[0] if isinstance(end, End) else super().address(source, name)
