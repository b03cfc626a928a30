"""`pytest -p tests.cpu_time` measures the CPU time of each test, with all processes that the test starts.

The run ends with the most expensive files, and build/cpu-time.tsv has every test. A fixture of a wider scope counts for
the test that is running. Each pytest process moves into a cgroup of its own, which needs root: getrusage(2) would miss
the processes of a killed node.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

FILES_SHOWN = 40
TABLE = Path(__file__).parents[1] / "build" / "cpu-time.tsv"


class Meter:
    def __init__(self) -> None:
        self._mount = Path(tempfile.mkdtemp(prefix="cgroups-"))
        subprocess.run(["mount", "-t", "cgroup2", "cgroup2", self._mount], check=True)
        self._home = self._mount / Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
        self._own = self._home / f"pytest-{os.getpid()}"
        self._own.mkdir()
        (self._own / "cgroup.procs").write_text("0")
        self._reported = 0.0
        self._cpu, self._elapsed = Counter[str](), Counter[str]()

    def _used_since_last_call(self) -> float:
        before, self._reported = self._reported, int((self._own / "cpu.stat").read_text().split()[1]) / 1e6
        return self._reported - before

    def pytest_collection_finish(self) -> None:
        self._used_since_last_call()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator:
        report = yield
        report.cpu_seconds = self._used_since_last_call()  # xdist sends a report's attributes to the controller
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._cpu[report.nodeid] += getattr(report, "cpu_seconds", 0.0)  # the report of a crashed worker has none
        self._elapsed[report.nodeid] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        TABLE.write_text("".join(f"{cpu:.2f}\t{self._elapsed[id]:.2f}\t{id}\n" for id, cpu in self._cpu.most_common()))
        files = Counter[str]()
        for id, cpu in self._cpu.items():
            files[id.partition("::")[0]] += cpu
        terminalreporter.section(f"CPU time: {files.total():.0f} s")
        for file, cpu in files.most_common(FILES_SHOWN):
            terminalreporter.write_line(f"{cpu:7.1f} s  {file}")

    def pytest_unconfigure(self) -> None:
        for pid in (self._own / "cgroup.procs").read_text().split():
            (self._home / "cgroup.procs").write_text(pid)
        self._own.rmdir()
        subprocess.run(["umount", self._mount], check=True)
        self._mount.rmdir()


def pytest_configure(config: pytest.Config) -> None:
    if os.geteuid():
        raise pytest.UsageError("tests.cpu_time needs root")
    config.pluginmanager.register(Meter())
