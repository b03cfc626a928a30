"""The applicant's own connections to the members, which do not know its address until they have added it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cluster.config.peer_tls import PeerTls
from cluster.ipc import sockets
from cluster.ipc.peer_protocol import APPLICATION_HEAD
from cluster.replica.auto_join.messages import Application, Response, unpack_response
from cluster.startup.join import ADDRESSES_MAX
from native.poller import Poller


class PeerCalls:
    """Implements `Calls`. It never blocks."""

    def __init__(self, tls: PeerTls) -> None:
        self._tls, self._poller, self._refusals = tls, Poller(), sockets.Refusals()
        self._sockets: dict[str, int] = {}

    def ask(self, addresses: Sequence[str], application: Application) -> None:
        wanted = addresses[:ADDRESSES_MAX]
        for address in self._sockets.keys() - set(wanted):
            self._poller.remove(self._sockets.pop(address))
        for address in wanted:
            if address not in self._sockets:
                self._sockets[address] = self._poller.add(sockets.peer_request_socket(address, self._tls))
            socket = self._sockets[address]
            self._poller.send(socket, APPLICATION_HEAD + application.pack())  # fails while it is not connected
            if reason := self._poller.refusal(socket):
                self._refusals.log_reason(f"no connection to the member at {address}: {reason}")

    def responses(self) -> Iterator[Response]:
        self._poller.wait(sum(1 << socket for socket in self._sockets.values()), 0)
        for socket in self._sockets.values():
            messages, _ = self._poller.take(socket)
            for frame, *_ in messages:
                if frame.startswith(APPLICATION_HEAD) and (response := unpack_response(frame[len(APPLICATION_HEAD) :])):
                    yield response

    def close(self) -> None:
        while self._sockets:
            self._poller.remove(self._sockets.popitem()[1])
