"""Runs the commands of docs/install/sites.md: add a standby, switch to it, and return to the first site."""

from __future__ import annotations

import re
import shutil
import tomllib
from pathlib import Path

import pytest

import kvorum
from cluster.runtime.exits import Exit
from tests.support import manual
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.commands import Printed, kvorumctl
from tests.timing import HANG_SECONDS, eventually

pytestmark = pytest.mark.soak
FIRST_SITE = (0, 1, 2)
STANDBY = 3
ENDPOINTS = {"--endpoints=10.0.0.1:2381": 0, "--endpoints=10.1.0.1:2381": STANDBY}


class Operator:
    """Each command is about one node, which gets the place of the page's name, peer URL and ID."""

    def __init__(self, cluster: ChangingCluster) -> None:
        self.cluster = cluster
        self.settings: dict[int, dict[str, str]] = {}

    def ctl(self, line: str, node: int) -> Printed:
        cluster = self.cluster
        line = re.sub(r"add \w+", f"add {cluster.places[node].name}", line)
        line = re.sub(r"http://\S+", cluster.url(node), line)
        line = re.sub(r"\bID\b", lambda _: f"{cluster.id(node):x}", line)
        _, endpoint, *words = line.split()
        return kvorumctl(cluster.endpoint(ENDPOINTS[endpoint]), *words)

    def run(self, line: str, node: int) -> None:
        if line == "systemctl disable --now kvorum":
            assert self.cluster.stop(node) == 0
        elif line == "systemctl enable --now kvorum":
            self.cluster.start(node, settings=self.settings[node])
        elif line == "systemctl restart kvorum":
            assert self.cluster.stop(node) == 0
            self.cluster.start(node, settings=self.settings[node])
        else:
            eventually(lambda: self._succeeds(line, node), what=line)

    def _succeeds(self, line: str, node: int) -> bool:
        printed = self.ctl(line, node)
        print(line, printed)
        if values := re.findall(r'^[A-Z]+_(INITIAL_CLUSTER\w*)="(.*)"', printed.out, re.M):
            self.settings[node] = {name.lower().replace("_", "-"): value for name, value in values}
        return printed.code == 0

    def add_standby(self) -> None:
        add, check = manual.commands("Add a standby")
        self.run(add, STANDBY)
        self.run("systemctl enable --now kvorum", STANDBY)
        self.run(check, STANDBY)

    def put(self, node: int, key: str) -> int:
        with kvorum.client([self.cluster.endpoint(node)], discover=False, timeout=HANG_SECONDS) as client:
            return int(client.put(key, "1").header.revision)

    def keys(self, node: int) -> list[str]:
        return kvorumctl(self.cluster.endpoint(node), "get", "", "--prefix", "--keys-only").out.split()


def test_switch_to_the_standby_and_back(tmp_path: Path) -> None:
    with ChangingCluster(tmp_path, nodes=4) as cluster:
        operator = Operator(cluster)
        cluster.join(1)
        cluster.join(2)
        operator.add_standby()
        operator.put(0, "before")
        assert operator.keys(STANDBY) == ["before"]

        cluster.stop(STANDBY)
        lost_revision = operator.put(0, "lost")
        report = operator.ctl(manual.commands("Add a standby")[-1], STANDBY)
        assert report.code != 0
        assert cluster.places[STANDBY].name in report.out

        fence, *switch = manual.commands("Switch to the standby")
        for node in FIRST_SITE:
            operator.run(fence, node)
        cluster.start(STANDBY, settings=operator.settings[STANDBY], wait=False)
        eventually(lambda: cluster.http(STANDBY, "/livez")[0] == 200)
        forcing = tomllib.loads(manual.settings("Switch to the standby"))
        operator.settings[STANDBY] |= {name: str(value).lower() for name, value in forcing.items()}
        for line in switch:
            operator.run(line, STANDBY)
        assert operator.put(STANDBY, "during") > lost_revision

        cluster.members = [STANDBY]
        *rejoin, remove = manual.commands("Return to the first site")
        for node in FIRST_SITE:
            shutil.rmtree(cluster.data_dir(node))
            for line in rejoin:
                operator.run(line, node)
        operator.run(remove, STANDBY)
        assert cluster.wait(STANDBY) == Exit.REMOVED
        shutil.rmtree(cluster.data_dir(STANDBY))
        operator.add_standby()

        for node in (*FIRST_SITE, STANDBY):
            assert operator.keys(node) == ["before", "during"]
        assert [one.name for one in cluster.listed(0) if one.isLearner] == [cluster.places[STANDBY].name]
