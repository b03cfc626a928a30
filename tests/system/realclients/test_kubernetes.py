"""Kubernetes' API server on three nodes: objects, lists, watches, conflicts and compactions, while processes die."""

from __future__ import annotations

import contextlib
import itertools
import random
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.system.harness.cluster import Cluster, eventually
from tests.system.realclients.kubernetes import ApiServer, Json, Refused
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.alone]

MAPS = "/api/v1/namespaces/default/configmaps"
COMPACTION_SECONDS = 10
FLAGS = [f"--etcd-compaction-interval={COMPACTION_SECONDS}s"]
KILLED = ("raft", "apply", "watch", "gateway", "supervisor")
RESOURCE = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "boats.harbour.example"},
    "spec": {
        "group": "harbour.example",
        "scope": "Namespaced",
        "names": {"plural": "boats", "singular": "boat", "kind": "Boat"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("kubernetes"), nodes=3, shared=True) as running:
        yield running


@pytest.fixture
def api(cluster: Cluster, tmp_path: Path) -> Iterator[ApiServer]:
    """A new API server for each test, so that each finds what the previous one has stored."""
    with ApiServer(tmp_path, [f"http://{cluster.gateway(node)}" for node in range(3)], FLAGS) as server:
        yield server


def config_map(name: str, **data: str) -> Json:
    return {"metadata": {"name": name, "labels": {"test": "yes"}}, "data": data}


def test_it_stores_lists_and_deletes(api: ApiServer) -> None:
    spaces = eventually(lambda: len(api.ask("GET", "/api/v1/namespaces")["items"]) >= 4 and api, what="namespaces")
    assert spaces

    def own_service() -> str:
        with contextlib.suppress(Refused):  # the API server makes it soon after its start
            return api.ask("GET", "/api/v1/namespaces/default/services/kubernetes")["spec"]["clusterIP"]
        return ""

    assert eventually(own_service, what="the service of the API server") == "10.96.0.1"
    for number in range(250):
        api.ask("POST", MAPS, config_map(f"page-{number:03}", n=str(number)))
    names, token = list[str](), ""
    while True:
        page = api.ask("GET", MAPS, limit=100, labelSelector="test=yes", **({"continue": token} if token else {}))
        names += [item["metadata"]["name"] for item in page["items"]]
        token = page["metadata"].get("continue", "")
        if not token:
            break
    assert names == [f"page-{number:03}" for number in range(250)]
    patch = {"data": {"n": None, "more": "1"}}
    changed = api.ask("PATCH", f"{MAPS}/page-007", patch, kind="application/merge-patch+json")
    assert changed["data"] == {"more": "1"}
    api.ask("DELETE", MAPS, labelSelector="test=yes")
    assert api.ask("GET", MAPS, labelSelector="test=yes")["items"] == []


def test_one_of_two_changes_to_a_version_wins(api: ApiServer) -> None:
    api.ask("POST", MAPS, config_map("counter", n="0"))

    def add(times: int) -> int:
        """Returns how often it lost."""
        lost = 0
        while times:
            found = api.ask("GET", f"{MAPS}/counter")
            found["data"]["n"] = str(int(found["data"]["n"]) + 1)
            try:
                api.ask("PUT", f"{MAPS}/counter", found)
                times -= 1
            except Refused as refused:
                if refused.reason != "Conflict":
                    raise
                lost += 1
        return lost

    with ThreadPoolExecutor(4) as pool:
        lost = sum(pool.map(add, [10] * 4))
    assert api.ask("GET", f"{MAPS}/counter")["data"]["n"] == "40"
    assert lost > 0
    api.ask("DELETE", f"{MAPS}/counter")


def test_custom_resources(api: ApiServer) -> None:
    api.ask("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", RESOURCE)
    boats = "/apis/harbour.example/v1/namespaces/default/boats"

    def served() -> bool:
        with contextlib.suppress(Refused):
            return api.ask("GET", boats)["items"] == []
        return False

    eventually(served, what="the new resource")
    before = api.ask("GET", boats)["metadata"]["resourceVersion"]
    boat = {"apiVersion": "harbour.example/v1", "kind": "Boat", "metadata": {"name": "ada"}, "sails": 2}
    api.ask("POST", boats, boat)
    (event,) = itertools.islice(api.watch(boats, before, seconds=30), 1)
    assert (event["type"], event["object"]["sails"]) == ("ADDED", 2)


def test_versions_before_a_compaction_are_gone(api: ApiServer) -> None:
    old = api.ask("GET", MAPS)["metadata"]["resourceVersion"]

    def expired() -> bool:
        api.ask("POST", MAPS, config_map("tick"))
        api.ask("DELETE", f"{MAPS}/tick")
        try:
            api.ask("GET", MAPS, limit=1, resourceVersion=old, resourceVersionMatch="Exact")
        except Refused as refused:
            return (refused.code, refused.reason) == (410, "Expired")
        time.sleep(0.5)  # each attempt writes, and the compaction is seconds away
        return False

    eventually(expired, timeout=2 * HANG_SECONDS, what="the compaction")


class Writers:
    """Threads that create, change and delete config maps during a `with` block. `there` is what must be left: the
    version of each object as acknowledged, None if it was deleted. After a failure it is read again."""

    def __init__(self, api: ApiServer, count: int = 4) -> None:
        self.there: dict[str, str | None] = {}
        self.done = self.failed = 0
        self._api, self._over = api, threading.Event()
        self._errors: list[BaseException] = []
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(count)]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()
        assert self._errors == []

    def _run(self, number: int) -> None:
        dice = random.Random(number)
        try:
            for turn in itertools.count():
                if self._over.is_set():
                    return
                self._change(f"w{number}-{dice.randrange(10)}", str(turn), dice)
        except BaseException as error:
            self._errors.append(error)

    def _change(self, name: str, turn: str, dice: random.Random) -> None:
        try:
            if self.there.get(name) is None:
                answer = self._api.ask("POST", MAPS, config_map(name, turn=turn))
            elif dice.random() < 0.3:
                self._api.ask("DELETE", f"{MAPS}/{name}")
                self.there[name] = None
                return
            else:
                patch = {"data": {"turn": turn}}
                answer = self._api.ask("PATCH", f"{MAPS}/{name}", patch, kind="application/merge-patch+json")
            self.there[name] = answer["metadata"]["resourceVersion"]
            self.done += 1
        except Refused, OSError:  # it may have been done
            self.failed += 1
            self.there[name] = eventually(
                lambda: self._read(name), timeout=2 * HANG_SECONDS, what=f"an answer about {name}"
            )[0]

    def _read(self, name: str) -> tuple[str | None] | None:
        try:
            return (self._api.ask("GET", f"{MAPS}/{name}")["metadata"]["resourceVersion"],)
        except Refused as refused:
            return (None,) if refused.code == 404 else None


