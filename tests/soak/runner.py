"""Runs the parts, one after the other. The steps of a part are its builds, and a run of pytest for each of STAGES.

No failure stops another step. A part's old result is removed before it starts and the new one is written at its end, so
an interrupted part has not passed. A part with a skipped test is incomplete, and has not passed either.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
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


class Runner:
    def __init__(self, root: Path, parts: Sequence[Part]) -> None:
        self._root = root
        self._parts = parts
        self._times = results.modification_times(root)
        self._version = results.version(root)
        self._inputs = inputs.checksums(parts, root)
        self.folder = root / "build" / "soak"
        self.folder.mkdir(parents=True, exist_ok=True)

    def run(self, chosen: Sequence[Part], *, again: bool = False) -> bool:
        """Run the chosen parts that have not passed, and print the table of all. Returns whether they have passed."""
        began = time.monotonic()
        pending = [part for part in chosen if again or not self._has_passed(part)]
        for part in chosen:
            if part not in pending:
                print(f"{part.name}: has passed with the same inputs; AGAIN=yes repeats it", flush=True)
        try:
            for part in pending:
                self._run_part(part)
        finally:
            table = results.table({part: results.load(self._file(part, ".json")) for part in self._parts}, self._inputs)
            (self.folder / "table.txt").write_text(f"{table}\n")
            print(f"\nThis run took {results.clock(time.monotonic() - began)}.")
            print(f"The logs are in {self.folder.relative_to(self._root)}/.\n{table}", flush=True)
        return all(map(self._has_passed, chosen))

    def _file(self, part: Part, suffix: str) -> Path:
        return self.folder / f"{part.name}{suffix}"

    def _has_passed(self, part: Part) -> bool:
        result = results.load(self._file(part, ".json"))
        return result is not None and result.inputs == self._inputs[part] and result.verdict == "passed"

    def _run_part(self, part: Part) -> None:
        """Remove the old result, run the builds and the stages, and save the new result."""
        for old in self.folder.glob(f"{part.name}.*"):
            old.unlink()
        result = Result(inputs=self._inputs[part], version=self._version)
        log = self._file(part, ".log")
        print(f"{part.name}: running; its output goes to {log.relative_to(self._root)}", flush=True)
        began = time.monotonic()
        for build in part.builds:
            if code := self._execute([sys.executable, "-c", BUILD, build], log):
                result.errors.append(f"the build {build} {_ending(code)}")
        result.build_seconds = time.monotonic() - began
        for stage in STAGES:
            self._run_stage(part, stage, result)
        self._save(part, result)

    def _run_stage(self, part: Part, stage: str, result: Result) -> None:
        files = files_of(part, self._parts, self._root)
        idle_files = [file for file in files if file.removeprefix("tests/").startswith(part.idle)]
        if stage == "idle":
            files = idle_files
        elif stage == "alone":
            files = [file for file in files if file not in idle_files]
        if not files:
            return
        junit = self._file(part, f".{stage}.xml")
        command = [*PYTEST, "-m", STAGES[stage], "--continue-on-collection-errors"]
        command += [f"--junitxml={junit}", "-ojunit_family=xunit1"]
        command += _parallel_options(stage)
        began = time.monotonic()
        code = self._execute([*command, *files], self._file(part, ".log"))
        result.test_seconds += time.monotonic() - began
        if junit.exists():
            result.add_report(junit)
        explained = code in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED) or (
            code == pytest.ExitCode.TESTS_FAILED and result.failed
        )
        if not explained or not junit.exists():
            result.errors.append(f"pytest ({stage}) {_ending(code)}")

    def _save(self, part: Part, result: Result) -> None:
        if not (result.passed or result.failed or result.skipped):
            result.errors.append("no test has run")
        if results.modification_times(self._root) != self._times:
            result.errors.append("the sources have changed during the run")
        result.save(self._file(part, ".json"))
        seconds = result.build_seconds + result.test_seconds
        print(f"{part.name}: {result.verdict} after {results.clock(seconds)}", flush=True)

    def _execute(self, command: list[str], log: Path) -> int:
        """Run a step. Returns the exit code, or -SIGALRM after STEP_SECONDS_MAX. Its process group is then stopped."""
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
            return process.wait(STEP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            return -signal.SIGALRM
        finally:
            try:
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, signal.SIGINT)  # fixtures remove their mounts and namespaces
                    process.wait(CLEAN_UP_SECONDS)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def _parallel_options(stage: str) -> list[str]:
    if stage == "idle":
        return ["-n", str(len(os.sched_getaffinity(0))), "--maxschedchunk=1"]
    if stage == "parallel":
        return ["-n", "auto", "--dist", "loadgroup", "--no-loadscope-reorder"]
    return []


def _ending(code: int) -> str:
    if code == -signal.SIGALRM:
        return f"was stopped after {results.clock(STEP_SECONDS_MAX)}"
    return f"has ended with exit code {code}"
