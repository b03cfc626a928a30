"""The results of the parts, in build/soak/VERSION/, and their table."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from xml.etree import ElementTree

FAILURES_SHOWN = 20


def _git(root: Path, *arguments: str) -> bytes:
    return subprocess.check_output(["git", *arguments], cwd=root, stderr=subprocess.DEVNULL)


def _files(root: Path, *kinds: str) -> list[Path]:
    names = _git(root, "ls-files", *kinds, "--exclude-standard", "-z").split(b"\0")[:-1]
    return [path for name in names if (path := root / os.fsdecode(name)).is_file()]


def _commit(root: Path) -> str:
    """Empty unless `root` is a clone that git can read."""
    try:
        return _git(root, "rev-parse", "--short=12", "HEAD").decode().strip() if (root / ".git").exists() else ""
    except (FileNotFoundError, subprocess.CalledProcessError):
        return ""


def version(root: Path) -> str:
    """The commit, with a checksum of the uncommitted changes if there are any. Without git, each call gives a new
    version, so no earlier result is trusted."""
    if not (commit := _commit(root)):
        return f"unversioned-{time.time_ns()}"
    changes = _git(root, "diff-index", "--patch", "--binary", "HEAD")
    changes += b"".join(bytes(path.relative_to(root)) + path.read_bytes() for path in _files(root, "--others"))
    return f"{commit}-{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit


def modification_times(root: Path) -> dict[Path, int]:
    """Of the sources. Unlike the version, they also show an edit that was undone."""
    return {path: path.stat().st_mtime_ns for path in _files(root, "--cached", "--others")} if _commit(root) else {}


@dataclass
class Result:
    """`errors` concern the part as a whole, such as a failed build. `failed` and `skipped` name tests."""

    passed: int = 0
    failed: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    build_seconds: float = 0.0
    test_seconds: float = 0.0

    @property
    def verdict(self) -> str:
        if self.failed or self.errors or not (self.passed or self.skipped):
            return "FAILED"
        return "incomplete" if self.skipped else "passed"

    def add_report(self, junit: Path) -> None:
        for case in ElementTree.parse(junit).iter("testcase"):
            name = f"{case.get('file')}::{case.get('name')}" if case.get("classname") else case.get("name")
            skipped = case.find("skipped")
            if case.find("failure") is not None or case.find("error") is not None:
                if name not in self.failed:  # a failed teardown is reported separately
                    self.failed.append(name)
            elif skipped is not None and skipped.get("type") != "pytest.xfail":
                self.skipped.append(f"{name}: {skipped.get('message')}")
            else:
                self.passed += 1

    def save(self, path: Path) -> None:
        draft = path.with_suffix(".draft")
        draft.write_text(json.dumps(asdict(self), indent=1) + "\n")
        draft.replace(path)


def load(path: Path) -> Result | None:
    """None if the part has no result, also if a power loss has damaged the file."""
    try:
        return Result(**json.loads(path.read_text()))
    except (FileNotFoundError, TypeError, ValueError):
        return None


def table(results: Mapping[str, Result | None]) -> str:
    """What went wrong in each part, and then one row for each."""

    def row(name: str, verdict: str, *numbers: object) -> str:
        return f"{name:14}{verdict:12}{''.join(f'{number:>9}' for number in numbers)}".rstrip()

    def totals(*some: Result) -> list[object]:
        counts = zip(*((one.passed, len(one.failed), len(one.skipped)) for one in some), strict=True)
        times = zip(*((one.build_seconds, one.test_seconds) for one in some), strict=True)
        return [*map(sum, counts), *(clock(sum(seconds)) for seconds in times)]

    finished = {name: result for name, result in results.items() if result}
    lines = []
    for name, result in finished.items():
        notes = [*result.errors, *(f"failed {test}" for test in result.failed)]
        notes += [f"skipped {test}" for test in result.skipped]
        lines += [f"{name}: {note}" for note in notes[:FAILURES_SHOWN]]
        if len(notes) > FAILURES_SHOWN:
            lines.append(f"{name}: and {len(notes) - FAILURES_SHOWN} more")
    lines += ["", row("part", "result", "passed", "failed", "skipped", "builds", "tests")]
    lines += [row(name, one.verdict, *totals(one)) if one else row(name, "no result") for name, one in results.items()]
    passed = sum(result.verdict == "passed" for result in finished.values())
    lines.append(row("all", f"{passed} of {len(results)}", *totals(*finished.values())))
    return "\n".join(lines)


def clock(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))
