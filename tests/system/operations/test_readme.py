"""The example in README.md works as written. test_up.py covers `make up` and `make down`."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

from tests.conftest import environment
from tests.support import manual
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS


def test_the_example_works(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        endpoint = cluster.endpoint(0).removeprefix("tcp://")

        def run(*words: str) -> str:
            variables = environment(KVORUMCTL_ENDPOINTS=endpoint)
            done = subprocess.run(words, env=variables, capture_output=True, text=True, timeout=HANG_SECONDS)
            assert done.returncode == 0, (words, done.stderr)
            return done.stdout

        programs = str(Path(sys.executable).parent)
        put, get, status = (
            run(*shlex.split(line.replace(".venv/bin", programs))) for line in manual.commands("Example")
        )
        assert (put, get) == ("OK\n", "greeting\nhello\n")
        assert endpoint in status
        (program,) = manual.blocks(manual.section("Example"), "python")
        assert run(sys.executable, "-c", program.replace("127.0.0.1:2381", endpoint)) == "b'green'\n"
