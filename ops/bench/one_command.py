"""The CPU time of one `get` of kvorumctl and of etcdctl. A row of the section `everyday`.

`python -m ops.bench.one_command` prints this row alone.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

from ops.bench import page, runs
from ops.bench.figures import Goal, Row, Table
from ops.bench.systems import Cluster, running
from tests import etcd_build

COMMANDS, ROUNDS = 10, 7


def row(clusters: Mapping[str, Cluster], rounds: int) -> Row:
    """Run both programs in turns, each against the first member of its own cluster."""
    etcdctl = [str(etcd_build.program("etcdctl")), f"--endpoints={clusters['etcd'].members[0].endpoint}"]
    kvorumctl = [
        str(Path(sys.executable).with_name("kvorumctl")),
        f"--endpoints={clusters['kvorum'].members[0].native}",
    ]
    with tempfile.TemporaryDirectory() as bytecode:  # an installation has its bytecode, whereas a checkout may not
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": bytecode}
        _get(kvorumctl, environment)
        turns = [(_cpu_seconds(etcdctl, environment), _cpu_seconds(kvorumctl, environment)) for _ in range(rounds)]
    theirs, ours = map(list, zip(*turns, strict=True))
    return Row("CPU time of one command", "s", theirs, ours, goal=Goal(10))


def _get(program: list[str], environment: Mapping[str, str]) -> None:
    subprocess.run([*program, "get", "key-00000001"], check=True, stdout=subprocess.DEVNULL, env=environment)


def _cpu_seconds(program: list[str], environment: Mapping[str, str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    for _ in range(COMMANDS):
        _get(program, environment)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) / COMMANDS


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        running("etcd", 1, Path(directory)) as etcd,
        running("kvorum", 1, Path(directory)) as kvorum,
    ):
        table = Table("one command", "", [row({"etcd": etcd, "kvorum": kvorum}, ROUNDS)])
    print(page.render(table.name, [runs.summarize(table)]))


if __name__ == "__main__":
    main()
