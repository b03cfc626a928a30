"""A single member of etcd, of each version, on a data directory that outlives it.

The variable MORE_ETCDS names further programs `etcd` to test, separated by colons, such as those of 3.4 and 3.6.
"""

from __future__ import annotations

import base64
import json
import os
import signal
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster.config.node import NodeConfig
from cluster.datadir.data_dir import DataDir
from cluster.datadir.restore.from_etcd import import_etcd
from cluster.startup import configuration
from tests import etcd_build
from tests.support import etcds
from tests.system.harness.cluster import eventually

VERSIONS = ["3.5", "3.7", *filter(None, os.environ.get("MORE_ETCDS", "").split(":"))]
LAZY = {"backend-batch-interval": "1h"}
"""etcd then commits its database only when it must."""


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Api:
    """The JSON API of etcd or kvorum."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint

    def stream(self, path: str, token: str = "", **body: Any) -> list[dict[str, Any]]:
        headers = {"Authorization": token} if token else {}
        request = urllib.request.Request(f"http://{self.endpoint}/v3/{path}", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=30) as response:
            return [json.loads(line) for line in response if line.strip()]

    def call(self, path: str, token: str = "", **body: Any) -> dict[str, Any]:
        return self.stream(path, token, **body)[0]

    def attempt(self, path: str, token: str = "", **body: Any) -> None:
        """The server may reject it."""
        try:
            self.stream(path, token, **body)
        except urllib.error.HTTPError as rejected:
            rejected.close()

    def put(self, key: str, value: str = "") -> dict[str, Any]:
        return self.call("kv/put", key=b64(key), value=b64(value))

    def keys(self) -> set[str]:
        found = self.call("kv/range", key=b64("\0"), range_end=b64("\0"), keys_only=True)
        return {base64.b64decode(kv["key"]).decode() for kv in found.get("kvs", ())}

    def snapshot(self, token: str = "") -> bytes:
        return b"".join(base64.b64decode(one["result"]["blob"]) for one in self.stream("maintenance/snapshot", token))


def program_of(version: str) -> str:
    """The path of `etcd` for one of VERSIONS."""
    return {"3.5": etcds.binary, "3.7": etcd_build.program}.get(version, lambda _: version)("etcd")


@contextmanager
def running(version: str, data: Path, more: dict[str, str] | None = None, *, kill: bool = False) -> Iterator[Api]:
    """etcd stops after the block, by SIGTERM unless `kill` is set."""
    settings = {"data-dir": str(data), "unsafe-no-fsync": "false", "logger": "zap"}
    settings |= {"heartbeat-interval": "20", "election-timeout": "200", **(more or {})}
    with etcds.etcd(data.parent / "logs", settings=settings, program=program_of(version)) as member:
        if version in ("3.5", "3.7"):  # etcd is healthy before it handles SIGTERM, which until then kills it
            (log,) = data.parent.glob("logs/etcd-*/default.log")
            eventually(lambda: "notifying init daemon" in log.read_text(), what="etcd's signal handler")
        yield Api(member.endpoints[0])
        os.kill(member.pids[0], signal.SIGKILL if kill else signal.SIGTERM)
        os.waitid(os.P_PID, member.pids[0], os.WEXITED | os.WNOWAIT)


def start(**settings: object) -> NodeConfig:
    """What a supervisor does before it starts the processes."""
    config = configuration.configuration({name.replace("_", "-"): str(value) for name, value in settings.items()})
    import_etcd(config)
    data = DataDir.open(config)
    data.close()
    return data.config
