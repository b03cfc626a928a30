"""Limits the rate of failed logins, and keeps one client from delaying the logins of others.

    Authenticate ──▶ LoginLimits: too many failures of this user, or from this address? ──▶ refused, without a hash
                 └─▶ FairQueue: round-robin over the addresses ──▶ the bcrypt thread ──▶ failed()

Leaky bucket: a failure adds 1, and `limit` drains per minute. When the level reaches the limit, logins are refused for
about two seconds, after the next failure for four, and so on, up to a minute. The bucket does not drain during a pause,
and nothing ends a pause early. So a client that keeps guessing gets one attempt a minute, and a program that fails
occasionally is never refused. A wrong password that is only repeated is not a failure in this sense
(cluster/apply/auth/known_passwords.py).

The limit for a user is higher than one address can reach. Otherwise any client that can connect could lock a user out.
Names of users who do not exist are treated in the same way, so a pause does not reveal which names exist. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from ipaddress import IPv6Address
from typing import Generic, TypeVar

ADDRESS_FAILURES, USER_FAILURES = 10, 50
"""The failures allowed per minute."""
MINUTE = 60.0
PAUSE_SECONDS_MAX = 60.0
OVER_MAX = 6.0
"""How far the level can exceed the limit. 2 ** 6 is more than PAUSE_SECONDS_MAX."""
NAME_CHARACTERS = 256
"""Longer user names are truncated, to bound the memory."""
TRACKED_MAX = 10_000
"""The most users, and the most addresses, that are tracked. Beyond it, the bucket with the oldest last failure is
dropped. A hash takes a tenth of a second at the default cost, so fewer than 2,000 logins can fail before the first
bucket is empty anyway."""

T = TypeVar("T")


def network(address: str) -> str:
    """The key that identifies a client: its IPv4 address, or its IPv6 /64 network, because every customer gets a whole
    network (RFC 6177)."""
    if ":" not in address:
        return address
    return f"{int(IPv6Address(address.partition('%')[0])) >> 64:x}::/64"


class _Failures:
    """One bucket for each user, or for each address. `limit` is the number of failures allowed per minute."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._levels: dict[str, tuple[float, float]] = {}  # level and end of the pause, ordered by last failure

    def __len__(self) -> int:
        return len(self._levels)

    def pause(self, key: str, now: float) -> float:
        """For how many seconds logins are still refused."""
        found = self._levels.get(key)
        return 0.0 if found is None else max(0.0, found[1] - now)

    def add(self, key: str, now: float) -> None:
        level, until = self._levels.pop(key, (0.0, now))
        level = min(self._drained(level, until, now) + 1, self._limit - 1 + OVER_MAX)
        over = level - (self._limit - 1)
        self._levels[key] = level, now + (min(2.0**over, PAUSE_SECONDS_MAX) if over > 0 else 0.0)
        self._forget(now)

    def _drained(self, level: float, since: float, now: float) -> float:
        return max(0.0, level - max(0.0, now - since) * self._limit / MINUTE)

    def _forget(self, now: float) -> None:
        while self._levels:
            oldest = next(iter(self._levels))
            if self._drained(*self._levels[oldest], now) and len(self._levels) <= TRACKED_MAX:
                break
            del self._levels[oldest]


class LoginLimits:
    """Args:
    clock: monotonic seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._users, self._addresses = _Failures(USER_FAILURES), _Failures(ADDRESS_FAILURES)

    def pause(self, user: str, address: str) -> float:
        """For how many seconds this login is still refused, or 0 if it is allowed."""
        now = self._clock()
        return max(self._users.pause(user[:NAME_CHARACTERS], now), self._addresses.pause(network(address), now))

    def failed(self, user: str, address: str) -> None:
        now = self._clock()
        self._users.add(user[:NAME_CHARACTERS], now)
        self._addresses.add(network(address), now)


class FairQueue(Generic[T]):
    """A queue that serves its senders round-robin. `size_max` limits the items of all senders together."""

    def __init__(self, size_max: int) -> None:
        self._size_max, self._size = size_max, 0
        self._senders: dict[str, deque[T]] = {}  # in the order of service

    def __len__(self) -> int:
        return self._size

    def add(self, sender: str, item: T) -> T | None:
        """Add an item. If the queue is full, the sender with the most items loses its last one, which is returned and
        can be `item` itself."""
        own = self._senders.setdefault(sender, deque())
        own.append(item)
        self._size += 1
        if self._size <= self._size_max:
            return None
        longest = max(self._senders, key=lambda one: (len(self._senders[one]), one == sender))
        self._size -= 1
        dropped = self._senders[longest].pop()
        if not self._senders[longest]:
            del self._senders[longest]
        return dropped

    def pop(self) -> T | None:
        """Remove and return the next item."""
        if not self._size:
            return None
        sender = next(iter(self._senders))
        items = self._senders.pop(sender)
        item = items.popleft()
        self._size -= 1
        if items:
            self._senders[sender] = items
        return item
