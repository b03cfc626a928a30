"""Finds the addresses of host names. ZeroMQ would try only the first, and block its I/O thread meanwhile."""

from __future__ import annotations

import ipaddress
import socket
import threading
from collections.abc import Callable
from random import SystemRandom
from typing import Generic, TypeVar

T = TypeVar("T")


class NotFound(Exception):
    """A lookup failed. The message gives the reason."""


class Lookup(Generic[T]):
    """Runs `find(address)` in a thread. `done` becomes readable when `result` is set. The owner closes it."""

    def __init__(self, find: Callable[[str], T], address: str) -> None:
        self.result: T | NotFound | None = None
        self.done, theirs = socket.socketpair()
        threading.Thread(target=self._run, args=(find, address, theirs), name="kvorum-lookup", daemon=True).start()

    def _run(self, find: Callable[[str], T], address: str, theirs: socket.socket) -> None:
        with theirs:
            try:
                self.result = find(address)
            except NotFound as failure:
                self.result = failure


def has_name(address: str) -> bool:
    """Whether this is "tcp://host:port" with a host name."""
    if not address.startswith("tcp://"):
        return False
    try:
        ipaddress.ip_address(address[6:].rpartition(":")[0].strip("[]"))
    except ValueError:
        return True
    return False


def resolve(address: str) -> list[str]:
    """The endpoint with each IP address of its host name. Blocking. Raises NotFound."""
    host, _, port = address[6:].rpartition(":")
    try:
        found = socket.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
    except (OSError, ValueError) as error:
        raise NotFound(f"cannot resolve {host}: {error}") from None
    hosts = [f"[{where[0]}]" if family == socket.AF_INET6 else where[0] for family, _, _, _, where in found]
    return [f"tcp://{one}:{port}" for one in dict.fromkeys(hosts)]


class Resolver:
    """Resolves a name for each dial. A lookup that outlasts its dial serves the next one, so a slow name server costs
    one thread for each name, and its answer is still used."""

    def __init__(self, spread: bool) -> None:
        self._spread = spread
        self._lookups: dict[str, Lookup[list[str]]] = {}
        self._tried: dict[str, list[str]] = {}  # for each name, its addresses in the order of their last dials

    def start(self, name: str) -> Lookup[list[str]]:
        if name not in self._lookups:
            self._lookups[name] = Lookup(resolve, name)
        return self._lookups[name]

    def take(self, name: str) -> list[str]:
        """The result of a finished lookup, in the order to dial: new addresses first, with IPv4 before IPv6, and then
        those that were dialed longest ago. Raises NotFound."""
        lookup = self._lookups.pop(name)
        lookup.done.close()
        found = lookup.result
        assert found is not None
        if isinstance(found, NotFound):
            raise found
        tried = self._tried[name] = [one for one in self._tried.get(name, ()) if one in found]
        new = [one for one in found if one not in tried]
        if self._spread:
            SystemRandom().shuffle(new)
        return sorted(new, key=lambda one: "[" in one) + tried

    def dialed(self, name: str, address: str) -> None:
        self._tried[name] = [one for one in self._tried[name] if one != address] + [address]

    def close(self) -> None:
        while self._lookups:
            self._lookups.popitem()[1].done.close()
