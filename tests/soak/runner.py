"""Runs the parts. The steps of a part are its builds, and a run of pytest for each of STAGES.

Parts without a lane run one after the other. The others come last, and overlap:

    their builds and timed cases, one at a time ─┬─ the other tests of the parts that wait
                                                 └─ the other tests of the parts that compute

So no other part runs beside a build or a timed case. There are no threads: a step is a generator that yields while its
process runs, and stops that process when it is closed.

No failure stops another step. A part's old result is removed before it starts and the new one is written at its end, so
an interrupted part has not passed. A part with a skipped test is incomplete, and has not passed either.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Generator, Sequence
from pathlib import Path

import pytest

from tests import timing
from tests.soak import inputs, results
from tests.soak.parts import Part, files_of
from tests.soak.results import Result

PYTEST = [sys.executable, "-m", "pytest"]
STAGES = {
    "parallel": "soak and not machine and not alone",
    "machine": "soak and machine and not alone",
    "idle": "alone and not fuzz",
    "alone": "alone and not fuzz",
}
"""The marks that each stage selects. The last two divide the files among them."""
BUILD = """
import pkgutil, sys, pytest
try:
    pkgutil.resolve_name(sys.argv[1])()
except pytest.skip.Exception as reason:  # the tests that need it are skipped, and say why
    print(reason)
"""
OVERRIDES = ("PYTEST_ADDOPTS", "KVORUM_SEQUENCES", "KVORUM_TEST_PACKAGES", "KUBE_APISERVER", "INTERPRET_KVORUM")
"""Variables that change what is tested. They are removed, because a result stands for its inputs."""
STEP_SECONDS_MAX = 3600.0
"""For a build or a run of pytest. A test's own timeout comes first, unless the test hangs in C or in its clean-up."""
CLEAN_UP_SECONDS = 30.0
POLL_SECONDS = 0.05

Steps = Generator[None, None, None]


