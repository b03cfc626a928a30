"""One host name and port for up to three servers."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from tests.support.relay import Relay

NAME = "members.test"
ADDRESSES = ("127.0.14.1", "127.0.14.2", "127.0.14.3")
_systems_getaddrinfo = socket.getaddrinfo


def getaddrinfo(host: Any, *args: Any, **kwargs: Any) -> list[Any]:
    """A replacement for socket.getaddrinfo that also knows NAME."""
    hosts = ADDRESSES if host == NAME else [host]
    return [found for one in hosts for found in _systems_getaddrinfo(one, *args, **kwargs)]


@contextmanager
def in_front_of(targets: list[str]) -> Iterator[tuple[str, list[Relay]]]:
    """Yields NAME:PORT, and the relays from its addresses to the targets, in the same order."""
    with ExitStack() as stack:
        relays = []
        port = 0
        for target, address in zip(targets, ADDRESSES, strict=False):
            relays.append(stack.enter_context(Relay(target, address, port)))
            port = int(relays[0].address.rpartition(":")[2])
        yield f"{NAME}:{port}", relays
