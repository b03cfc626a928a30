"""Runs `kvorum`, and holds it in the middle of its work: `python kvorum_held.py POINT INPUT ARGUMENT...`.

The points are its syncs and the starts of its progress bars, counted from 1. At POINT it prints HELD to standard error,
and waits for the end of standard input. The command reads the file INPUT instead.
"""

import itertools
import os
import sys
from contextlib import contextmanager

HELD = "held\n"


def main():
    from cluster.cli import main as cli
    from kvorum._shared.cli import progress

    points = itertools.count(1)
    fsync = os.fsync

    def reach_point():
        if next(points) == int(sys.argv[1]):
            os.write(2, HELD.encode())
            os.read(0, 1)

    def held_fsync(descriptor):
        fsync(descriptor)
        reach_point()

    @contextmanager
    def held_bar(*_):
        reach_point()
        yield lambda *_: None

    os.fsync = held_fsync
    progress.bar = held_bar
    with open(sys.argv[2]) as sys.stdin:
        return cli.main(sys.argv[3:])


if __name__ == "__main__":
    sys.exit(main())
