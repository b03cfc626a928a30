"""The transport of the channel for calls. It executes the actions of each connection's route (kvorum.core.route)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kvorum._connections.lookup import look_up_any, outcome
from kvorum._connections.resolver import Lookup, Resolver
from kvorum._connections.transport import AnySocket, Transport
from kvorum.core import route_steps as steps
from kvorum.core.channel import Channel
from kvorum.core.client_urls import ClientUrl
from kvorum.core.connection import Connection, Phase
from kvorum.core.hello import Identity
from kvorum.core.sender import BATCH_RECORDS_MAX
from kvorum.keys import Keyring
from kvorum.wire import HEADER

type _Lookups = dict[Connection, Lookup[tuple[str, Identity]]]


class CallTransport(Transport[Connection]):
    """The sockets and lookups of a Channel. Only the current connection can be dialing."""

    _channel: Channel

    def __init__(
        self,
        channel: Channel,
        watch: Callable[[int], None],
        unwatch: Callable[[int], None],
        keys: Keyring | None = None,
    ) -> None:
        super().__init__(channel, watch, unwatch, keys)
        self._lookups: _Lookups = {}
        self._probes: _Lookups = {}
        self._deferred: dict[Connection, steps.Action] = {}  # to be executed when the abandoned socket has been read

    def pump(self, now: float) -> None:
        if self._lookups:
            for connection, result in self._finished(self._lookups):
                self._step(connection, steps.LookedUp(result), now)
        super().pump(now)
        # Silence is judged last: a handshake that is done is in time, even after a long sleep.
        current = self._channel.current
        if current is not None and (self._probes or now >= current.route.silent_at):
            if now >= current.route.silent_at:
                self._step(current, steps.TimedOut(), now)
            for connection, result in self._finished(self._probes):
                self._step(connection, steps.Probed(result), now)
            super().pump(now)

    def wait(self, now: float) -> float:
        wait = super().wait(now)
        current = self._channel.current
        return wait if current is None else min(wait, max(0.0, current.route.silent_at - now))

    def send_cancellations(self, now: float) -> bool:
        """Send the records that cancel calls or streams, on all connections. Returns whether any were sent.

        Records that ZeroMQ does not accept wait for a later pump().
        """
        sent = False
        for connection in self._channel.cancelling(now):
            open_socket = self._sockets[connection]
            records = connection.cancellations
            open_socket.unread = True  # sending may consume the event of an arrived message
            while records and open_socket.send(b"".join(records[:BATCH_RECORDS_MAX])):
                del records[:BATCH_RECORDS_MAX]
                sent = True
        return sent

    def close(self) -> None:
        """Send SessionClose without waiting for its response, and close the sockets and the lookups.

        ZeroMQ's I/O thread writes the request before it learns of the close. If it is lost, the session expires.
        """
        for connection, open_socket in self._sockets.items():
            if connection.farewell:
                farewell = connection.farewell
                connection.farewell = b""
                open_socket.send(farewell)
        super().close()
        for connection in (*self._lookups, *self._probes):
            self._forget(connection)

    # ---- events

    def _tick(self, now: float) -> None:
        for connection, open_socket in self._sockets.items():
            connection.is_receiving = open_socket.is_receiving
        super()._tick(now)

    def _open(self, connection: Connection, now: float) -> None:
        self._step(connection, steps.Begun(), now)

    def _opened(self, connection: Connection, now: float) -> None:
        self._step(connection, steps.Opened(), now)

    def _not_opened(self, connection: Connection, now: float, reason: str) -> None:
        self._step(connection, steps.NotOpened(reason), now)

    def _connected(self, connection: Connection, now: float) -> None:
        super()._connected(connection, now)
        self._step(connection, steps.Connected(), now)

    def _ended(self, connection: Connection, now: float, reason: str, *, foreign: bool) -> None:
        if action := self._deferred.pop(connection, None):
            self._execute(connection, action, now)
        else:
            self._step(connection, steps.Ended(reason, foreign), now)

    def _received(self, connection: Connection, socket: AnySocket, batch: bytes, now: float) -> None:
        """Pass a batch to the channel. Until Hello has succeeded, the route must accept it first."""
        if connection.phase is not Phase.HELLO_SENT or len(batch) < HEADER.size:
            self._channel.received(connection, batch, now)
        elif connection not in self._deferred:
            self._answered(connection, socket, batch, now)

    def _answered(self, connection: Connection, socket: AnySocket, batch: bytes, now: float) -> None:
        route = connection.route
        _, _, _, status, _ = HEADER.unpack_from(batch)
        has_given_keys = self._keys.given is not None
        answer = steps.Answered(status, batch[HEADER.size :], has_given_keys, self._keys.requires_key(route.address))
        action = route.step(answer, now)
        if isinstance(action, steps.ReadKey):
            action = route.step(steps.KeyRead(self._keys.node_key(action.path)), now)
        assert action is not None
        if not isinstance(action, steps.Accept):
            self._deferred[connection] = action
            socket.abandon("the route goes on")
            return
        if not (status or has_given_keys or isinstance(route.address, ClientUrl)):
            self._keys.found = socket.curve  # for the client's other connections
        self._end(self._probes, connection)
        self._channel.received(connection, batch, now)

    def _step(self, connection: Connection, event: steps.Event, now: float) -> None:
        if connection.phase is not Phase.CLOSED and (action := connection.route.step(event, now)):
            self._execute(connection, action, now)

    # ---- actions

    def _execute(self, connection: Connection, action: steps.Action, now: float) -> None:
        match action:
            case steps.Open(address, node_key):
                self._release(connection)
                self._end(self._lookups, connection)
                connection.is_key_refused = False
                self._dial(connection, address, node_key or self._keys.reread(), now)
            case steps.LookUp():
                self._release(connection)
                self._channel.dialing(connection, connection.endpoint, now)
                self._start(self._lookups, connection, self._resolver)
            case steps.Probe():
                self._start(self._probes, connection, Resolver(spread=False))
            case steps.Reject(error):
                self._channel.rejected(connection, now, error)
            case steps.Fail(reason):
                self._channel.lost(connection, now, reason)
            case _:
                raise AssertionError(action)  # _answered() executes the others

    def _start(self, lookups: _Lookups, connection: Connection, resolver: Resolver) -> None:
        lookup = lookups[connection] = Lookup(partial(look_up_any, resolver), connection.endpoint)
        self._watch(lookup.done.fileno())

    def _finished(self, lookups: _Lookups) -> list[tuple[Connection, steps.Named | steps.NotNamed]]:
        """End those of the lookups that have a result, and return the results."""
        results = [(connection, outcome(lookup.result)) for connection, lookup in lookups.items() if lookup.result]
        for connection, _ in results:
            self._end(lookups, connection)
        return results

    def _end(self, lookups: _Lookups, connection: Connection) -> None:
        if lookup := lookups.pop(connection, None):
            self._unwatch(lookup.done.fileno())
            lookup.done.close()

    def _forget(self, connection: Connection) -> None:
        self._end(self._lookups, connection)
        self._end(self._probes, connection)
