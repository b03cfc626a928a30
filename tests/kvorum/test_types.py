"""Correct programs pass `mypy --strict`: the manual's examples, the shipped ones, and those of typed/."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support import manual
from tests.support.manual import ROOT


def write_examples(folder: Path) -> list[Path]:
    """One program for each page that has examples, because they build on each other."""
    programs = []
    for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")):
        if examples := manual.blocks(page.read_text(encoding="utf-8"), "python"):
            program = folder / "_".join(page.relative_to(ROOT).with_suffix(".py").parts)
            program.write_text("\n".join(examples), encoding="utf-8")
            programs.append(program)
    return programs


def test_correct_programs_pass_mypy(tmp_path: Path) -> None:
    pages = write_examples(tmp_path)
    shipped = [*ROOT.glob("kvorum/examples/*.py"), ROOT / "bindings/minimal/client.py"]
    ordinary = list(Path(__file__).parent.glob("typed/*.py"))
    assert all((pages, shipped, ordinary))
    # In the project's folder, mypy shares the cache of `make lint`.
    command = [sys.executable, "-m", "mypy", "--strict", *pages, *shipped, *ordinary]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
