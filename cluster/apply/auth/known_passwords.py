"""Remembers the outcomes of logins, so that a repeated wrong password is neither counted as a guess nor hashed again.

    a wrong password, first time ──bcrypt──▶ a guess.  Its bcrypt hash is kept.
                      again ──────bcrypt──▶ a repeat. Its fingerprint is kept too, for as long as it keeps arriving.
                      again ──fingerprint─▶ a repeat, without a hash.

Both the hash and the fingerprint cover the user's name and stored hash. Whether a password matches a hash never
changes, so no entry can be outdated: after a change of the password, the entries are just not found any more. Users who
do not exist have a dummy hash, and are treated like the others.

What a memory dump reveals: a bcrypt hash here is as hard to crack as the user's stored one. A fingerprint is an HMAC
whose key is in the same memory, so candidates can be tested against it quickly. It is therefore kept only while the
password itself keeps passing through this process's buffers, and for IDLE_SECONDS more. A password that was mistyped
once leaves no fingerprint. That of a right password is also dropped as soon as no login waits.

A full table drops its least recently used entry, which costs its clients two hashes and one counted failure. Only a
login that was hashed adds an entry, so a flood needs ENTRIES_MAX hashes to push one out. Pure.
"""

from __future__ import annotations

import hmac
from collections import OrderedDict
from collections.abc import Callable

ENTRIES_MAX = 10_000
"""The most entries in each of three tables: the fingerprints of right passwords, those of wrong passwords, and the
bcrypt hashes of wrong passwords."""
IDLE_SECONDS = 30.0
"""For how long a fingerprint is kept after the last login that had it."""
FREE_HASHES = 10
"""How many times a known wrong password is hashed again before it counts as another guess.

Without this limit a client could collect wrong passwords, and repeat them in turn to keep the bcrypt thread busy.
"""


class _Fingerprints:
    """A set that drops the fingerprints which were not used for IDLE_SECONDS."""

    def __init__(self) -> None:
        self._used: OrderedDict[bytes, float] = OrderedDict()  # least recently used first

    def __contains__(self, fingerprint: bytes) -> bool:
        return fingerprint in self._used

    def use(self, fingerprint: bytes, now: float) -> None:
        self._used[fingerprint] = now
        self._used.move_to_end(fingerprint)
        if len(self._used) > ENTRIES_MAX:
            self._used.popitem(last=False)

    def expire(self, now: float) -> None:
        while self._used and next(iter(self._used.values())) + IDLE_SECONDS <= now:
            self._used.popitem(last=False)

    def clear(self) -> None:
        self._used.clear()


class KnownPasswords:
    """Remembers which recent logins had a right password, and which a wrong one.

    Args:
      key: the HMAC key of the fingerprints: random, and known only to this process.
      clock: monotonic seconds.
    """

    def __init__(self, key: bytes, clock: Callable[[], float]) -> None:
        self._key = key
        self._clock = clock
        self._right = _Fingerprints()
        self._wrong = _Fingerprints()
        self._free_hashes: OrderedDict[bytes, int] = OrderedDict()  # of each wrong password, least recently used first

    def fingerprint(self, *parts: bytes) -> bytes:
        """A keyed digest that is different for each sequence of parts."""
        message = b"".join(len(part).to_bytes(4) + part for part in parts)
        return hmac.digest(self._key, message, "sha256")

    def recall(self, fingerprint: bytes) -> bool | None:
        """Whether the login with this fingerprint has the right password. None if bcrypt must decide that."""
        if fingerprint in self._right:
            self._right.use(fingerprint, self._clock())
            return True
        if fingerprint in self._wrong:
            self._wrong.use(fingerprint, self._clock())
            return False
        return None

    def add_right(self, fingerprint: bytes) -> None:
        self._right.use(fingerprint, self._clock())

    def add_wrong(self, fingerprint: bytes, user: str, rehashed: bytes) -> bool:
        """Record a password that did not match, and return whether it counts as a guess. `rehashed` is its bcrypt hash
        with the salt of the user's hash."""
        entry = self.fingerprint(user.encode(), rehashed)
        # `free` is how many more hashes of this password are not counted as guesses; None if the password is new.
        free = self._free_hashes.pop(entry, None)
        if free is not None:  # a repeat: from now on `recall` recognizes it without bcrypt
            self._wrong.use(fingerprint, self._clock())
        self._free_hashes[entry] = free - 1 if free else FREE_HASHES
        if len(self._free_hashes) > ENTRIES_MAX:
            self._free_hashes.popitem(last=False)
        return not free

    def forget_right(self) -> None:
        self._right.clear()

    def tick(self) -> None:
        now = self._clock()
        self._right.expire(now)
        self._wrong.expire(now)