class Follower:
    """Follows the config maps by one watch after the other, as controllers do, from the version of a list on."""

    def __init__(self, api: ApiServer) -> None:
        self.objects: dict[str, str] = {}
        self.version = api.ask("GET", MAPS)["metadata"]["resourceVersion"]
        self.events = self.watches = 0
        self.wrong: list[str] = []
        self._api = api

    def follow(self, over: threading.Event) -> None:
        while not over.is_set():
            self.watches += 1
            for event in self._api.watch(MAPS, self.version, seconds=5, allowWatchBookmarks="true"):
                self._take(event["type"], event["object"])

    def _take(self, type: str, object: Json) -> None:
        assert type != "ERROR", object
        version, name = object["metadata"]["resourceVersion"], object["metadata"].get("name", "")
        if type == "BOOKMARK":
            self.version = version
            return
        if int(version) <= int(self.version):
            self.wrong.append(f"{type} {name} at {version} came after {self.version}")
        if (name in self.objects) != (type != "ADDED"):
            self.wrong.append(f"{type} {name} at {version}, but it was {'there' if name in self.objects else 'gone'}")
        if type == "DELETED":
            self.objects.pop(name, None)
        else:
            self.objects[name] = version
        self.version = version
        self.events += 1


def test_no_event_is_lost_or_repeated_while_processes_die(cluster: Cluster, api: ApiServer) -> None:
    for item in api.ask("GET", MAPS)["items"]:
        api.ask("DELETE", f"{MAPS}/{item['metadata']['name']}")
    follower, over = Follower(api), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        following = pool.submit(follower.follow, over)
        with Writers(api) as writers:
            for node, process in itertools.product(range(3), KILLED):
                before = writers.done
                cluster.kill(node, process)
                if process == "supervisor":
                    cluster.start(node, wait=False)
                eventually(
                    lambda before=before: writers.done > before + 20, timeout=2 * HANG_SECONDS, what="writes go on"
                )
                eventually(
                    lambda node=node: cluster.healthy(node), timeout=2 * HANG_SECONDS, what=f"node {node} healthy"
                )
        last = api.ask("POST", MAPS, config_map("the-last"))["metadata"]["resourceVersion"]
        eventually(
            lambda: int(follower.version) >= int(last) or following.done(),
            timeout=2 * HANG_SECONDS,
            what="the last event",
        )
        over.set()
        following.result()
    assert follower.wrong == []
    listed = {item["metadata"]["name"]: item["metadata"]["resourceVersion"] for item in api.ask("GET", MAPS)["items"]}
    assert follower.objects == listed
    assert {name: version for name, version in writers.there.items() if version} == {
        name: version for name, version in listed.items() if name.startswith("w")
    }
    assert follower.events > 300

    def checks() -> dict[str, float]:
        """How often the API server has compared its cache of config maps with the store, by the outcome."""
        pattern = r'^apiserver_storage_consistency_checks_total\{group="",resource="configmaps",status="(\w+)"\} (\S+)'
        return {status: float(count) for status, count in re.findall(pattern, api.text("/metrics"), re.M)}

    before = checks().get("success", 0)
    eventually(
        lambda: checks().get("success", 0) > before, timeout=2 * HANG_SECONDS, what="a comparison after the last kill"
    )
    assert "failure" not in checks()
