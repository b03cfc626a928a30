"""The image finds its data, and etcd's, in the volumes that people mount."""

from __future__ import annotations

import os
import shutil
from contextlib import contextmanager

import pytest

from tests.system.harness.image_podman import IMAGE, loaded
from tests.system.operations.etcd_swaps import running, start

pytestmark = [pytest.mark.soak, pytest.mark.machine]

OWN = "/var/lib/kvorum"


@pytest.fixture(scope="module")
def podman(tmp_path_factory):
    with loaded(tmp_path_factory) as found:
        yield found


@contextmanager
def node(podman, options, *command):
    """Yields etcdctl. The container is removed afterwards, with its anonymous volumes."""
    podman("run", "--detach", "--name=node", "--replace", "--network=none", *options, IMAGE, *command)
    podman.wait_for("node", "etcdctl", "endpoint", "health")
    yield lambda *words: podman("exec", "node", "etcdctl", *words)
    podman.stop("node")
    podman("rm", "--volumes", "node")


def refusal(podman, options, *command):
    done = podman.attempt("run", "--rm", "--network=none", *options, IMAGE, *command)
    assert done.returncode == 64, done.stderr
    return done.stderr


@pytest.mark.parametrize(
    ("place", "command"), [("/default.etcd", []), ("/data", ["etcd", "--data-dir=data"])], ids=["default", "relative"]
)
def test_etcds_volume_is_adopted(podman, tmp_path, place, command):
    data, options = tmp_path / "data", [f"--volume={tmp_path}/data:{place}"]
    with running("3.7", data) as api:
        api.put("a", "1")
    assert "is on a volume" in refusal(podman, [f"--volume={data}/member:{place}/member"], *command)
    with node(podman, options, *command) as etcdctl:
        etcdctl("put", "b", "2")
    with node(podman, options, *command) as etcdctl:
        assert etcdctl("get", "", "--prefix").split() == ["a", "1", "b", "2"]
    with running("3.7", data) as api:
        api.put("c")
    assert "etcd has written data" in refusal(podman, options, *command)


@pytest.mark.parametrize(
    ("place", "command", "created"),
    [
        ("/default.etcd", ["etcd"], "member.json"),
        (OWN, ["etcd"], "default.kvorum"),
        (OWN, ["etcd", "--data-dir=data"], "data"),
    ],
)
def test_new_data_goes_to_the_volume(podman, tmp_path, place, command, created):
    shutil.chown(tmp_path, 1001)
    options = ["--read-only", "--user=1001", f"--volume={tmp_path}:{place}"]
    with node(podman, options, *command) as etcdctl:
        etcdctl("put", "a", "1")
    assert created in os.listdir(tmp_path)
    with node(podman, options, *command) as etcdctl:
        assert etcdctl("get", "a").split() == ["a", "1"]


def test_data_in_both_places_is_refused(podman, tmp_path):
    own, etcds = tmp_path / "own", tmp_path / "etcds"
    start(data_dir=own / "default.kvorum")
    etcds.mkdir()
    options = [f"--volume={own}:{OWN}", f"--volume={etcds}:/default.etcd"]
    with node(podman, options, "etcd"):
        assert not os.listdir(etcds)
    with running("3.7", etcds) as api:
        api.put("a")
    assert "etcd has written data to /default.etcd/member" in refusal(podman, options, "etcd")
    start(data_dir=etcds)
    assert f"data in {OWN}/default.kvorum and in /default.etcd" in refusal(podman, options)


@pytest.mark.parametrize("place", ["/default.etcd", OWN])
def test_a_restore_with_relative_paths_reaches_the_node(podman, tmp_path, place):
    with running("3.7", tmp_path / "source") as api:
        api.put("a", "1")
        (tmp_path / "s.db").write_bytes(api.snapshot())
    (tmp_path / "data").mkdir()
    options = [f"--volume={tmp_path}/data:{place}", f"--volume={tmp_path}:/backup:ro"]
    podman("run", "--rm", "--network=none", *options, IMAGE, "etcdutl", "snapshot", "restore", "backup/s.db")
    with node(podman, options, "etcd") as etcdctl:
        assert etcdctl("get", "a").split() == ["a", "1"]


def test_a_snapshot_with_a_bare_name_is_saved_on_the_volume(podman, tmp_path):
    with node(podman, [f"--volume={tmp_path}:{OWN}"], "etcd") as etcdctl:
        etcdctl("snapshot", "save", "s.db")
    assert (tmp_path / "s.db").exists()
