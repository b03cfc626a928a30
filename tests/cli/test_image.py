"""The settings that the image's commands derive from Bitnami's conventions, with its paths in a test's directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.cli import image
from cluster.config import bitnami, node, root_password
from cluster.config.settings import ConfigError
from cluster.datadir.files import MEMBER_RESTORING

OPEN = {
    "listen-client-urls": "http://0.0.0.0:2379",
    "advertise-client-urls": "http://localhost:2379",
    "listen-native-url": "tcp://0.0.0.0:2381",
}
TLS = "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca, client-cert-auth: true}\n"
HTTPS = "listen-client-urls: https://0.0.0.0:2379\n"
VOLUME = "bitnami/etcd/data"


@pytest.fixture(autouse=True)
def _paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(image, "VOLUME", Path("bitnami"))
    monkeypatch.setattr(image, "HOMES", (Path("home"),))
    monkeypatch.setattr(bitnami, "CONF", Path("conf"))


def settings(*, standalone: bool = True, flags: dict[str, str] | None = None, **variables: str) -> dict[str, str]:
    return image._settings(variables, standalone, flags or {}, {}, print)


def write(path: str, text: str = "") -> str:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)
    return path


def test_harmless_values_change_nothing() -> None:
    chart = {"ETCD_START_FROM_SNAPSHOT": "no", "ETCD_DISASTER_RECOVERY": "no", "ETCD_ON_K8S": "yes"}
    empty = dict.fromkeys(("ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE", "ETCD_NAME_FILE", "ETCD_CFG_NAME"), "")
    write("conf/etcd.conf.yml", "name: a\nclient-transport-security:\n  cert-file:\n  client-cert-auth: false\n")
    variables = {**chart, **empty, "ALLOW_NONE_AUTHENTICATION": "yes", "ETCD_INIT_SNAPSHOT_FILENAME": "s.db"}
    assert settings(flags={}, standalone=True, **variables) == settings() == OPEN
    assert settings(standalone=False) == {}


@pytest.mark.parametrize("standalone", [True, False])
def test_the_password_reaches_the_node(standalone: bool) -> None:
    variables = {"ETCD_ROOT_PASSWORD": "secret", "ALLOW_NONE_AUTHENTICATION": "no"}
    for more in ({}, {"ETCD_CONFIG_FILE": write("own.yaml", "name: a")}):
        found = settings(standalone=standalone, flags={}, **variables, **more)
        assert root_password.read(found["root-password-file"]) == b"secret"
        found = settings(standalone=standalone, flags={}, **variables, **more, ETCD_ROOT_PASSWORD_FILE="file")
        assert found["root-password-file"] == "file"


@pytest.mark.parametrize("standalone", [True, False])
@pytest.mark.parametrize(
    ("variables", "remedy"),
    [
        ({"ALLOW_NONE_AUTHENTICATION": "no"}, "set ETCD_ROOT_PASSWORD"),
        ({"ETCD_ROOT_PASSWORD": "x" * 73}, "ETCD_ROOT_PASSWORD: the password is longer"),
        ({"ETCD_DISASTER_RECOVERY": "True"}, "Set it to no"),
        ({"ETCD_DISASTER_RECOVERY_FILE": "yes"}, "Set it to no"),
        ({"ETCD_START_FROM_SNAPSHOT": "yes"}, "set ETCD_INIT_SNAPSHOT_FILENAME"),
        ({"ETCD_START_FROM_SNAPSHOT": "yse"}, "expected yes or no"),
        ({"ETCD_CLIENT_CERT_AUTH_FILE": "missing"}, "No such file"),
        ({"ETCD_CLIENT_CERT_AUTH": "true", "ALLOW_NONE_AUTHENTICATION": "yes"}, "set ETCD_LISTEN_CLIENT_URLS=https"),
    ],
)
def test_refusals(standalone: bool, variables: dict[str, str], remedy: str) -> None:
    write("yes", "yes\n")
    with pytest.raises(ConfigError, match=remedy):
        settings(standalone=standalone, flags={}, **variables)


def test_client_certificates_count_as_authentication() -> None:
    write("conf/etcd.yaml", TLS + HTTPS)
    found = settings(ALLOW_NONE_AUTHENTICATION="no")
    assert (found["client-cert-auth"], "listen-native-url" in found) == ("true", False)


def test_the_order_of_the_sources() -> None:
    write("conf/etcd.yaml", "name: file\nmax-txn-ops: 2\nsnapshot-count: 2\nmax-learners: 2\ninitial-cluster: file")
    found = settings(
        flags={"max-learners": "5"},
        ETCD_NAME="variable",
        ETCD_INITIAL_CLUSTER="variable",
        ETCD_CERT_FILE="variable",
        ETCD_CERT_FILE_FILE=write("path", "from a file\n"),
        ETCD_CFG_MAX_TXN_OPS="3",
        ETCD_CFG_SNAPSHOT_COUNT="3",
        ETCD_CFG_PEER_CLIENT_CERT_AUTH="true",
        ETCD_CFG_KEY_FILE="key",
        KVORUM_SNAPSHOT_COUNT="4",
    )
    assert found == OPEN | {
        "name": "file",
        "initial-cluster": "variable",
        "cert-file": "from a file",
        "key-file": "key",
        "max-txn-ops": "3",
        "snapshot-count": "4",
        "max-learners": "5",
        "peer-client-cert-auth": "true",
    }


@pytest.mark.parametrize("text", ["client-transport-security: {client-cert-auth: no}", HTTPS.replace("https", "http")])
def test_the_file_does_not_switch_off_a_protection_of_the_variables(text: str) -> None:
    write("conf/etcd.yaml", text)
    with pytest.raises(ConfigError, match="would switch off"):
        settings(ETCD_CLIENT_CERT_AUTH="true", ETCD_LISTEN_CLIENT_URLS="https://0.0.0.0:2379")


@pytest.mark.parametrize(("name", "standalone"), [("etcd.yaml", False), ("etcd.conf.yml", True)])
def test_a_file_that_does_not_apply_is_refused_if_it_protects(name: str, standalone: bool) -> None:
    path = write(f"conf/{name}", TLS + HTTPS)
    with pytest.raises(ConfigError, match=f"trusted-ca-file.*Set ETCD_CONFIG_FILE={path}"):
        settings(standalone=standalone)
    assert settings(standalone=standalone, ETCD_CONFIG_FILE=path)["trusted-ca-file"] == "ca"


@pytest.mark.parametrize("standalone", [True, False])
@pytest.mark.parametrize("mount", ["bitnami", "bitnami/etcd", VOLUME])
def test_the_volume_gets_the_data(mount: str, standalone: bool) -> None:
    Path(mount).mkdir(parents=True)
    assert settings(standalone=standalone)["data-dir"] == VOLUME
    assert settings(standalone=standalone, flags={"data-dir": "own"})["data-dir"] == "own"


def test_data_of_the_earlier_image_is_found(tmp_path: Path) -> None:
    write("home/default.kvorum/member.json")
    Path(VOLUME).mkdir(parents=True)
    assert settings(standalone=False)["data-dir"] == f"{tmp_path}/home/default.kvorum"
    write(f"{VOLUME}/member/snap/db")
    with pytest.raises(ConfigError, match="both"):
        settings(standalone=False)

    write(f"{VOLUME}/member.json")
    write("conf/etcd.yaml", "data-dir: elsewhere")
    assert settings()["data-dir"] == f"{tmp_path}/{VOLUME}"


def test_a_variable_that_bitnami_overrides_does_not_hide_the_volume() -> None:
    write(f"{VOLUME}/member/snap/db")
    with pytest.raises(ConfigError, match="Remove that variable"):
        settings(ETCD_DATA_DIR="elsewhere")


def test_bitnamis_snapshot_is_an_initial_backup_that_keeps_its_revisions() -> None:
    variables = {"ETCD_INIT_SNAPSHOTS_DIR": "saved", "ETCD_INIT_SNAPSHOT_FILENAME": "s.db"}
    path = write("saved/s.db")
    config = node.resolve(settings(standalone=True, flags={}, ETCD_START_FROM_SNAPSHOT="yes", **variables))
    assert (config.initial_backup, config.initial_backup_bump_revision) == (path, 0)


def test_a_member_with_data_or_of_an_existing_cluster_needs_no_snapshot() -> None:
    settings(ETCD_START_FROM_SNAPSHOT="yes", ETCD_INITIAL_CLUSTER_STATE="existing")
    assert not image._has_data(str(Path(write("interrupted/" + MEMBER_RESTORING)).parent))
    write(f"{VOLUME}/member/snap/db")
    assert settings(ETCD_START_FROM_SNAPSHOT="yes")["data-dir"] == VOLUME


@pytest.mark.parametrize("variable", ["ETCD_LISTEN_METRICS_URLS", "ETCD_LISTEN_PEER_URLS"])
def test_the_default_native_port_yields_to_a_setting(variable: str) -> None:
    found = settings(standalone=True, flags={}, **{variable: "http://0.0.0.0:2381"})
    assert node.resolve(found).listen_native == "tcp://127.0.0.1:2385"
    assert OPEN.items() <= settings(standalone=True, flags={}, **{variable: "http://0.0.0.0:23810"}).items()


def test_client_cert_file_reaches_the_node() -> None:
    for prefix in ("ETCD_", "ETCD_CFG_CLIENT_"):
        found = settings(
            standalone=True, flags={}, **{f"{prefix}CLIENT_CERT_FILE": "c", f"{prefix}CLIENT_KEY_FILE": "k"}
        )
        assert found == OPEN | {"client-cert-file": "c", "client-key-file": "k"}


def test_client_cert_file_in_an_ignored_source_stops_no_container() -> None:
    write("conf/etcd.conf.yml", "client-transport-security: {client-cert-file: c, client-key-file: k}\n")
    assert settings() == OPEN
    assert settings(standalone=False, ETCD_CFG_CLIENT_CLIENT_CERT_FILE="c") == {}
