"""The gateway's work that costs more than forwarding a record, as jobs of the scheduler (cluster/scheduler.py).

    account ──▶ connection ─┬─ parsing HTTP/1.1                cluster/gateway/http/http1.py
                            ├─ converting each JSON call       cluster/gateway/http/json_exchange.py
                            └─ `later`: the steps of locks and elections, in order

The scheduler divides its time along this tree, whose nodes are *shares*. The gateway cannot read auth tokens, so an
account is the user in a client's certificate. For a client without such a user, it is the client's address.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from cluster.scheduler import Scheduler, Share


class Job:
    """Work for one connection that the scheduler runs in steps.

    `step` does a little of the work, and returns whether it can continue at once. After False, the job waits for
    `wake`.
    """

    def __init__(self, jobs: Jobs, parent: Share, step: Callable[[], bool]) -> None:
        self._jobs = jobs
        self._step: Callable[[], bool] | None = step
        self.share = Share(parent, self._run)
        self._since: float | None = None

    def wake(self) -> None:
        if not self.share.active:
            self._since = self._jobs.now
        self._jobs.scheduler.wake(self.share)

    def end(self) -> None:
        """End the job, so that it runs no further step."""
        self.share.step = None
        self._step = None

    def _run(self) -> bool:
        if self._since is not None:
            self._jobs.on_waited(self._jobs.now - self._since)
            self._since = None
        return self._step is not None and self._step()


class _Actions:
    """The queue of one connection's actions from Jobs.later. A job runs one of them in each step."""

    def __init__(self, jobs: Jobs, connection: int, on_empty: Callable[[int], object]) -> None:
        self._connection = connection
        self._on_empty = on_empty
        self.queue: deque[Callable[[], object]] = deque()
        self.job = jobs.new(connection, self._step)

    def _step(self) -> bool:
        self.queue.popleft()()
        if not self.queue:
            self.job.end()
            self._on_empty(self._connection)
        return bool(self.queue)


class Jobs:
    """Creates the jobs of each connection, under the scheduler's share for that connection.

    Each method's `id` is that of a connection or of one of its calls.

    on_waited: called with the time from a job's wake-up to its step, measured between the beginnings of turns of the
      event loop.
    """

    def __init__(self, scheduler: Scheduler, on_waited: Callable[[float], object]) -> None:
        self.scheduler = scheduler
        self.on_waited = on_waited
        self.now = 0.0
        """The time at which the current turn began."""
        self.polls = 0
        """The number of times that the edge has been polled.

        A poll reports the clients that have stopped reading, so a job that writes much waits for this number to rise.
        """
        self._accounts: dict[int, str] = {}  # by connection
        self._shares: dict[int, Share] = {}  # by connection, for those that have had a job
        self._gone = scheduler.connect("")  # the share for jobs whose connection is not open
        self._actions: dict[int, _Actions] = {}
        self._after_poll: list[Job] = []

    def open(self, id: int, account: str) -> None:
        self._accounts[id >> 32] = account

    def close(self, id: int) -> None:
        """Forget a connection that has closed. Its existing jobs continue to run."""
        account = self._accounts.pop(id >> 32, "")
        if self._shares.pop(id >> 32, None) is not None:
            self.scheduler.disconnect(account)

    def new(self, id: int, step: Callable[[], bool]) -> Job:
        """Create a job for the connection in the upper 32 bits of `id`. The job runs after its first `wake`."""
        connection = id >> 32
        share = self._shares.get(connection)
        if share is None and connection in self._accounts:
            share = self._shares[connection] = self.scheduler.connect(self._accounts[connection])
        return Job(self, share or self._gone, step)

    def later(self, id: int, action: Callable[[], object]) -> None:
        """Run a short action after the earlier ones of this connection."""
        connection = id >> 32 << 32
        actions = self._actions.get(connection)
        if actions is None:
            actions = self._actions[connection] = _Actions(self, connection, self._actions.pop)
        actions.queue.append(action)
        actions.job.wake()

    # ---- the edge

    @property
    def busy(self) -> bool:
        """Whether the next turn has work, even if nothing arrives."""
        return self.scheduler.busy or bool(self._after_poll)

    def after_poll(self, job: Job) -> None:
        """Wake the job when the edge has been polled."""
        self._after_poll.append(job)

    def on_poll(self) -> None:
        self.polls += 1
        while self._after_poll:
            self._after_poll.pop().wake()
