"""`python -m ops.bench.tools [NAME ...]` runs some cases of the section, and records nothing."""

from __future__ import annotations

import argparse
import os
import tempfile
from pathlib import Path

from ops.bench import page, runs, section
from ops.bench.systems import ROOT
from ops.bench.tools import FACTOR, KEYS, QUICK_KEYS, tables
from ops.bench.tools.cases import CASES


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.tools", description="Run cases, and record nothing.")
    parser.add_argument("names", nargs="*", metavar="NAME", help="such as 'backup verify', /undo or Lock; default: all")
    parser.add_argument("--keys", type=int, nargs="+", default=[KEYS, KEYS * FACTOR], help="default: %(default)s")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - {case.name for case in CASES}:
        parser.error(f"no such case: {', '.join(sorted(unknown))}; see ops/bench/tools/cases.py")
    if any(keys <= 0 or keys % QUICK_KEYS for keys in arguments.keys):
        parser.error(f"--keys must be positive multiples of {QUICK_KEYS}")
    cases = [case for case in CASES if case.name in arguments.names] or CASES
    os.environ.update(section.environment())
    section.interrupt_on_signals()
    (ROOT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="tools-", dir=ROOT / "build") as directory:
        for table in tables(cases, arguments.keys, Path(directory)):
            print("", page.render(table.name, [runs.summarize(table)]), sep="\n")


if __name__ == "__main__":
    main()
