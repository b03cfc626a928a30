"""The results of the parts, in build/soak/, and their table."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from tests.soak.parts import Part

FAILURES_SHOWN = 20


def _git(root: Path, *arguments: str) -> bytes:
    return subprocess.check_output(["git", *arguments], cwd=root, stderr=subprocess.DEVNULL)


def _files(root: Path, *kinds: str) -> list[Path]:
    names = _git(root, "ls-files", *kinds, "--exclude-standard", "-z").split(b"\0")[:-1]
    return [path for name in names if (path := root / os.fsdecode(name)).is_file() or path.is_symlink()]


def _commit(root: Path) -> str:
    """Empty unless `root` is a clone that git can read."""
    try:
        return _git(root, "rev-parse", "--short=12", "HEAD").decode().strip() if (root / ".git").exists() else ""
    except FileNotFoundError, subprocess.CalledProcessError:
        return ""


def version(root: Path) -> str:
    """The commit, with a checksum of the uncommitted changes if there are any. Without git, each call gives a new
    version, so no earlier result is trusted."""
    if not (commit := _commit(root)):
        return f"unversioned-{time.time_ns()}"
    changes = _git(root, "diff-index", "--patch", "--binary", "HEAD")
    for path in filter(Path.is_file, _files(root, "--others")):
        changes += bytes(path.relative_to(root)) + path.read_bytes()
    return f"{commit}-{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit


def sources(root: Path) -> list[Path]:
    """The files and links that git does not ignore. Empty without git."""
    return _files(root, "--cached", "--others") if _commit(root) else []


def modification_times(root: Path) -> dict[Path, int]:
    """Of the sources. Unlike the version, they also show an edit that was undone."""
    return {path: path.lstat().st_mtime_ns for path in sources(root)}


@dataclass
class Result:
    """`errors` concern the part as a whole, such as a failed build. `failed` and `skipped` name tests. `inputs`
    is the checksum for which the result is valid, and `version` the commit on which the part ran."""

    inputs: str = ""
    version: str = ""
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
    except FileNotFoundError, TypeError, ValueError:
        return None


def table(results: Mapping[Part, Result | None], inputs: Mapping[Part, str]) -> str:
    """What went wrong in each part, and then one row for each. The last row adds up the results for these `inputs`."""
    valid = {part: result for part, result in results.items() if result and result.inputs == inputs[part]}
    lines = [f"{part.name}: {problem}" for part, result in valid.items() for problem in _problems(result)]
    lines += ["", _row("part", "result", ["passed", "failed", "skipped", "builds", "tests"], "commit")]
    for part, result in results.items():
        if result is None:
            lines.append(_row(part.name, "no result", []))
        else:
            verdict = result.verdict if part in valid else "outdated"
            lines.append(_totals(part.name, verdict, [result], result.version))
    passed = sum(result.verdict == "passed" for result in valid.values())
    lines.append(_totals("all", f"{passed} of {len(results)}", list(valid.values())))
    return "\n".join(lines)


def _problems(result: Result) -> list[str]:
    problems = [*result.errors, *(f"failed {test}" for test in result.failed)]
    problems += [f"skipped {test}" for test in result.skipped]
    if len(problems) > FAILURES_SHOWN:
        problems[FAILURES_SHOWN:] = [f"and {len(problems) - FAILURES_SHOWN} more"]
    return problems


def _totals(name: str, verdict: str, results: list[Result], commit: str = "") -> str:
    numbers = [
        sum(result.passed for result in results),
        sum(len(result.failed) for result in results),
        sum(len(result.skipped) for result in results),
        clock(sum(result.build_seconds for result in results)),
        clock(sum(result.test_seconds for result in results)),
    ]
    return _row(name, verdict, numbers, commit)


def _row(name: str, verdict: str, numbers: Sequence[object], commit: str = "") -> str:
    columns = "".join(f"{number:>8}" for number in numbers)
    return f"{name:14}{verdict:10}{columns}  {commit}".rstrip()


def clock(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))
