"""The section `kubernetes`: Kubernetes' API server over kvorum and over etcd.

The API server makes one small transaction after the other, so this shows how long a lone caller waits. Both systems run
at the same time, each with an API server of its own. They are measured in turn: a client creates, reads, patches and
deletes objects, one request after the other on one connection. The API server is built from its modules, unless
$KUBE_APISERVER names one.
"""

from __future__ import annotations

import base64
import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path

from ops.bench.figures import Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import BOTH, running
from tests.system.realclients.kubernetes import SOURCE, ApiServer, Json, program, send

STARTS, TURNS = 2, 20
"""Turns are short, because the speed of a shared machine changes within seconds. They are spread over several starts,
because two starts of the same system differ by a few percent."""
OBJECTS, WARMUP_OBJECTS = 50, 200
MAPS = "/api/v1/namespaces/default/configmaps"
PATCH = "application/merge-patch+json"
VALUE_BYTES = 500

Took = dict[str, float]
"""Objects in a second, by the title of the row."""


def data() -> Json:
    return {"k": base64.b64encode(os.urandom(VALUE_BYTES)).decode()[:VALUE_BYTES]}


def asked(connection: HTTPConnection, method: str, path: str, body: Json | None = None, kind: str = "") -> None:
    send(connection, method, path, body, kind or "application/json")
    answer = connection.getresponse()
    said = answer.read()
    if answer.status >= 300:
        raise RuntimeError(f"{method} {path}: {answer.status} {said[:200]!r}")


def turn(connection: HTTPConnection, objects: int) -> Took:
    """Create so many objects, read and patch each, and delete all with one request."""
    names = [f"m{number:05}" for number in range(objects)]

    def create() -> None:
        for name in names:
            asked(connection, "POST", MAPS, {"metadata": {"name": name, "labels": {"of": "bench"}}, "data": data()})

    def get() -> None:
        for name in names:
            asked(connection, "GET", f"{MAPS}/{name}")

    def patch() -> None:
        for name in names:
            asked(connection, "PATCH", f"{MAPS}/{name}", {"data": data()}, PATCH)

    def delete() -> None:
        asked(connection, "DELETE", f"{MAPS}?labelSelector=of%3Dbench")

    steps: dict[str, Callable[[], None]] = {
        "objects created/s": create,
        "objects read/s": get,
        "objects patched/s": patch,
        "objects deleted/s, as a collection": delete,
    }
    took: Took = {}
    for title, step in steps.items():
        began = time.perf_counter()
        step()
        took[title] = objects / (time.perf_counter() - began)
    return took


def measure(nodes: int, options: Options) -> list[Row]:
    count = 1 if options.quick else STARTS
    starts = [_start(BOTH[:: -1 if number % 2 else 1], nodes, options) for number in range(count)]
    etcd, kvorum = ([took for start in starts for took in start[system]] for system in BOTH)
    return [
        Row(title, "/s", [took[title] for took in etcd], [took[title] for took in kvorum], more_is_better=True)
        for title in etcd[0]
    ]


def _start(systems: tuple[str, ...], nodes: int, options: Options) -> dict[str, list[Took]]:
    print(f"members: {nodes}")
    under = options.directory
    turns, objects, warmup_objects = (1, 5, 1) if options.quick else (TURNS, OBJECTS, WARMUP_OBJECTS)
    with contextlib.ExitStack() as stack:
        connections: dict[str, HTTPConnection] = {}
        for system in systems:
            cluster = stack.enter_context(running(system, nodes, under))
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=under)))
            server = stack.enter_context(ApiServer(home, [f"http://{endpoint}" for endpoint in cluster.endpoints]))
            connections[system] = server.connect(60.0)
        for connection in connections.values():
            turn(connection, warmup_objects)
        found: dict[str, list[Took]] = {system: [] for system in systems}
        for number in range(turns):
            for name in in_turn(reversed(found), number):
                found[name].append(turn(connections[name], objects))
    return found


def version() -> str:
    if os.environ.get("KUBE_APISERVER"):
        return subprocess.check_output([program(), "--version"], text=True).split()[-1]
    words = (SOURCE / "go.mod").read_text().split()  # a build from the modules doesn't know its version
    return words[words.index("k8s.io/kubernetes") + 1]


def run(options: Options) -> list[Table]:
    program()  # a build must not run beside the clusters
    method = f"One sequential client of the API server ({version()}), with ConfigMaps of {VALUE_BYTES} bytes."
    return [
        Table("three members", method, measure(3, options)),
        Table("one member", "", measure(1, options)),
    ]
