"""A node logs and exports whether its workers run compiled."""

import re
from pathlib import Path

import pytest

from native import compile
from tests.system.harness.cluster import Cluster


@pytest.mark.parametrize("interpret", ["", "1"])
def test_the_reported_mode_is_that_of_the_workers(tmp_path, interpret):
    with Cluster(tmp_path, nodes=1, environment={compile.INTERPRETED: interpret}) as cluster:
        maps = [
            Path(f"/proc/{cluster.pid(0, name)}/maps").read_text() for name in ("raft", "apply", "watch", "gateway")
        ]
        (compiled,) = {"node__mypyc" in text for text in maps}
        assert compiled == (not interpret and compile.current() is not None)
        assert cluster.metric(0, "kvorum_compiled") == compiled
        (line,) = re.findall(r"running (?:compiled|interpreted).*", cluster.log(0))
    why = "INTERPRET_KVORUM is set" if interpret else "not been compiled"
    assert re.match("running compiled" if compiled else f"running interpreted.*{why}.*`make compile`", line)
