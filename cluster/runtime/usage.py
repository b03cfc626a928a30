"""Resource usage of a process, read from /proc."""

from __future__ import annotations

import os
import time

from cluster.runtime import log

_TICKS = os.sysconf("SC_CLK_TCK")
_CLOCK_BOOTTIME = 7  # portable builds of Python may lack time.CLOCK_BOOTTIME, and resource.prlimit


def usage_of(pid: int) -> dict[str, float]:
    """The resource usage of the process `pid`. All values are 0 if the process no longer exists.

    They are: memory in bytes (proportional set size), virtual memory and its limit, CPU seconds of the process and of
    its exited children, open files and their limit, and Unix start time.
    """
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
            # The fields after the command's name, which may contain spaces. Item N is field N + 3 in proc(5).
            fields = file.read().rpartition(")")[2].split()
        with open(f"/proc/{pid}/smaps_rollup", encoding="ascii", errors="replace") as file:
            memory = next(int(line.split()[1]) << 10 for line in file if line.startswith("Pss:"))
        fds = os.stat(f"/proc/{pid}/fd").st_size or len(os.listdir(f"/proc/{pid}/fd"))  # st_size since Linux 6.2
        with open(f"/proc/{pid}/limits", encoding="ascii") as file:  # empty if the process has just ended
            limits = file.readlines()
        boot = time.time() - time.clock_gettime(_CLOCK_BOOTTIME)
    except OSError as error:
        if pid:
            log.debug(f"process {pid} ended while its usage was read: {error.strerror}")
        return dict.fromkeys(("memory", "virtual", "virtual_max", "cpu", "ended_cpu", "fds", "fds_max", "start"), 0.0)
    return {
        "memory": float(memory),
        "virtual": float(fields[20]),
        "virtual_max": _soft_limit(limits, "Max address space"),
        "cpu": (int(fields[11]) + int(fields[12])) / _TICKS,
        "ended_cpu": (int(fields[13]) + int(fields[14])) / _TICKS,
        "fds": float(fds),
        "fds_max": _soft_limit(limits, "Max open files"),
        "start": boot + int(fields[19]) / _TICKS,
    }


def _soft_limit(limits: list[str], name: str) -> float:
    """The soft limit `name` in the lines of /proc/PID/limits. "unlimited" becomes 2**64, as in etcd's metrics."""
    text = next((line.removeprefix(name).split()[0] for line in limits if line.startswith(name)), "0")
    return 2.0**64 if text == "unlimited" else float(text)
