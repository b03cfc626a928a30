"""The examples of docs/develop/python.md and docs/develop/recipes.md work on a real node."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.support import manual
from tests.system.harness.cluster import ROOT, Cluster

ENDPOINT = '"127.0.0.1:2381"'


def program_of(page: str) -> str:
    examples = manual.blocks((ROOT / page).read_text(), "python")
    assert examples
    assert all("assert " in example for example in examples)
    program = "\n".join(examples)
    assert set(re.findall(r"\.[cC]lient\((.*?)\)", program)) == {ENDPOINT}, "only the test's own node may be used"
    return program


def test_all_examples_run_in_order_without_a_warning(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        for page in ("docs/develop/python.md", "docs/develop/recipes.md"):
            command = [sys.executable, "-c", program_of(page).replace(ENDPOINT, repr(cluster.endpoint(0)))]
            done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
            assert (done.returncode, done.stderr) == (0, ""), page
