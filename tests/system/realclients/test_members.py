"""Changes of the membership: etcdctl 3.5 and 3.4, kvorumctl, and the JSON API, on kvorum and on etcd.

Every test leaves the three members that it found. The members that are added never start. At the end, two of the old
ones are removed.

kvorum intentionally differs in these cases, which are left out here:

- A learner can be added while a voter is unreachable, because it may have to replace that voter.
- A voter can be added while another is unreachable, if the reachable ones are a quorum afterwards. etcd 3.7 does the
  same, but 3.5 refuses. tests/replica/test_peers.py has the cases.
- A peer URL has a host and a port.
- After `member update`, a learner is still a learner. etcd 3.5 lists it as a voter.
- MemberUpdate refuses malformed URLs. etcd 3.5 takes them, and all of its members crash.
"""

from __future__ import annotations

import itertools
import json
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import pytest

from cluster.cli import local
from cluster.runtime.exits import Exit
from tests import skips
from tests.support.etcds import Etcd, binary
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import kvorumctl_command
from tests.system.harness.json_api import Asker
from tests.system.realclients.etcdctl import DEBIAN, Ctl, Step, Told, no
from tests.system.realclients.pairs import etcd

PORTS = itertools.count(1001)
"""Nobody listens there. etcd makes a member's id of its URL and the second, so a URL can't be added again at once. In
the commands, {url} is a new one for each `member add`, and {other} is always the same: no member is added with it."""

WRONG = [
    no("member add"),
    no("member add x"),
    no("member add x y --peer-urls={other}"),
    no("member remove"),
    no("member remove 1 2"),
    no("member remove 1234"),
    no("member update"),
    no("member update 1234"),
    no("member update 1234 --peer-urls={other}"),
    no("member promote"),
    no("member promote 1234"),
    no("member promote {node1-id}"),
]
BAD_IDS = [no("member remove xyz"), no("member remove 12345678901234567")]
BAD_URLS = [
    no(f"member {command} --peer-urls={url}")
    for command in ("add x", "update 1234")
    for url in (
        "",
        "nonsense",
        "127.0.0.1:1001",
        "http://127.0.0.1",
        "ftp://127.0.0.1:1001",
        "http://127.0.0.1:1001/path",
        "http://127.0.0.1:port",
    )
]
CHANGES = [
    Step("member list"),
    Step("member list -w fields"),
    Step("member add l --learner --peer-urls={url}"),
    Step("member list"),
    no("member add m --learner --peer-urls={other}"),
    no("member promote {new}"),
    Step("member remove {new}"),
    no("member remove {new}"),
    no("member promote {new}"),
    no("member update {new} --peer-urls={url}"),
    Step("member add l --learner --peer-urls={url} -w json"),
    Step("member remove {new} -w json"),
    Step("member add v --peer-urls={url}"),
    Step("member update {new} --peer-urls={other}"),
    Step("member update {new} -w json --peer-urls={url}"),
    Step("member list"),
    Step("member list -w json"),
    Step("member remove {new}"),
    Step("member add v --peer-urls={url} -w json"),
    Step("member remove {new}"),
]


class Clusters(NamedTuple):
    kvorum: Cluster
    etcd: Etcd

    def ctls(self, client: str) -> tuple[Ctl, Ctl]:
        ctls = self._ctls(client)
        for ctl in ctls:
            ctl.vocabulary["other"] = "http://127.0.0.1:1000"
        return ctls

    def _ctls(self, client: str) -> tuple[Ctl, Ctl]:
        gateways = [self.kvorum.gateway(node) for node in range(3)]
        if client == "kvorumctl":
            return KvorumCtl(self.kvorum.endpoints), Ctl(binary("etcdctl"), self.etcd.endpoints)
        program = str(DEBIAN) if client == "3.4" else binary("etcdctl")
        return Ctl(program, gateways), Ctl(program, self.etcd.endpoints)


class KvorumCtl(Ctl):
    """kvorumctl, which takes etcdctl's commands."""

    def __init__(self, endpoints: list[str]) -> None:
        super().__init__("", endpoints)

    def _command(self, words: list[str], *, everywhere: bool = False) -> list[str]:
        endpoints = ",".join(self.endpoints) if everywhere else self.endpoints[0]
        return kvorumctl_command(endpoints, "--command-timeout=40s", *words)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clusters]:
    directory = tmp_path_factory.mktemp("members")
    with etcd(directory / "etcd") as theirs, Cluster(directory / "kvorum", shared=True) as ours:
        both = Clusters(ours, theirs)
        real = both.ctls("3.5")[1]
        time.sleep(4)  # etcd lets its members change only when they have known each other for 5 seconds
        trial = f"member add v --peer-urls=http://127.0.0.1:{next(PORTS)}"
        eventually(lambda: not told(real, trial).code, what="etcd takes changes")
        assert not told(real, "member remove {new}").code
        yield both


@pytest.fixture
def clusters(running: Clusters) -> Clusters:
    """etcd's first member leads, because any other repeats the promotion of a removed member until it times out."""
    assert not running.ctls("3.5")[1].do("move-leader {node1-id}", everywhere=True).code
    return running


