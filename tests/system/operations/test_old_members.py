"""How the installer asks the members for their release (ops/installer/old_members.py).

The installer runs on the machine of node1. node3 is today's server, and claims to be 0.7.0.
"""

import json

import pytest

import kvorum
from cluster.cli import running_node
from cluster.config import curve
from ops.installer import old_members
from tests.support.tls_files import TlsFiles
from tests.system.harness import tls
from tests.system.harness.cluster import ROOT, Cluster, eventually

pytestmark = pytest.mark.integration

CLAIM = "import kvorum\nkvorum.__version__ = '0.7.0'\n"
FOUND = "node3 runs 0.7.0\n", ""


@pytest.fixture
def ask(tmp_path, monkeypatch, capsys):
    """A function that runs the program with the settings of a node, and returns its output and its warnings."""
    monkeypatch.setattr(running_node, "UNIT_CONFIG", str(tmp_path / "kvorum.toml"))
    monkeypatch.setattr(running_node, "UNIT_NODES", str(tmp_path / "none"))
    monkeypatch.setattr(running_node, "UNIT_DIRECTORY", str(tmp_path))

    def run(data_dir, settings=None):
        values = {"data-dir": str(data_dir), **(settings or {})}
        (tmp_path / "kvorum.toml").write_text("".join(f"{name} = {json.dumps(values[name])}\n" for name in values))
        capsys.readouterr()
        assert old_members.main() == 0
        return tuple(capsys.readouterr())

    return run


def restart_as_old(cluster, settings=None):
    (cluster.directory / "sitecustomize.py").write_text(CLAIM)
    assert cluster.stop(2) == 0
    cluster.start(2, settings=settings, PYTHONPATH=f"{cluster.directory}:{ROOT}")


def test_old_members_count_only_while_they_run(tmp_path, ask):
    with Cluster(tmp_path) as cluster:
        with kvorum.Client(cluster.endpoints) as client:
            client.add_user("root", "secret")
            client.add_role("root")
            client.grant_role("root", "root")
            client.enable_auth()
        assert ask(cluster.data_dir(0)) == ("", "")
        restart_as_old(cluster)
        assert ask(cluster.data_dir(0)) == FOUND
        assert ask(cluster.data_dir(2)) == FOUND, "the local member counts too"
        assert cluster.stop(0) == 0
        assert ask(cluster.data_dir(0)) == FOUND, "the store of a stopped member has the addresses"
        assert cluster.stop(2) == 0
        old, warning = ask(cluster.data_dir(0))
        assert (old, "cannot ask node3 " in warning) == ("", True)


@pytest.mark.soak
def test_a_member_with_curve_is_asked_with_the_clusters_key(tmp_path, ask):
    (tmp_path / "cluster.key_secret").write_text(curve.generate()[1])
    (tmp_path / "clients").mkdir()
    keys = {"native-curve-secret-key": "cluster.key_secret", "native-curve-allowed-keys": "clients"}
    without_url = {"advertise-client-urls": "unix://nowhere:0"}
    with Cluster(tmp_path) as cluster:
        restart_as_old(cluster, {name: str(tmp_path / path) for name, path in keys.items()} | without_url)
        eventually(lambda: "cannot ask node3 " in ask(cluster.data_dir(0))[1], what="node3 is closed without the key")
        assert ask(cluster.data_dir(0), keys) == FOUND


@pytest.mark.soak
def test_a_member_whose_native_address_leads_elsewhere_is_asked_with_a_client_certificate(tmp_path, ask):
    secured = tls.mutual(TlsFiles(tmp_path / "tls"))
    with Cluster(tmp_path) as cluster:
        url = f"https://127.0.0.1:{cluster.gateway(2).rpartition(':')[2]}"
        native = f"tcp://{cluster.endpoint(0).removeprefix('tcp://')}"
        restart_as_old(cluster, secured | {"listen-client-urls": url, "advertise-native-url": native})
        eventually(lambda: "cannot ask node3 " in ask(cluster.data_dir(0))[1], what="node3 wants a certificate")
        assert ask(cluster.data_dir(0), secured) == FOUND


def test_a_machine_without_data_passes_silently(tmp_path, ask):
    assert ask(tmp_path / "data") == ("", "")


def test_unusable_settings_only_cause_a_warning(tmp_path, ask):
    old, warning = ask(tmp_path / "data", {"wal-dir": ""})
    assert (old, "releases are unknown" in warning) == ("", True)
