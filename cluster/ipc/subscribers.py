"""The subscribers of broadcasts: each receives only the topics whose full name it knows.

    subscriber ──"1" topic──▶ XPUB ──▶ Subscribers.read ──ZMQ_SUBSCRIBE, if there is such a topic──▶ XPUB
                                           └─▶ Subscription, Exposed ──▶ the watch process

libzmq matches topics by prefix, so an empty subscription would receive everything. With ZMQ_XPUB_MANUAL, a
subscription has no effect until this side repeats it. It does so only for the whole name of a topic. Names are secret
(cluster/watch/broadcast.py).

ZMQ_SUBSCRIBE applies to the connection whose request was received last. libzmq 4.3.5 (xpub.cpp) can pick the wrong
connection, and an unauthorized client could provoke that:

- After a message that is not a request, the following requests are attributed to the connections of later ones. So none
  is granted until everything that has arrived is read. The affected clients keep using their watch streams.
- If a connection has ended before its request is read, a new one can reuse its memory address and get the topic. In
  that case the matching unsubscribe has arrived as well. So a topic is *exposed* if one read finds both. The watch
  process must replace it before it publishes anything.

A subscriber that repeats its requests can make the count of a topic's subscribers wrong. The topic is then published
without subscribers, or publication stops and its clients fall back to their watch streams. Only a subscriber that knows
the topic can cause this.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Container
from typing import NamedTuple

import zmq

from cluster.runtime import log
from cluster.runtime.cells import Counter


class Subscription(NamedTuple):
    """Reports that a client has subscribed to a topic or, with `wanted` False,
    that the topic has no subscriber any more."""

    topic: bytes
    wanted: bool


class Exposed(NamedTuple):
    """Reports that a subscriber that does not know the topic might be receiving it."""

    topic: bytes


class Subscribers:
    """Grants and counts the subscriptions on the broadcast socket.

    Args:
      socket: an XPUB with ZMQ_XPUB_MANUAL.
      refused: counts subscriptions to unknown topics.
      granted: called with the descriptor of each connection that is granted a topic.
    """

    def __init__(self, socket: zmq.Socket[bytes], refused: Counter, granted: Callable[[int], None]) -> None:
        self._socket = socket
        self._refused = refused
        self._granted = granted
        self._counts: dict[bytes, int] = {}  # subscribers of each topic that has any
        self._refusals = log.RateLimited(60.0)

    def read(self, topics: Container[bytes]) -> list[Subscription | Exposed]:
        """Read all pending subscribe and unsubscribe requests, and grant the subscriptions to one of `topics`. Returns
        an `Exposed` for each topic that may have gone to the wrong connection, and then a `Subscription` for each grant
        and for each topic that has lost its last subscriber."""
        subscriptions: list[Subscription | Exposed] = []
        granted: set[bytes] = set()
        exposed: set[bytes] = set()
        attributes_correctly = True
        while True:
            try:
                request = self._socket.recv(zmq.NOBLOCK, copy=False)
            except zmq.Again:
                return [*map(Exposed, sorted(exposed)), *subscriptions]
            kind = request.bytes[:1]
            topic = request.bytes[1:]
            if kind not in (b"\0", b"\1"):
                # This is neither an unsubscribe (0) nor a subscribe (1). libzmq now attributes the following requests
                # to the wrong connections, so this call passes no more of them to the socket.
                attributes_correctly = False
            elif kind == b"\1":
                if topic not in topics:
                    self._refused.add()
                    self._refusals.warn(f"refused a subscription from {_address(request)}: there is no such broadcast")
                elif attributes_correctly:
                    self._socket.setsockopt(zmq.SUBSCRIBE, topic)
                    self._counts[topic] = self._counts.get(topic, 0) + 1
                    granted.add(topic)
                    with contextlib.suppress(zmq.ZMQError):  # the connection has ended
                        self._granted(int(request.get(zmq.SRCFD)))
                    subscriptions.append(Subscription(topic, True))
            else:
                if attributes_correctly:
                    self._socket.setsockopt(zmq.UNSUBSCRIBE, topic)
                # A connection has ended since it asked for this topic, so the grant may have gone to a new connection.
                if topic in granted and not _address(request):
                    exposed.add(topic)
                left = self._counts.get(topic, 0) - 1
                if left > 0:
                    self._counts[topic] = left
                elif self._counts.pop(topic, 0):
                    subscriptions.append(Subscription(topic, False))


def _address(request: zmq.Frame) -> str:
    """The IP address of the client; "" for a message that libzmq generated because the connection has ended."""
    try:
        return str(request.get("Peer-Address"))
    except zmq.ZMQError:
        return ""
