"""Which time counts as the cost of work."""

from __future__ import annotations

import os
import random
import resource
import threading
import time
from collections import Counter
from types import SimpleNamespace

import pytest

from cluster.runtime import cost_clock
from cluster.runtime.cost_clock import CostClock
from cluster.runtime.cpu_wait import CpuWait


class Thread:
    """What the kernel reports about a thread, and what its work has really cost."""

    def __init__(self, monkeypatch):
        self.now, self.worked, self.cpu_wait, self.cost = 500, 7, 3, 0
        self.usage = SimpleNamespace(ru_nvcsw=9, ru_nivcsw=4, ru_inblock=80)
        clocks = SimpleNamespace(monotonic=lambda: self.now, thread_time=lambda: self.worked)
        monkeypatch.setattr(cost_clock, "time", clocks)
        monkeypatch.setattr(cost_clock, "resource", SimpleNamespace(RUSAGE_THREAD=1, getrusage=lambda _: self.usage))
        monkeypatch.setattr(CpuWait, "seconds", lambda _: self.cpu_wait)

    def spend(self, what, seconds):
        self.now += seconds
        if what == "runs":
            self.worked += seconds
        if what == "is preempted":
            self.cpu_wait += seconds
        if what in ("runs", "reads"):
            self.cost += seconds
        if what == "reads":
            self.usage.ru_inblock += 8
        self.usage.ru_nvcsw += what in ("reads", "is paused")
        self.usage.ru_nivcsw += what == "is preempted"


def test_cost_is_running_and_reading_however_long_the_thread_waits_for_a_cpu(monkeypatch):
    thread, dice, reached = Thread(monkeypatch), random.Random(1), Counter()
    clock = CostClock()
    began = clock.seconds()
    for _ in range(500):
        states = dice.sample(["runs", "is preempted", dice.choice(["reads", "is paused"])], dice.randint(0, 3))
        for what in states:
            thread.spend(what, dice.randint(1, 1000))
        reached[frozenset(states)] += 1
        assert clock.seconds() - began == thread.cost
    assert len(reached) == 12


def test_real_sleep_costs_nothing():
    clock = CostClock()
    for _ in range(10):  # the first pass may load code from the disk
        blocks, worked = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock, time.thread_time()
        began = clock.seconds()
        time.sleep(0.01)
        cost = clock.seconds() - began
        if resource.getrusage(resource.RUSAGE_THREAD).ru_inblock == blocks:
            break
    assert 0 < cost <= time.thread_time() - worked + 1e-9


@pytest.mark.soak
def test_real_reads_from_a_disk_cost_more_than_their_cpu_time(tmp_path):
    clock, pages = CostClock(), 1000
    with open(tmp_path / "rows", "w+b", buffering=0) as file:
        file.write(os.urandom(pages << 12))
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        blocks, worked = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock, time.thread_time()
        began = clock.seconds()
        for page in range(pages):
            os.pread(file.fileno(), 1, page << 12)
        cost, worked = clock.seconds() - began, time.thread_time() - worked
    if resource.getrusage(resource.RUSAGE_THREAD).ru_inblock == blocks:
        pytest.skip("the temporary directory is not on a disk")
    assert cost > worked


def test_other_threads_waiting_for_a_cpu_is_left_out(tmp_path):
    own = threading.get_native_id()
    for thread, nanoseconds in ((own, 2 * 10**9), (own + 1, 5 * 10**9)):
        (tmp_path / str(thread)).mkdir()
        (tmp_path / str(thread) / "schedstat").write_text(f"1 {nanoseconds} 1\n")
    assert CpuWait(str(tmp_path), only=own).seconds() == 2