def told(ctl: Ctl, command: str) -> Told:
    """Run a command. Then {new} is the member that has not started."""
    received = ctl.do(command)
    if command.startswith("member add") and not received.code:
        for member in json.loads(ctl._run(["member", "list", "-w", "json"], "").stdout)["members"]:
            if "name" not in member:
                ctl.vocabulary["new"] = f"{member['ID']:x}"
    return received._replace(lines=[line for line in map(ordered, received.lines) if line])


def ordered(line: str) -> str:
    """The members in the order of their names: they are listed by id, and a new one gets any id. Without what
    kvorumctl says differently."""
    if line.startswith('{"level":"warn"'):
        return ""
    line = re.sub("^KVORUM_", "ETCD_", re.sub("  +", " ", line))  # an id may be shorter
    for list, separator in (
        (r'(?<="members":\[)(.*)(?=\])', r"(?<=\}),(?=\{)"),
        ('(?<=INITIAL_CLUSTER=")(.*)(?=")', ","),
    ):
        line = re.sub(list, lambda found, by=separator: ",".join(sorted(re.split(by, found[1]))), line)
    return line


def play(ctls: tuple[Ctl, Ctl], steps: list[Step]) -> None:
    with ThreadPoolExecutor(2) as pool:
        for step in steps:
            if step.command.startswith("member add") and not step.refused:
                url = f"http://127.0.0.1:{next(PORTS)}"
                for ctl in ctls:
                    ctl.vocabulary["url"] = url
            mine, real = pool.map(lambda ctl: told(ctl, step.command), ctls)  # noqa: B023
            if "member list" in step.command:
                mine, real = (received._replace(lines=sorted(received.lines)) for received in (mine, real))
            if isinstance(ctls[0], KvorumCtl):  # it omits a revision of 0, as etcdctl 3.7 does
                real = real._replace(lines=[line for line in real.lines if line != '"Revision" : 0'])
            assert mine == real, (mine, real)
            assert bool(real.code) == step.refused, real


@pytest.mark.soak
@pytest.mark.parametrize(
    ("client", "steps"),
    [
        pytest.param(client, steps, id=f"{client}-{name}")
        for client in ("3.5", "3.4", "kvorumctl")
        for name, steps in (("wrong", WRONG), ("malformed", BAD_IDS + BAD_URLS), ("changes", CHANGES))
        if (client, name) != ("kvorumctl", "malformed")  # it has texts of its own: tests/kvorum/ctl/scripts/refused.txt
    ],
)
def test_commands(clusters: Clusters, client: str, steps: list[Step]) -> None:
    if client == "3.4" and not DEBIAN.exists():
        skips.lacking("etcdctl 3.4: apt-get install etcd-client")
    play(clusters.ctls(client), steps)


JSON = [
    ("list", {}),
    ("list", {"linearizable": True}),
    ("add", {"peerURLs": ["nonsense"]}),
    ("add", {"peerURLs": ["http://127.0.0.1:900"], "isLearner": True}),
    ("add", {"peerURLs": ["http://127.0.0.1:901"], "isLearner": True}),
    ("promote", {"ID": "NEW"}),
    ("remove", {"ID": "NEW"}),
    ("remove", {"ID": "NEW"}),
    ("remove", {}),
    ("remove", {"ID": "xyz"}),
    ("promote", {"ID": "77"}),
    ("update", {"ID": "77", "peerURLs": ["http://127.0.0.1:901"]}),
    ("add", {"peerURLs": ["http://127.0.0.1:902"]}),
    ("update", {"ID": "NEW", "peerURLs": ["http://127.0.0.1:901"]}),
    ("remove", {"ID": "NEW"}),
]


@pytest.mark.soak
def test_json(clusters: Clusters) -> None:
    """/v3/cluster/member/*."""
    received = []
    for port in (clusters.kvorum.places[0].port + local.STEP_GATEWAY, clusters.etcd.port):
        asker, new, answers = Asker(port), "0", list[Any]()
        for call, request in JSON:
            body = json.dumps(request).replace("NEW", new)
            status, kind, lines = asker.post(f"cluster/member/{call}", body)
            if call == "add" and status == 200:
                new = lines[0]["member"]["ID"]
            answers.append((call, request, status, kind, [nameless(line) for line in lines]))
        asker.close()
        received.append(answers)
    assert received[0] == received[1]


def nameless(answer: dict[str, Any]) -> dict[str, Any]:
    """Without ids, and without the members that have started: their addresses differ."""
    unstarted = [member for member in answer.get("members", []) if "name" not in member]
    for member in (*unstarted, answer.get("member", {})):
        member.pop("ID", None)
    return {**answer, "members": unstarted}


@pytest.mark.soak
def test_started_members_are_removed(clusters: Clusters) -> None:
    """All but the last one. This must be the last test here."""
    ctls = clusters.ctls("3.5")
    play(ctls, [Step("member remove {node3-id}")])
    assert clusters.kvorum.wait(2) == Exit.REMOVED
    play(ctls, [no("member remove {node3-id}"), Step("member remove {node2-id} -w json")])
    assert clusters.kvorum.wait(1) == Exit.REMOVED
    play(ctls, [no("member remove {node1-id}"), Step("member list -w json"), Step("put a 1")])
