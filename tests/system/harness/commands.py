"""Runs kvorumctl and etcdctl, and makes what they print comparable."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

from tests.conftest import environment
from tests.support import etcds
from tests.support.ctl import ctl
from tests.system.harness.cluster import ROOT
from tests.timing import HANG_SECONDS


class Printed(NamedTuple):
    code: int
    out: str
    err: str


def without_progress(text: str) -> str:
    """Remove the progress lines, which any command prints if it happens to be slow."""
    return re.sub(r"(?m)^Progress after \d+ s: .*\n", "", text)


def normalized(raw: bytes) -> str:
    """Replace ids and terms, which differ between any two clusters. Remove the log lines of clientv3 on stderr."""
    text = without_progress(raw.decode("utf-8", "backslashreplace"))
    text = re.sub(r'("(?:cluster_id|member_id|raft_term)":)\d+', r"\1N", text)
    text = re.sub(r'("(?:ClusterID|MemberID|RaftTerm)" : )\d+', r"\1N", text)
    noise = ('{"level":"warn"', "stty:")
    return "".join(f"{line}\n" for line in text.splitlines() if not line.startswith(noise))


def etcdctl_command(endpoint: str, *words: str | Path) -> list[str]:
    return [etcds.binary("etcdctl"), f"--endpoints={endpoint}", *map(str, words)]


def kvorumctl_command(endpoint: str | None, *words: str | Path) -> list[str]:
    """With `endpoint` None, kvorumctl takes its endpoints from the environment."""
    flags = [] if endpoint is None else [f"--endpoints={endpoint}"]
    return [sys.executable, "-m", "kvorum.ctl.main", *flags, *map(str, words)]


def _run(command: list[str], stdin: bytes = b"", *, check: bool = False) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        command, input=stdin, capture_output=True, check=check, cwd=ROOT, env=environment(), timeout=4 * HANG_SECONDS
    )


def etcdctl(endpoint: str, *words: str | Path, stdin: bytes = b"", check: bool = False) -> Printed:
    """Run etcdctl. With `check`, a failure raises CalledProcessError."""
    done = _run(etcdctl_command(endpoint, *words), stdin, check=check)
    return Printed(done.returncode, normalized(done.stdout), normalized(done.stderr))


def etcdctl_json(endpoint: str, *words: str) -> Any:
    """The parsed response, with its ids and terms. A failure raises CalledProcessError."""
    return json.loads(_run(etcdctl_command(endpoint, *words, "-w", "json"), check=True).stdout)


def kvorumctl(endpoint: str, *words: str | Path, stdin: bytes = b"") -> Printed:
    """Run kvorumctl in the test's own process, which is faster than starting one."""
    code, out, err = ctl(f"--endpoints={endpoint}", *map(str, words), stdin=stdin)
    return Printed(code, normalized(out), normalized(err))


def kvorumctl_process(endpoint: str, *words: str | Path, stdin: bytes = b"") -> Printed:
    done = _run(kvorumctl_command(endpoint, *words), stdin)
    return Printed(done.returncode, normalized(done.stdout), normalized(done.stderr))