class Runner:
    def __init__(self, root: Path, parts: Sequence[Part]) -> None:
        self._root = root
        self._parts = parts
        self._times = results.modification_times(root)
        self._version = results.version(root)
        self._inputs = inputs.checksums(parts, root)
        self._started: dict[Part, Result] = {}
        self._running: set[Part] = set()
        self.folder = root / "build" / "soak"
        self.folder.mkdir(parents=True, exist_ok=True)

    def run(self, chosen: Sequence[Part], *, again: bool = False, overlap: bool = True) -> bool:
        """Run the chosen parts that have not passed, and print the table of all. Returns whether they have passed."""
        began = time.monotonic()
        pending = [part for part in chosen if again or not self._has_passed(part)]
        for part in chosen:
            if part not in pending:
                print(f"{part.name}: has passed with the same inputs; AGAIN=yes repeats it", flush=True)
        try:
            self._schedule(pending, overlap)
        finally:
            table = results.table({part: results.load(self._file(part, ".json")) for part in self._parts}, self._inputs)
            (self.folder / "table.txt").write_text(f"{table}\n")
            print(f"\nThis run took {results.clock(time.monotonic() - began)}.")
            print(f"The logs are in {self.folder.relative_to(self._root)}/.\n{table}", flush=True)
        return all(map(self._has_passed, chosen))

    def _schedule(self, parts: Sequence[Part], overlap: bool) -> None:
        waiting = [part for part in parts if part.lane == "waits"]
        computing = [part for part in parts if part.lane == "computes"]
        overlapping = waiting + computing if overlap and waiting and computing else []
        for part in parts:
            if part not in overlapping:
                _drive(self._start(part))
                _drive(self._finish([part], *STAGES))
        for part in overlapping:
            _drive(self._start(part))
            _drive(self._test(part, "idle"))
            _drive(self._test(part, "alone"))
        if overlapping:
            _drive(self._finish(waiting, "parallel", "machine"), self._finish(computing, "parallel", "machine"))

    def _file(self, part: Part, suffix: str) -> Path:
        return self.folder / f"{part.name}{suffix}"

    def _has_passed(self, part: Part) -> bool:
        result = results.load(self._file(part, ".json"))
        return result is not None and result.inputs == self._inputs[part] and result.verdict == "passed"

    def _start(self, part: Part) -> Steps:
        """Remove the old result, and run the builds."""
        for old in self.folder.glob(f"{part.name}.*"):
            old.unlink()
        result = self._started[part] = Result(inputs=self._inputs[part], version=self._version)
        log = self._file(part, ".log")
        print(f"{part.name}: running; its output goes to {log.relative_to(self._root)}", flush=True)
        began = time.monotonic()
        for build in part.builds:
            if code := (yield from self._execute([sys.executable, "-c", BUILD, build], log)):
                result.errors.append(f"the build {build} {_ending(code)}")
        result.build_seconds = time.monotonic() - began

    def _finish(self, parts: Sequence[Part], *stages: str) -> Steps:
        """For one part after the other, run its remaining stages and save its result."""
        for part in parts:
            self._running.add(part)
            for running in self._running:
                self._started[running].overlapped |= len(self._running) > 1
            for stage in stages:
                yield from self._test(part, stage)
            self._running.remove(part)
            self._save(part)

    def _test(self, part: Part, stage: str) -> Steps:
        files = files_of(part, self._parts, self._root)
        idle_files = [file for file in files if file.removeprefix("tests/").startswith(part.idle)]
        if stage == "idle":
            files = idle_files
        elif stage == "alone":
            files = [file for file in files if file not in idle_files]
        if not files:
            return
        result = self._started[part]
        junit = self._file(part, f".{stage}.xml")
        command = [*PYTEST, "-m", STAGES[stage], "--continue-on-collection-errors"]
        command += [f"--junitxml={junit}", "-ojunit_family=xunit1"]
        command += _parallel_options(part, stage)
        began = time.monotonic()
        code = yield from self._execute([*command, *files], self._file(part, ".log"))
        result.test_seconds += time.monotonic() - began
        if junit.exists():
            result.add_report(junit)
        explained = code in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED) or (
            code == pytest.ExitCode.TESTS_FAILED and result.failed
        )
        if not explained or not junit.exists():
            result.errors.append(f"pytest ({stage}) {_ending(code)}")

    def _save(self, part: Part) -> None:
        result = self._started.pop(part)
        if not (result.passed or result.failed or result.skipped):
            result.errors.append("no test has run")
        if results.modification_times(self._root) != self._times:
            result.errors.append("the sources have changed during the run")
        result.save(self._file(part, ".json"))
        seconds = result.build_seconds + result.test_seconds
        print(f"{part.name}: {result.verdict} after {results.clock(seconds)}", flush=True)

    def _execute(self, command: list[str], log: Path) -> Generator[None, None, int]:
        """Returns the exit code, or -SIGALRM after STEP_SECONDS_MAX. Leaves nothing of its process group running."""
        environment = {name: text for name, text in os.environ.items() if name not in OVERRIDES}
        with log.open("ab") as output:
            process = subprocess.Popen(
                command,
                cwd=self._root,
                env=environment | {"PYTHONUNBUFFERED": "1", timing.ENFORCE: "1"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            deadline = time.monotonic() + STEP_SECONDS_MAX
            while process.poll() is None:
                if time.monotonic() > deadline:
                    return -signal.SIGALRM
                yield
            return process.returncode
        finally:
            try:
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, signal.SIGINT)  # fixtures remove their mounts and namespaces
                    process.wait(CLEAN_UP_SECONDS)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def _drive(*lanes: Steps) -> None:
    """Run the lanes side by side until all have ended. An exception stops the processes of all."""
    with contextlib.ExitStack() as stack:
        for lane in lanes:
            stack.callback(lane.close)
        for _ in itertools.zip_longest(*lanes):
            time.sleep(POLL_SECONDS)


def _parallel_options(part: Part, stage: str) -> list[str]:
    cores = str(len(os.sched_getaffinity(0)))
    if stage == "idle":
        return ["-n", cores, "--maxschedchunk=1"]
    if stage == "parallel":
        # Tests that never wait gain nothing from more workers than cores, and would starve the other lane.
        workers = cores if part.lane == "computes" else "auto"
        return ["-n", workers, "--dist", "loadgroup", "--no-loadscope-reorder"]
    return []


def _ending(code: int) -> str:
    if code == -signal.SIGALRM:
        return f"was stopped after {results.clock(STEP_SECONDS_MAX)}"
    return f"has ended with exit code {code}"
