"""Runs seeds, and prints those that fail."""

from __future__ import annotations

import argparse
import sys

from tests.simulation.costs.scenarios import draw, failure, run


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.costs", description=__doc__)
    parser.add_argument("seeds", help="a seed, or FIRST-LAST")
    parser.add_argument("--trace", action="store_true", help="print connections and logs, and stop at a failure")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    failures = 0
    for seed in seeds:
        if arguments.trace:
            print(draw(seed))
            run(draw(seed), seed, print)
        elif reason := failure(seed):
            failures += 1
            print(f"seed {seed}: {draw(seed)}\n{reason}\n", flush=True)
    print(f"{failures} of {len(seeds)} seeds failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
