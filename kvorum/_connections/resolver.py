"""Finds the addresses of host names, and the order in which to dial them, for ZeroMQ, gRPC and HTTP alike.

ZeroMQ would try only the first address, and block its I/O thread meanwhile. Python's libraries always take the first
that accepts a connection, even if its member is frozen or has no leader.
"""

from __future__ import annotations

import ipaddress
import queue
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from random import SystemRandom

from kvorum._shared import host_port

NEXT_ADDRESS_SECONDS = 0.25
"""How long gRPC and HTTP wait for a response before they dial the next address too (RFC 8305)."""
LAST_RESORT_SECONDS = 1.0
"""How long gRPC and HTTP wait for a name's other addresses before they also dial the one that the client has just left.
With a shorter wait, a nearby member without a leader would win against distant healthy ones."""


class NotFound(Exception):
    """A lookup failed. The message gives the reason."""


class Lookup[T]:
    """Runs `find(address)` in a thread. `done` becomes readable when `result` is set. The owner closes it."""

    def __init__(self, find: Callable[[str], T], address: str) -> None:
        self.result: T | NotFound | None = None
        self.done, theirs = socket.socketpair()
        threading.Thread(target=self._run, args=(find, address, theirs), name="kvorum-lookup", daemon=True).start()

    def _run(self, find: Callable[[str], T], address: str, theirs: socket.socket) -> None:
        with theirs:  # closing this end makes `done` readable
            try:
                self.result = find(address)
            except NotFound as failure:
                self.result = failure


def has_name(address: str) -> bool:
    """Whether this is "tcp://host:port" with a host name."""
    if not address.startswith("tcp://"):
        return False
    try:
        ipaddress.ip_address(host_port.split(address).host)
    except ValueError:
        return True
    return False


def addresses_of(host: str, port: int) -> list[str]:
    """The IP addresses of a host, in the system's order. Blocking. Raises OSError or ValueError."""
    addresses = []
    for *_, where in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        scope = where[3] if len(where) == 4 else 0  # the interface of a link-local IPv6 address
        addresses.append(f"{where[0]}%{scope}" if scope else str(where[0]))
    return list(dict.fromkeys(addresses))


def at_address(endpoint: str, address: str) -> str:
    """A "tcp://" endpoint with this IP address in place of its host."""
    return f"tcp://{host_port.join(address, host_port.split(endpoint).port)}"


def resolve(endpoint: str) -> list[str]:
    """The endpoint with each IP address of its host name, IPv4 first. Blocking. Raises NotFound."""
    host, port = host_port.split(endpoint)
    try:
        addresses = addresses_of(host, int(port))
    except (OSError, ValueError) as error:
        raise NotFound(f"cannot resolve {host}: {error}") from None
    return [at_address(endpoint, address) for address in sorted(addresses, key=_is_ipv6)]


def are_several_hosts(addresses: list[str]) -> bool:
    """Whether the addresses belong to several hosts. One IPv4 and one IPv6 address count as a single host."""
    return len(addresses) > len(set(map(_is_ipv6, addresses)))


def _is_ipv6(address: str) -> bool:
    return address.removeprefix("tcp://").count(":") > 1


class Rotation:
    """The order in which one channel dials the IP addresses of one host name.

    A channel dials again only after it has left a connection, so each dial starts at another address. There is no lock:
    an abandoned dial in another thread can at worst change the order.

    With `spread`, the addresses that were never dialed are shuffled, so that clients spread over them.
    """

    def __init__(self, spread: bool = False, preferred: str = "") -> None:
        self.preferred = preferred
        """The address at which the next dial starts, if the name has it."""
        self._spread = spread
        self._tried: list[str] = []  # in the order of their last dials
        self._reached = ""

    def order(self, found: list[str]) -> list[str]:
        """Sort the addresses for the next dial: new ones first, and then those that were dialed longest ago.

        Among the new ones, the family of `found[0]` comes first. `preferred` precedes all, once.
        """
        tried = self._tried = [address for address in self._tried if address in found]
        new = [address for address in found if address not in tried]
        if self._spread:
            SystemRandom().shuffle(new)
        new.sort(key=lambda address: _is_ipv6(address) != _is_ipv6(found[0]))
        preferred = self.preferred
        self.preferred = ""
        return sorted(new + tried, key=lambda address: address != preferred)

    def dialed(self, address: str) -> None:
        self._tried = [one for one in self._tried if one != address] + [address]

    def reached(self, address: str) -> None:
        """Record that this address was the first to respond, so that the next dial tries it last."""
        self.dialed(address)
        self._reached = address

    def head_start(self, address: str) -> float:
        """How long to wait for the addresses that are being dialed before this one is dialed too, in seconds."""
        return LAST_RESORT_SECONDS if address == self._reached else NEXT_ADDRESS_SECONDS


def race[T](rotation: Rotation, found: list[str], ask: Callable[[str], T]) -> tuple[str, T]:
    """Call `ask` for the addresses in `found`, with staggered starts. Returns the first that succeeds, and its result.

    If all calls raise, this raises one of their errors. Blocking. Each call runs in a thread that is never cancelled,
    so `ask` needs a timeout of its own.
    """
    outcomes: queue.Queue[tuple[str, T] | Exception] = queue.Queue()

    def run(address: str) -> None:
        try:
            outcomes.put((address, ask(address)))
        except Exception as error:
            outcomes.put(error)

    untried = rotation.order(found)
    failures: list[Exception] = []
    while True:
        if untried:
            rotation.dialed(untried[0])
            threading.Thread(target=run, args=(untried.pop(0),), name="kvorum-lookup", daemon=True).start()
        with suppress(queue.Empty):
            outcome = outcomes.get(timeout=rotation.head_start(untried[0]) if untried else None)
            if not isinstance(outcome, Exception):
                rotation.reached(outcome[0])
                return outcome
            failures.append(outcome)
            if len(failures) == len(found):
                raise min(failures, key=is_closed_port)  # "connection refused" only if there is no other failure


def is_closed_port(failure: BaseException) -> bool:
    """Whether a dial has failed with "connection refused".

    Of a name's failures, this is the least informative, because many servers listen on only one of its addresses.
    """
    return isinstance(failure, ConnectionRefusedError) or isinstance(failure.__context__, ConnectionRefusedError)


class Resolver:
    """Resolves host names in threads, again for each dial, and keeps the Rotation of each name.

    If a dial gives up before its name is resolved, the next dial waits for the same lookup. So a slow name server costs
    only one thread for each name, and its late response is still used.
    """

    def __init__(self, spread: bool) -> None:
        self._spread = spread
        self._lookups: dict[str, Lookup[list[str]]] = {}
        self._rotations: dict[str, Rotation] = {}

    def rotation(self, name: str, first: str = "") -> Rotation:
        """The Rotation of a name. If the name has not been dialed yet, it starts at the address `first`."""
        return self._rotations.setdefault(name, Rotation(self._spread, first))

    def start(self, name: str) -> Lookup[list[str]]:
        if name not in self._lookups:
            self._lookups[name] = Lookup(resolve, name)
        return self._lookups[name]

    def take(self, name: str) -> list[str]:
        """The result of a finished lookup, in the order to dial. Raises NotFound."""
        lookup = self._lookups.pop(name)
        lookup.done.close()
        result = lookup.result
        assert result is not None
        if isinstance(result, NotFound):
            raise result
        return self.rotation(name).order(result)

    def dialed(self, name: str, address: str) -> None:
        self.rotation(name).dialed(address)

    def close(self) -> None:
        while self._lookups:
            self._lookups.popitem()[1].done.close()
