"""Measures what work costs a thread: its CPU time, and the time for which it waits for a disk to read.

The wall clock also counts waiting for a CPU, for the interpreter's lock, and pauses of the process or the machine. None
of these says anything about the work. Linux reports the time of disk waits only with delay accounting, which is off by
default. So a thread that has read from a disk between two calls is taken to have waited for it whenever it neither ran
nor waited for a CPU.
"""

from __future__ import annotations

import resource
import threading
import time

from cluster.runtime.cpu_wait import CpuWait


class CostClock:
    """A clock that counts one thread's CPU time and disk waits. Only the thread that creates it may use it."""

    def __init__(self) -> None:
        self._cpu_wait = CpuWait(only=threading.get_native_id())
        self._switches = 0
        self._blocks = 0
        self._cpu_wait_seconds = 0.0
        self._disk_seconds = 0.0
        self._asleep = time.monotonic() - time.thread_time()

    def seconds(self) -> float:
        """The thread's CPU time and disk waits so far. Only differences between two readings are meaningful."""
        usage = resource.getrusage(resource.RUSAGE_THREAD)
        worked = time.thread_time()
        switches = usage.ru_nvcsw + usage.ru_nivcsw
        if switches != self._switches:  # otherwise the thread has not waited for anything
            self._switches = switches
            self._cpu_wait_seconds = self._cpu_wait.seconds()
        # The time in which it neither ran nor waited for a CPU.
        asleep = time.monotonic() - worked - self._cpu_wait_seconds
        if usage.ru_inblock != self._blocks:  # it has read from a disk since the last call
            self._disk_seconds += max(0.0, asleep - self._asleep)
        self._blocks = usage.ru_inblock
        self._asleep = asleep
        return worked + self._disk_seconds
