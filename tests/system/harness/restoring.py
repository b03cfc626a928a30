"""Restores a snapshot into a real etcd, and reads keys from etcd or kvorum with etcdctl."""

from __future__ import annotations

import base64
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvorum import etcd_pb2 as pb
from tests.support.etcds import binary, etcd
from tests.system.harness.commands import etcdctl_json


@contextmanager
def restored(snapshot: Path, directory: Path, tool: str = "etcdutl") -> Iterator[str]:
    """Run an etcd that was restored from `snapshot`. Gives its endpoint."""
    data = directory / "restored"
    words = [binary(tool), "snapshot", "restore", snapshot, "--data-dir", data]
    subprocess.run(words, check=True, capture_output=True, timeout=120)
    try:
        with etcd(directory, settings={"data-dir": str(data)}) as running:
            yield running.endpoints[0]
    finally:
        shutil.rmtree(data)


def pairs(endpoint: str, *options: str) -> tuple[int, list[pb.KeyValue]]:
    """The revision of the answer, and all keys."""
    received = etcdctl_json(endpoint, "get", "", "--prefix", *options)
    found = [
        pb.KeyValue(
            key=base64.b64decode(kv["key"]),
            value=base64.b64decode(kv.get("value", "")),
            create_revision=kv["create_revision"],
            mod_revision=kv["mod_revision"],
            version=kv["version"],
            lease=kv.get("lease", 0),
        )
        for kv in received.get("kvs", [])
    ]
    return received["header"]["revision"], found
