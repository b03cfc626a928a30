"""The node key outlives restarts, and exists only while the settings need it."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config.exposure import restrict
from cluster.config.node import resolve
from cluster.startup import node_key
from kvorum.keys import NODE_KEY_NAME, read_node_key


def test_key_is_kept_replaced_if_damaged_and_removed_if_unused(tmp_path: Path) -> None:
    values, path = {"data-dir": str(tmp_path), "listen-client-urls": "unix:///run/etcd.sock"}, tmp_path / NODE_KEY_NAME
    config = restrict(resolve(values))
    assert node_key.prepare(config).curve.secret_key == str(path)
    text = path.read_text()
    node_key.prepare(config)
    assert (path.read_text(), path.stat().st_mode & 0o777) == (text, 0o600)
    path.write_text(text[:-20])
    node_key.prepare(config)
    assert read_node_key(str(path)) is not None
    assert node_key.prepare(restrict(resolve(values | {"insecure": "true"}))).curve is None
    assert not path.exists()


@pytest.mark.parametrize(("mode", "is_kept"), [(0o640, True), (0o644, False)])
def test_key_that_everyone_can_read_is_replaced(tmp_path: Path, mode: int, is_kept: bool) -> None:
    config = restrict(resolve({"data-dir": str(tmp_path), "listen-client-urls": "unix:///run/etcd.sock"}))
    path = tmp_path / NODE_KEY_NAME
    node_key.prepare(config)
    text = path.read_text()
    path.chmod(mode)
    node_key.prepare(config)
    assert (path.read_text() == text, path.stat().st_mode & 0o777) == (is_kept, mode if is_kept else 0o600)
