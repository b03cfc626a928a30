"""A worker for password hashes that finishes only when the test says so."""

from __future__ import annotations

from cluster.apply.auth.passwords import Job


class Slow:
    """A worker that is never done before it is told so."""

    def __init__(self) -> None:
        self.jobs: list[Job] = []
        self.done: list[bytes] = []
        self.free = False

    def begin(self, job: Job) -> None:
        self.jobs.append(job)

    def drain(self) -> list[bytes]:
        if not self.free:
            done, self.done = self.done, []
            return done
        jobs, self.jobs = self.jobs, []
        return [job() for job in jobs]
