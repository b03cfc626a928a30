"""Delays calls briefly in the gateway, so that they are sent in larger batches.

The cost of a batch is nearly independent of its size, and every process on its path pays it in both directions: the
gateway, apply, and raft on each member. Responses reach clients one after another, so the clients' next calls also
arrive one after another. If calls were sent at once, small batches would produce small batches of responses
indefinitely. Calls are therefore held until they make up SHARE of all pending calls, or until the oldest one reaches
its hold time.

    calls ──▶ held ──(SHARE of the pending calls, or hold time over)──▶ sent ──▶ completed

The number of pending calls fluctuates as responses leave and calls arrive, so its peak over the last two rounds is
used. A round starts with a batch and ends when as many calls have completed as had been sent up to that batch. With
fewer than HOLD_CALLS_MIN pending calls nothing is held: batching would gain little, and latency matters more. The
same holds after a slow round, whose calls waited for a disk or for distant members rather than for the CPU.

Apply is unaware of held calls. If it disconnects, held calls fail with the same error as calls that were sent.
"""

from __future__ import annotations

SHARE = 0.25
"""The fraction of all pending calls that is collected before a batch is sent.

A larger share saves more CPU time, but makes traffic so bursty that CPUs sit idle. At 0.5, a single node served 10 %
fewer gets.
"""
HOLD_SECONDS_EACH = 0.0001
"""The hold time per pending call. A client needs about 50 us to read a response and send its next call."""
HOLD_SECONDS_MAX = 0.008
"""The upper limit of the hold time."""
HOLD_CALLS_MIN = 16
SLOW_SECONDS_EACH = 0.002
"""The duration of a round, divided by its peak of pending calls, at which the round counts as slow.

No calls are held after a slow round. The value corresponds to 500 calls a second.
"""
HOLD_CALLS_MAX = 2_048
"""The number of held calls at which a batch is always sent.

A frame must stay within the record limit (kvorum/wire.py), and larger batches gain nothing.
"""
NEVER_MS = 1 << 30


class Batcher:
    """Holds encoded calls, and decides when to send them. It counts them without parsing them.

    All times are seconds on the same monotonic clock.
    """

    def __init__(self) -> None:
        self._records: list[bytes] = []
        self.held = 0
        self._first_at = 0.0
        self.sent = 0  # calls sent since the process started
        self._peak = 0  # the most pending calls in this round
        self._previous_peak = 0  # the most pending calls in the previous round
        self._round_end = 0  # number of completed calls that ends the round; 0 outside a round
        self._round_began = 0.0
        self._slow = False  # whether the previous round was slow

    def add(self, records: bytes, count: int, now: float) -> None:
        if not self.held:
            self._first_at = now
        self._records.append(records)
        self.held += count

    def ready(self, pending: int, now: float) -> bool:
        """Whether the held calls should be sent now. `pending` is the number of all unfinished calls, held or sent.

        It also updates the peak of pending calls, and notes the end of a round.
        """
        in_flight = max(0, pending - self.held)
        if self._round_end and self.sent - in_flight >= self._round_end:  # enough calls have completed
            self._slow = now - self._round_began >= SLOW_SECONDS_EACH * max(self._peak, HOLD_CALLS_MIN)
            self._previous_peak = self._peak
            self._peak = 0
            self._round_end = 0
        self._peak = max(self._peak, in_flight + self.held)
        peak = self._recent_peak
        return self.held > 0 and (
            peak < HOLD_CALLS_MIN or self._slow or self.held >= min(SHARE * peak, HOLD_CALLS_MAX) or now >= self._due
        )

    def release(self) -> list[bytes]:
        """Remove and return the held calls, and count them as sent."""
        self.sent += self.held
        if self.held and not self._round_end:
            self._round_end = self.sent
            self._round_began = self._first_at
        return self._remove()

    def drop(self) -> None:
        """Discard the held calls, which the caller has failed."""
        self._remove()

    def wait_ms(self, now: float) -> int:
        """The time until the held calls must be sent."""
        return max(0, int((self._due - now) * 1000) + 1) if self.held else NEVER_MS

    @property
    def _recent_peak(self) -> int:
        return max(self._peak, self._previous_peak)

    @property
    def _due(self) -> float:
        return self._first_at + min(HOLD_SECONDS_MAX, HOLD_SECONDS_EACH * self._recent_peak)

    def _remove(self) -> list[bytes]:
        records = self._records
        self._records = []
        self.held = 0
        return records
