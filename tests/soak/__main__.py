"""`python -m tests.soak [PART...]` runs the parts of `make soak` that have not passed with their present inputs."""

from __future__ import annotations

import argparse
import fcntl
import signal
import sys
from pathlib import Path

from tests.soak.parts import PARTS
from tests.soak.runner import Runner

ROOT = Path(__file__).parents[2]


def main(arguments: list[str]) -> int:
    by_name = {part.name: part for part in PARTS}
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(by_name)} (default: all)")
    parser.add_argument("--again", type=str.lower, choices=("yes", "no"), help="also run the parts that have passed")
    parser.add_argument("--check", action="store_true", help="only check the names")
    options = parser.parse_args(arguments)
    names = dict.fromkeys(" ".join(options.parts).replace(",", " ").lower().split() or by_name)
    if unknown := [name for name in names if name not in by_name]:
        parser.error(f"there is no part {unknown[0]!r}; the parts are {', '.join(by_name)}")
    if options.check:
        return 0
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP):
        if number == signal.SIGINT or signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(number, signal.default_int_handler)
    runner = Runner(ROOT, PARTS)
    with (runner.folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            parser.error("another `make soak` is running in this clone")
        try:
            chosen = [by_name[name] for name in names]
            return 0 if runner.run(chosen, again=options.again == "yes") else 1
        except KeyboardInterrupt:
            print("Interrupted. The same command continues with the parts that have not passed.", file=sys.stderr)
            return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
