"""Shares one process's time fairly among its clients. Apply, watch and the gateway each have a scheduler.

    root ─┬─ account "ada" ─┬─ connection ─┬─ job        an account is a user, or an address if there is no user
          │                 │              └─ job        a job does its work in steps of bounded cost
          │                 └─ connection ─── job
          └─ account "10.0.0.7" ─── ...

**Time** is shared by start-time fair queuing (Goyal, Vin and Cheng, 1996) at every level of the tree. Each share has a
tag: the cost of its steps so far. Among the children that have work, the one with the lowest tag is next. A share that
was idle begins at its parent's `now`, the tag that was served last. So idleness earns no credit, and a short request
waits only for the step in progress and for the first steps of other newcomers. A newcomer's step also advances `now`,
so no stream of newcomers can starve a job. Costs are measured after the step, and need no estimate.

**A turn**, one pass of the process's event loop, runs steps until they have cost TURN_SECONDS. It therefore exceeds
that by less than one step, however many jobs wait, and whatever the process does outside of jobs (Raft's messages,
keep-alives, probes) is never held up longer.

cluster/serving/budget.py shares the memory. Pure: the caller supplies the clock.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

TURN_SECONDS = 0.004
STEP_SECONDS_MIN: Final = 0.000_002
"""The least that a step costs, so that a turn ends even if the clock is coarse."""


class Share:
    """A node of the scheduler's tree: an account, a connection or a job, which gets a fair share of its parent's time.

    With a `step` it is a *job*: `step` does a bounded amount of work, and returns whether it can continue at once. A
    job that returns False runs again after the next `Scheduler.wake`. To end a job, set its `step` to None.
    """

    def __init__(self, parent: Share | None, step: Callable[[], bool] | None = None) -> None:
        self.parent = parent
        self.step = step
        self.seconds = 0.0
        """What the steps of this share and its descendants have cost. The owner may reset it."""
        self.active = False
        """Whether this share has work: it is in its parent's `ready`, or its step is running."""
        self.ready: list[tuple[float, int, Share]] = []
        self.tag = 0.0  # its virtual time; of the children with work, the one with the lowest runs next
        self.now = 0.0  # the tag at which its idle children begin when they get work
        self.is_new = False  # it began at its parent's `now`, and has not had a step since
        self.woken = False  # `wake` was called since its last step began


class Scheduler:
    """Runs the steps of jobs in fair order. `clock` returns the cost of all work so far, in seconds. A node uses its
    thread's CPU time, so that a job does not pay for being preempted."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.root = Share(None)
        self._accounts: dict[str, tuple[Share, int]] = {}  # each with the number of its connections
        self._sequence = 0

    def connect(self, account: str) -> Share:
        """Create the share of a new connection. Pass its account to `disconnect` once it has no work."""
        share, connections = self._accounts.get(account) or (Share(self.root), 0)
        self._accounts[account] = (share, connections + 1)
        return Share(share)

    def disconnect(self, account: str) -> None:
        share, connections = self._accounts.pop(account)
        if connections > 1:
            self._accounts[account] = (share, connections - 1)

    @property
    def busy(self) -> bool:
        """Whether a job is ready."""
        return bool(self.root.ready)

    def wake(self, job: Share) -> None:
        """Mark the job as having work, and queue it and its idle ancestors."""
        job.woken = True
        share = job
        parent = job.parent
        while parent is not None and not share.active:
            share.active = True
            share.is_new = share.tag <= parent.now
            if share.is_new:
                share.tag = parent.now
            self._enqueue(parent, share)
            share = parent
            parent = parent.parent

    def turn(self) -> None:
        """Run the steps that fit into one turn."""
        spent = 0.0
        before = self.clock() if self.root.ready else 0.0
        while self.root.ready and spent < TURN_SECONDS:
            job = self.pop()
            more = job.step is not None and job.step()
            now = self.clock()
            cost = max(now - before, STEP_SECONDS_MIN)
            before = now
            spent += cost
            self.charge(job, cost, more)

    def pop(self) -> Share:
        """Remove and return the job whose step is next. There must be a ready job. Call `charge` after its step."""
        share = self.root
        while share.ready:
            share = heappop(share.ready)[2]
        share.woken = False
        return share

    def charge(self, job: Share, cost: float, more: bool) -> None:
        """Add the cost of a step to the job that `pop` returned and to its ancestors, and queue again those with work.

        The job has work if `more` is set, or if it was woken during its step.
        """
        share = job
        parent = job.parent
        more = more or job.woken
        while parent is not None:
            parent.now = max(parent.now, share.tag)
            if share.is_new:
                # Newcomers begin at `now`, so it must advance, or a stream of them would starve the other shares.
                parent.now += cost / (len(parent.ready) + 1)
            share.tag += cost
            share.seconds += cost
            share.active = more
            share.is_new = False
            if more:
                self._enqueue(parent, share)
            share = parent
            more = bool(parent.ready)
            parent = share.parent

    def _enqueue(self, parent: Share, share: Share) -> None:
        self._sequence += 1  # equal tags are served in order of arrival
        heappush(parent.ready, (share.tag, self._sequence, share))
