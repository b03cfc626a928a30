"""What the result of a part depends on.

The inputs are the interpreter, VARIABLES and every file that git does not ignore, with three exceptions: the test
files of other parts, which no file may import (tests/test_layout.py), and the manual and RECORDS, if the part does not
read them. So a new kind of file is an input of every part.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Sequence
from fnmatch import fnmatch
from pathlib import Path

from tests.soak import results
from tests.soak.parts import Part, files_of

VARIABLES = ("CFLAGS", "MORE_ETCDS")
RECORDS = (
    "CHANGELOG.md",
    "docs/internals/benchmarks.md",
    "ops/bench/runs.jsonl",
    "docs/*/*.png",
    "docs/*/*.svg",
    "ops/grafana/*.png",
)
"""The files that describe a release, and so change last: its changelog, benchmarks and pictures."""


def checksums(parts: Sequence[Part], root: Path) -> dict[Part, str]:
    """Of each part's inputs. Without git, each call gives new checksums, so no earlier result is trusted."""
    files = {path.relative_to(root).as_posix(): _fingerprint(path) for path in results.sources(root)}
    if not files:
        return dict.fromkeys(parts, results.version(root))
    owners = {file: part for part in parts for file in files_of(part, parts, root)}
    interpreter = (sys.version, str(Path(sys.executable).resolve()))
    variables = [os.environ.get(name) for name in VARIABLES]

    def checksum(part: Part) -> str:
        inputs = [(name, files[name]) for name in sorted(files) if _is_input(name, owners.get(name), part)]
        return hashlib.sha256(repr((interpreter, variables, inputs)).encode()).hexdigest()

    return {part: checksum(part) for part in parts}


def of_packages(root: Path) -> str:
    """The checksum of all that can change a package: the interpreter, the compiler's flags, and all but the tests."""
    paths = sorted(path for path in results.sources(root) if not path.is_relative_to(root / "tests"))
    if not paths:
        return results.version(root)
    files = [(path.relative_to(root), _fingerprint(path)) for path in paths]
    return hashlib.sha256(repr((sys.version, os.environ.get("CFLAGS"), files)).encode()).hexdigest()


def _is_input(name: str, owner: Part | None, part: Part) -> bool:
    if owner is not None:
        return owner == part or name.removeprefix("tests/").startswith(part.also_runs)
    if any(fnmatch(name, pattern) for pattern in RECORDS):
        return part.reads_records
    is_page = name.endswith(".md") and (name.startswith("docs/") or "/" not in name)
    return part.reads_manual or not is_page


def _fingerprint(path: Path) -> tuple[int, str]:
    content = bytes(path.readlink()) if path.is_symlink() else path.read_bytes()
    return path.lstat().st_mode, hashlib.sha256(content).hexdigest()
