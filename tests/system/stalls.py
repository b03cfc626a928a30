"""Measures when the machine itself stands still, so that a test does not blame kvorum for it.

Tests share the CPUs and one disk with each other. A thread sleeps briefly and syncs one byte, again and again. A step
that takes far too long is a stall: no program could have served anybody during it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import tempfile
import threading
import time
import warnings
from collections.abc import Iterator

from tests.system.cluster import Cluster

STEP_SECONDS = 0.05
STALL_SECONDS = 0.25
"""A longer step is a stall. This is half of the tests' election timeout."""


class Stalls:
    """The stalls while `measure` runs."""

    def __init__(self) -> None:
        self._steps: list[float] = []  # when each began
        self._ended: float | None = None

    def measure(self, over: threading.Event) -> None:
        """For a thread. Returns when `over` is set."""
        with tempfile.TemporaryFile() as file:
            while not over.is_set():
                self._steps.append(time.monotonic())
                os.pwrite(file.fileno(), b".", 0)
                os.fdatasync(file.fileno())
                over.wait(STEP_SECONDS)
        self._ended = time.monotonic()

    def seconds(self, since: float = 0.0, until: float = float("inf")) -> float:
        """How long the machine stalled between these times of time.monotonic(). A stall that still lasts counts."""
        steps = itertools.pairwise([*self._steps, self._ended or time.monotonic()])
        return sum(max(0.0, min(end, until) - max(start, since)) for start, end in steps if end - start > STALL_SECONDS)


@contextlib.contextmanager
def no_election(cluster: Cluster) -> Iterator[None]:
    """Fail if the term changes during the block. If the machine stalled, an election is right, and only a warning."""
    nodes = range(len(cluster.places))
    stalls, over = Stalls(), threading.Event()
    thread = threading.Thread(target=stalls.measure, args=(over,), daemon=True)
    thread.start()
    try:
        before = max(cluster.metric(node, "kvorum_raft_term") for node in nodes)
        yield
        after = max(cluster.metric(node, "kvorum_raft_term") for node in nodes)
    finally:
        over.set()
        thread.join()
    if after != before:
        assert stalls.seconds(), "an election:\n" + "\n".join(cluster.log(node)[-1000:] for node in nodes)
        warnings.warn(f"an election while the machine stalled for {stalls.seconds():.2f} s", stacklevel=3)
