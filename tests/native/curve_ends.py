"""Keys and sockets for both ends of a ZMTP connection with CURVE."""

from __future__ import annotations

import zmq
from zmq.utils import z85

from native.poller import Router
from tests.support.talks import Context, Lone, Place, libzmq

SERVER, CLIENT, STRANGER = (zmq.curve_keypair() for _ in range(3))


def listener(place: Place, message_max: int = 0) -> Lone:
    made = Lone(Router([place.listen().detach()], message_max, curve=z85.decode(SERVER[1])))
    made.allow([z85.decode(CLIENT[0])])
    return made


def caller(
    context: Context, url: str, keys: tuple[bytes, bytes] = CLIENT, server: bytes = SERVER[0]
) -> zmq.Socket[bytes]:
    dealer = libzmq(context, zmq.DEALER)
    dealer.curve_serverkey, (dealer.curve_publickey, dealer.curve_secretkey) = server, keys
    dealer.connect(url)
    return dealer
