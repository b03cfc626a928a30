"""Which members of etcd a move must stop."""

from __future__ import annotations

import json
from pathlib import Path

from cluster.deploy import etcd_source
from storage.snapshot import bolt


def write_database(path: Path, ids: list[bytes]) -> None:
    buckets = {
        b"cluster": lambda: [(b"clusterVersion", b"3.4.0")],
        b"key": list,
        b"members": lambda: [(id, b"{}") for id in ids],
    }
    path.write_bytes(b"".join(bolt.pages(buckets, bolt.plan(buckets))))


def test_former_members_do_not_count_but_one_that_was_added_after_the_trial_does(tmp_path: Path, monkeypatch) -> None:
    listed = json.dumps({"members": [{"ID": 0xA1, "name": "one"}, {"ID": 0xA2}]})
    (tmp_path / "etcdctl").write_text(f"#!/bin/sh\necho '{listed}'\n")
    (tmp_path / "etcdctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    write_database(tmp_path / "trial", [b"a1", b"a2", b"f0"])
    write_database(tmp_path / "final", [b"a1", b"a2", b"a3", b"f0"])
    tried = etcd_source.trial(["http://127.0.0.1:1"], str(tmp_path / "trial"))
    assert tried.etcd_members == {"a1": "one", "a2": "a2"}
    assert set(etcd_source.final({"host": str(tmp_path / "final")}, tried).etcd_members) == {"a1", "a2", "a3"}
