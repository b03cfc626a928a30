"""Runs an operator's random or given steps, and prints those that fail."""

from __future__ import annotations

import argparse
import sys

from tests.simulation.mistakes.sequences import draw, failure, run, shorten


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mistakes", description=__doc__)
    parser.add_argument("seeds", help="a seed, or FIRST-LAST")
    parser.add_argument("--steps", help="instead of random ones, such as 'plan 3 token; start; wait 2; wipe n1'")
    parser.add_argument("--trace", action="store_true", help="print the steps and the logs, and stop at a failure")
    parser.add_argument("--shorten", action="store_true", help="leave out the steps that a failure does not need")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    failures = 0
    for seed in seeds:
        steps = arguments.steps or draw(seed)
        if arguments.trace:
            run(steps, seed, print)
        elif reason := failure(steps, seed):
            failures += 1
            if arguments.shorten:
                steps = shorten(steps, seed)
                reason = failure(steps, seed)
            print(f"seed {seed}: {steps}\n{reason}\n", flush=True)
    print(f"{failures} of {len(seeds)} sequences failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
