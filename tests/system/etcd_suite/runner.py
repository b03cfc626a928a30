"""Runs etcd's own end-to-end tests (`go.etcd.io/etcd/tests/v3/common`) against kvorum.

    python -m tests.system.etcd_suite.runner DIRECTORY TestAlarm TestKVPut/NoTLS     # some of them; logs in DIRECTORY

The suite starts the program `etcd` in its `--bin-dir` and uses the real etcdctl as the client. Here `etcd` is a script
that runs `kvorum node` with the same arguments.

Each test function runs in a process of its own, so a panic ends no other test. That process has its own network
namespace, because the suite uses fixed ports, and its own PID namespace, so that no node outlives it.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from tests import etcd_build, skips
from tests.conftest import environment

TIMEOUT_SECONDS = 900
"""For one test function with all its cases. Most cases have a timeout of their own, of 10 to 30 s."""

CORES_PER_FUNCTION = 3
"""A case starts three members at once, and their start counts against its timeout."""

ISOLATED = [
    *("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"),
    *("sh", "-c", 'ip link set lo up && "$@"; exit', "sh"),  # the shell stays as PID 1 and reaps orphans
]

WRAPPER = """#!/bin/sh
exec {kvorum} node "$@"
"""

MARKER = re.compile(r"\x16(?:=== (?:RUN|NAME|CONT) +|--- (?P<verdict>PASS|FAIL|SKIP): )(?P<name>\S*)")
"""A line by which a Go test program with `-test.v=test2json` reports a verdict, or whose output follows."""


class Case(NamedTuple):
    """A test function or a subtest. `verdict` is PASS, FAIL or SKIP."""

    verdict: str
    output: str


def parse(log: str) -> dict[str, Case]:
    """The cases in the output of a Go test program. One that began and has no verdict, as after a panic, has failed."""
    verdicts: dict[str, str] = {}
    lines: dict[str, list[str]] = {"": []}
    name = ""
    for line in log.split("\n"):
        if marker := MARKER.search(line):
            name = marker["name"]
            lines.setdefault(name, [])
            if marker["verdict"]:
                verdicts[name] = marker["verdict"]
        else:
            lines[name].append(line)
    return {name: Case(verdicts.get(name, "FAIL"), "\n".join(output)) for name, output in lines.items() if name}


class Suite:
    """The built suite. Skips the test without Go or namespaces. The logs are written to `directory`."""

    def __init__(self, directory: Path) -> None:
        if subprocess.run([*ISOLATED, "true"], check=False).returncode:
            skips.lacking("network and PID namespaces, or `ip`")
        self._program, self._source = etcd_build.common_tests()
        self._directory = directory
        self._bin = directory / "bin"
        self._bin.mkdir(parents=True, exist_ok=True)
        kvorum = shlex.quote(str(Path(sys.executable).with_name("kvorum")))
        (self._bin / "etcd").write_text(WRAPPER.format(kvorum=kvorum))
        (self._bin / "etcd").chmod(0o755)
        (self._bin / "etcdctl").unlink(missing_ok=True)
        (self._bin / "etcdctl").symlink_to(etcd_build.program("etcdctl"))

    def functions(self) -> list[str]:
        """The names of all test functions."""
        command = [self._program, "-test.list=^Test"]
        return subprocess.run(command, cwd=self._source, check=True, stdout=subprocess.PIPE, text=True).stdout.split()

    def run(self, names: Sequence[str]) -> dict[str, Case]:
        """Run these test functions or subtests, and return all their cases."""
        at_once = max(1, len(os.sched_getaffinity(0)) // CORES_PER_FUNCTION)
        with ThreadPoolExecutor(at_once) as pool:
            return {name: case for cases in pool.map(self._run_one, names) for name, case in cases.items()}

    def _run_one(self, name: str) -> dict[str, Case]:
        pattern = "/".join(f"^{re.escape(part)}$" for part in name.split("/"))
        flags = ["-test.v=test2json", f"-test.run={pattern}", f"-test.timeout={TIMEOUT_SECONDS}s"]
        log = self._directory / f"{quote(name, safe='')}.log"
        with tempfile.TemporaryDirectory() as temporary, log.open("wb") as output:
            subprocess.run(
                [*ISOLATED, self._program, *flags, f"--bin-dir={self._bin}"],
                cwd=self._source,
                env=environment(TMPDIR=temporary),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                check=False,  # the verdicts say more than the exit code
            )
        text = log.read_text(errors="replace")
        return {name: Case("FAIL", text)} | parse(text)


def main(directory: str, *names: str) -> int:
    suite = Suite(Path(directory).resolve())
    cases = suite.run(names or suite.functions())
    for name, case in cases.items():
        print(case.verdict, name)
    return any(case.verdict == "FAIL" for case in cases.values())


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
