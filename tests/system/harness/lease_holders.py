"""Lease holders that check the promises about leases: none ends early, and none lasts too long (L1, L2, L6 in
docs/reference/guarantees.md).

Each holder takes a lease, attaches a key, renews the lease for a while, stops renewing it, and reads the key until it
is gone. It measures with its own clock and allows for every delay of the cluster:

    ended early   an answer without the key, or "no such lease", came before (the call of the last answered grant or
                  renewal) + TTL
    ended late    the key was still there in a read that began after (the last renewal, or the end of the last fault) +
                  TTL + LEASE_LATE_SECONDS + the delay of the machine

A fault ends when a later write is acknowledged. A change of leader without a fault shows by the term in an answer. The
delay of the machine is the time of the slowest call since then.
"""

from __future__ import annotations

import random
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import TypeVar

import kvorum
from kvorum import errors
from tests.system.harness.promises import LEASE_LATE_SECONDS

T = TypeVar("T")

NO_ANSWER = (errors.Unavailable, errors.Ambiguous)
"""Errors after which the outcome of a call is unknown."""


class FaultClock:
    """Knows the end of the last fault, and the delay of the machine since then."""

    def __init__(self) -> None:
        self._since = time.monotonic()
        self._term = 0
        self._faults = 0
        self._calls: deque[tuple[float, float]] = deque(maxlen=20_000)  # end, duration
        self._lock = threading.Lock()

    def fault_began(self) -> None:
        self._faults += 1

    def fault_ended(self) -> None:
        self._since = time.monotonic()
        self._faults -= 1

    def called(self, began: float, term: int = 0) -> None:
        """Record a call that was answered now."""
        now = time.monotonic()
        with self._lock:
            self._calls.append((now, now - began))
            if term > self._term:
                self._term, self._since = term, now

    @property
    def since(self) -> float | None:
        """The end of the last fault; None during a fault."""
        return None if self._faults else self._since

    def lateness(self, since: float) -> float:
        with self._lock:
            return max((seconds for at, seconds in self._calls if at >= since), default=0.0)


class LeaseHolder:
    """A lease holder with its own client and thread, as the module describes. Its keys contain `name`.

    `wrong` has its errors, `ended` the number of leases that it has followed to their end, `renewed` the number of
    answered renewals.
    """

    def __init__(self, endpoints: list[str], name: str, clock: FaultClock) -> None:
        self.wrong: list[str] = []
        self.ended = self.renewed = 0
        self._name, self._clock = name, clock
        self._dice = random.Random(name)
        self._client = kvorum.client(endpoints, spread=False, timeout=5.0)
        self._over = threading.Event()
        self._broken: BaseException | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop renewing the last lease and wait for its end. Raises an unexpected exception."""
        self._over.set()
        self._thread.join(120.0)
        assert not self._thread.is_alive(), f"{self._name} is stuck"
        self._client.close()
        if self._broken is not None:
            raise self._broken

    def _run(self) -> None:
        try:
            while not self._over.is_set():
                self._one_lease()
        except BaseException as error:
            self._broken = error

    def _ask(self, call: Callable[[], T]) -> T:
        """Repeat a call until there is an answer."""
        while True:
            began = time.monotonic()
            try:
                answer = call()
            except NO_ANSWER:
                time.sleep(0.05)
            else:
                header = getattr(answer, "header", None)
                self._clock.called(began, header.raft_term if header is not None else 0)
                return answer

    def _one_lease(self) -> None:
        # A grant without an answer may leave a lease without keys. The test checks at the end that it is gone.
        asked = time.monotonic()
        while True:
            try:
                lease = self._client.lease_grant(self._dice.randint(1, 3))
                break
            except NO_ANSWER:
                asked = time.monotonic()
        safe, touched = asked + lease.TTL, time.monotonic()
        key = f"holders/{self._name}/{lease.ID}"
        try:
            self._ask(lambda: self._client.put(key, "here", lease=lease.ID))
        except errors.LeaseNotFound:
            self._gone(safe, f"{key}: its put found no lease")
            return
        leave_at = time.monotonic() + self._dice.uniform(0.0, 4.0)
        while True:
            if time.monotonic() < leave_at and not self._over.is_set():
                asked = time.monotonic()
                try:
                    ttl = self._client.refresh_lease(lease.ID).TTL
                except NO_ANSWER:
                    ttl = None
                touched = time.monotonic()
                if ttl == 0:
                    self._gone(safe, f"{key}: its renewal found no lease")
                    return
                if ttl is not None:
                    self.renewed += 1
                    safe = asked + ttl
            elif self._dice.random() < 0.2:
                self._look_at(lease.ID, lease.TTL)
            asked = time.monotonic()
            if not self._ask(lambda: self._client.get_response(key)).kvs:
                self._gone(safe, f"{key} is not there")
                return
            self._still_there(key, asked, touched, lease.TTL)
            time.sleep(self._dice.uniform(0.02, 0.2))

    def _gone(self, safe: float, what: str) -> None:
        early = safe - time.monotonic()
        if early > 0:
            self.wrong.append(f"{what}, {early:.2f} s early")
        self.ended += 1

    def _still_there(self, key: str, asked: float, touched: float, ttl: int) -> None:
        settled = self._clock.since
        if settled is None:
            return
        begun = max(touched, settled)
        late = asked - begun - ttl - LEASE_LATE_SECONDS
        if late > 0 and late > self._clock.lateness(begun) and self._clock.since == settled:
            self.wrong.append(f"{key} is still there, {late + LEASE_LATE_SECONDS:.2f} s late")

    def _look_at(self, id: int, ttl: int) -> None:
        """L8: after any change of leader, the remaining time is at most the granted one."""
        try:
            info = self._client.get_lease_info(id)
        except NO_ANSWER:
            return
        gone = (info.TTL, info.grantedTTL) == (-1, 0)
        if not gone and not (0 <= info.TTL <= ttl and info.grantedTTL == ttl):
            self.wrong.append(f"lease {id} of {ttl} s is reported with {info.TTL} s of {info.grantedTTL}")
