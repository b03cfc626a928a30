"""Limits the rate of guesses, and keeps one client from delaying the logins of others.

    Authenticate ──▶ too many guesses for this user, from this address or from all? ──▶ refused, without a hash
                 └─▶ FairQueue: waits while its address has made too many guesses ──▶ the bcrypt thread ──▶ failed()

Only guesses for a user refuse that user. Guesses for other names can only delay a login. A right password waits like a
wrong one, because a faster response would identify it. Each limit is a token bucket, from which a guess takes one
token. A wrong password that is only repeated is not a guess (cluster/apply/auth/known_passwords.py).

The guesses for one user from one address are refused before they empty the bucket of the user or of the address. So
they do not lock the user out elsewhere, and do not make the address wait. Names of users who do not exist are treated
like the others, so a refusal does not reveal which names exist. Pure.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Sequence
from hashlib import sha256
from ipaddress import IPv6Address
from typing import NamedTuple


class Rate(NamedTuple):
    """A rate limit that allows `burst` password guesses at once, and then one every `seconds`."""

    burst: int
    seconds: float


USER_AT_ADDRESS = Rate(10, 6.0)
USER = Rate(50, 1.25)
ADDRESS = Rate(20, 1.0)
"""The rate limit for guesses from one address. Its interval is below the 2 s for which etcdctl waits for a login."""
TRACKED_MAX = 10_000
"""The most token buckets that each of the three limits keeps. Beyond it, the one with the oldest last guess is dropped.

Dropping it forgives no guesses: a hash takes a tenth of a second at the default cost, so fewer than 1,000 logins can
fail before that bucket is full again anyway.
"""


def network(address: str) -> str:
    """The key that identifies a client: its IPv4 address, or its IPv6 /64 network, because every customer gets a whole
    network (RFC 6177)."""
    if ":" not in address:
        return address
    return f"{int(IPv6Address(address.partition('%')[0])) >> 64:x}::/64"


def _digest(user: str) -> bytes:
    """A key of fixed size for a user name, which can have any length."""
    return sha256(user.encode()).digest()


class _Buckets:
    """A token bucket for each key. Each bucket is stored as the time at which it is full again."""

    def __init__(self, rate: Rate) -> None:
        self._rate = rate
        self._full_at: OrderedDict[Hashable, float] = OrderedDict()  # ordered by the last guess

    def __len__(self) -> int:
        return len(self._full_at)

    def empty_seconds(self, key: Hashable, now: float) -> float:
        """How long it takes until the bucket has a token."""
        return max(0.0, self._full_at.get(key, now) - now - (self._rate.burst - 1) * self._rate.seconds)

    def spend(self, key: Hashable, now: float) -> None:
        self._full_at[key] = max(now, self._full_at.pop(key, now)) + self._rate.seconds
        # Drop the oldest buckets if there are too many, or if they are full again: a missing bucket counts as full.
        while len(self._full_at) > TRACKED_MAX or next(iter(self._full_at.values())) < now:
            self._full_at.popitem(last=False)


class LoginLimits:
    """Counts wrong password guesses by user, by address and by both, and says which logins are refused or delayed.

    The `client` parameter of the methods is the `network` of an address. `clock` returns monotonic seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._pairs = _Buckets(USER_AT_ADDRESS)
        self._users = _Buckets(USER)
        self._addresses = _Buckets(ADDRESS)

    def refusal_seconds(self, user: str, client: str) -> float:
        """For how long this login is still refused, or 0 if it is allowed."""
        now = self._clock()
        name = _digest(user)
        return max(self._pairs.empty_seconds((name, client), now), self._users.empty_seconds(name, now))

    def must_wait(self, client: Hashable) -> bool:
        return self._addresses.empty_seconds(client, self._clock()) > 0

    def failed(self, user: str, client: str) -> None:
        now = self._clock()
        name = _digest(user)
        self._pairs.spend((name, client), now)
        self._users.spend(name, now)
        self._addresses.spend(client, now)


class FairQueue[T]:
    """A tree of queues, which serves the branches of each level round-robin.

    An item is added under a path of keys, such as (address, connection, user). All paths must have the same length.
    """

    def __init__(self) -> None:
        self._branches: dict[Hashable, FairQueue[T] | deque[T]] = {}  # in the order of service
        self._sizes: dict[Hashable, int] = {}
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def add(self, path: Sequence[Hashable], item: T) -> None:
        key, *rest = path
        if key not in self._branches:
            self._branches[key] = FairQueue() if rest else deque()
        branch = self._branches[key]
        if isinstance(branch, deque):
            branch.append(item)
        else:
            branch.add(rest, item)
        self._count(key, 1)

    def pop(self, must_wait: Callable[[Hashable], bool] = lambda key: False) -> T | None:
        """Remove and return the next item, or None if there is none.

        A branch of the first level is skipped, and keeps its position, if `must_wait` is true for its key.
        """
        for key, branch in self._branches.items():
            if not must_wait(key):
                item = branch.popleft() if isinstance(branch, deque) else branch.pop()
                self._branches[key] = self._branches.pop(key)  # move the branch to the end of the round
                self._count(key, -1)
                return item
        return None

    def evict(self) -> T:
        """Remove and return the last item of the largest branch.

        Among equal branches, take the one that changed last.
        """
        key = max(reversed(self._sizes), key=self._sizes.__getitem__)
        branch = self._branches[key]
        item = branch.pop() if isinstance(branch, deque) else branch.evict()
        self._count(key, -1)
        return item

    def _count(self, key: Hashable, change: int) -> None:
        self._size += change
        size = self._sizes.pop(key, 0) + change
        if size:
            self._sizes[key] = size
        else:
            del self._branches[key]
