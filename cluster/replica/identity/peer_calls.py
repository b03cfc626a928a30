"""An empty member's own connections to running members, which may know neither its ID nor its address."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cluster.config.peer_network import PeerNetwork
from cluster.config.peer_tls import PeerTls
from cluster.ipc import sockets
from cluster.ipc.join import ADDRESSES_MAX, parse_response
from cluster.ipc.peer_protocol import APPLICATION_HEAD, JOIN_REQUEST
from cluster.ipc.sighting import Sighting
from cluster.replica.identity.auto_join.messages import Application, Response, unpack_response
from native.poller import Poller


class PeerCalls:
    """Sends requests to the peer ports of other nodes, and collects the responses, without blocking. `ask` and
    `responses` carry the applications of --auto-join (auto_join/applicant.py). `inquire` and `sightings` ask for a
    running cluster's membership (lookout.py)."""

    def __init__(self, tls: PeerTls, network: PeerNetwork) -> None:
        self._network = network
        self._tls = tls
        self._poller = Poller()
        self._refusals = sockets.Refusals()
        self._sockets: dict[str, int] = {}

    def ask(self, addresses: Sequence[str], application: Application) -> None:
        self._send(addresses, APPLICATION_HEAD + application.pack())

    def responses(self) -> Iterator[Response]:
        for frame, *_ in self._receive():
            if frame.startswith(APPLICATION_HEAD) and (response := unpack_response(frame[len(APPLICATION_HEAD) :])):
                yield response

    def inquire(self, addresses: Sequence[str]) -> None:
        self._send(addresses, JOIN_REQUEST)

    def sightings(self) -> Iterator[Sighting]:
        for frames in self._receive():
            if response := parse_response(frames):
                yield response.sighting

    def _send(self, addresses: Sequence[str], request: bytes) -> None:
        """Send `request` to the first ADDRESSES_MAX of `addresses`, and close the connections to all others. A
        connection that is not open yet loses the request, so the caller must repeat it."""
        wanted = addresses[:ADDRESSES_MAX]
        for address in self._sockets.keys() - set(wanted):
            self._poller.remove(self._sockets.pop(address))
        for address in wanted:
            if address not in self._sockets:
                self._sockets[address] = self._poller.add(
                    sockets.peer_request_socket(address, self._tls, self._network)
                )
            socket = self._sockets[address]
            self._poller.send(socket, request)  # fails while it is not connected
            if reason := self._poller.refusal(socket):
                self._refusals.log_reason(f"no connection to the member at {address}: {reason}")

    def _receive(self) -> Iterator[Sequence[bytes]]:
        self._poller.wait(sum(1 << socket for socket in self._sockets.values()), 0)
        for socket in self._sockets.values():
            messages, _ = self._poller.take(socket)
            yield from messages

    def close(self) -> None:
        while self._sockets:
            self._poller.remove(self._sockets.popitem()[1])
