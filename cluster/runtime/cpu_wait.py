"""Measures how long this process has waited for a CPU."""

from __future__ import annotations

import os

from cluster.runtime import log


class CpuWait:
    """Reads from /proc how long threads have waited for a CPU.

    It covers the threads that exist when it is created, or the thread with the ID `only`.
    They must live as long as the process.
    """

    def __init__(self, threads: str = "/proc/self/task", only: int = 0) -> None:
        self._files: list[int] = []
        try:
            thread_ids = [str(only)] if only else os.listdir(threads)
            for thread in thread_ids:
                self._files.append(os.open(f"{threads}/{thread}/schedstat", os.O_RDONLY))
        except OSError as error:
            log.info(f"the time spent waiting for a CPU is not available: {error}")

    def seconds(self) -> float:
        """The total time for which the threads were runnable but did not run; 0 if the kernel does not report it."""
        return sum([int(os.pread(file, 64, 0).split()[1]) for file in self._files]) / 1e9
