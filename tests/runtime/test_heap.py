"""The heap, in a process of its own, because its settings last."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import os
from cluster.runtime.heap import Heap

def resident_mb():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGESIZE") >> 20

heap, before = Heap(), resident_mb()
pieces = [bytes([number]) * (1 << 20) for number in range(30)]
del pieces
kept = resident_mb() - before
heap.turn()
print(kept, resident_mb() - before)
"""


def test_freed_memory_is_kept_until_it_is_released() -> None:
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=Path(__file__).parents[2])
    kept, left = map(int, said.split())
    assert kept > 25
    assert left < 5
