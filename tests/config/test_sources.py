"""Where settings come from: flags, variables, and files of kvorum and of etcd."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from cluster.cli.main import main
from cluster.config import etcd_settings, sources
from cluster.config.node import resolve
from cluster.config.settings import BY_NAME, SETTINGS, ConfigError

ROOT = Path(__file__).parents[2]


def gather(flags: dict[str, str], environment: dict[str, str], notes: list[str] | None = None) -> dict[str, str]:
    """The settings. Every note must be expected."""
    found: list[str] = []
    values = sources.gather(flags, environment, found.append)
    assert notes is not None or not found, found
    if notes is not None:
        notes += found
    return values


def test_a_flag_wins_over_the_environment_and_the_environment_over_the_file(tmp_path: Path) -> None:
    """The order in cluster/config/sources.py."""
    file = tmp_path / "kvorum.toml"
    file.write_text('name = "file"\nheartbeat-interval = 1\nelection-timeout = 2\n')
    environment = {"KVORUM_HEARTBEAT_INTERVAL": "10", "KVORUM_ELECTION_TIMEOUT": "20", "PATH": "/bin"}
    values = gather({"election-timeout": "200", "config-file": str(file)}, environment)
    assert values == {"name": "file", "heartbeat-interval": "10", "election-timeout": "200"}


def test_the_file_may_be_named_in_the_environment(tmp_path: Path) -> None:
    file = tmp_path / "kvorum.toml"
    file.write_text('listen-metrics-urls = ["http://a:1", "http://b:2"]\n')
    assert gather({}, {"KVORUM_CONFIG_FILE": str(file)}) == {"listen-metrics-urls": "http://a:1,http://b:2"}


def test_an_unknown_variable_is_refused_with_the_nearest_setting() -> None:
    """A misspelled setting must be noticed at once."""
    with pytest.raises(ConfigError, match=r"KVORUM_ELECTION_TIMOUT.*did you mean election-timeout\?"):
        gather({}, {"KVORUM_ELECTION_TIMOUT": "5000"})


def test_an_unknown_name_in_the_file_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "kvorum.toml"
    file.write_text("snapshot-cont = 10000\n")
    with pytest.raises(ConfigError, match=r"'snapshot-cont' in .*: no such setting .did you mean snapshot-count"):
        gather({"config-file": str(file)}, {})


@pytest.mark.parametrize("content", ["name = 1.5\n", "name = true\n", "name = [1]\n", "[name]\nx = 1\n"])
def test_values_of_other_types_in_the_file_are_refused(tmp_path: Path, content: str) -> None:
    file = tmp_path / "kvorum.toml"
    file.write_text(content)
    with pytest.raises(ConfigError, match="expected a string, an integer or a list of strings"):
        gather({"config-file": str(file)}, {})


@pytest.mark.parametrize(
    ("content", "reason"), [(None, "No such file"), (b"name = ", "not TOML"), (b"\xff", "expected text in UTF-8")]
)
def test_a_file_that_cannot_be_read_is_refused(tmp_path: Path, content: bytes | None, reason: str) -> None:
    file = tmp_path / "kvorum.toml"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(ConfigError, match=reason):
        gather({"config-file": str(file)}, {})


def test_kubernetes_variables_of_a_service_named_kvorum_or_etcd_are_ignored() -> None:
    """Kubernetes sets NAME_SERVICE_HOST and NAME_PORT... in every container of the namespace."""
    environment = {
        "KVORUM_SERVICE_HOST": "10.0.0.1",
        "KVORUM_SERVICE_PORT": "2379",
        "KVORUM_SERVICE_PORT_CLIENT": "2379",
        "KVORUM_PORT": "tcp://10.0.0.1:2379",
        "KVORUM_PORT_2379_TCP": "tcp://10.0.0.1:2379",
        "KVORUM_PORT_2379_TCP_ADDR": "10.0.0.1",
        "KVORUM_0_SERVICE_HOST": "10.0.0.2",
        "ETCD_SERVICE_HOST": "10.0.0.3",
        "ETCD_PORT_2379_TCP": "tcp://10.0.0.3:2379",
    }
    assert gather({}, environment) == {}


def test_the_sample_file_shows_every_setting_with_its_default() -> None:
    """ops/kvorum.toml is the reference that people copy: nothing may be missing, and it must load."""
    text = (ROOT / "ops/kvorum.toml").read_text()
    shown = tomllib.loads(
        "\n".join(line[1:] if line[:1] == "#" and line[1:2] != " " else line for line in text.splitlines())
    )
    packaged = {"auto-reclaim": "true"}
    assert list(shown) == [setting.name for setting in SETTINGS]
    for name, value in shown.items():
        if isinstance(value, list):
            text = ",".join(value)
        elif isinstance(value, bool):
            text = str(value).lower()
        else:
            text = str(value)
        if BY_NAME[name].default:
            assert text == packaged.get(name, BY_NAME[name].default), name
        else:
            assert value != "", f"{name} needs an example, because an empty value is refused"
    assert gather({"config-file": str(ROOT / "ops/kvorum.toml")}, {}) == packaged


# ---- etcd's configuration


def test_etcds_variables_are_understood() -> None:
    """`ETCD_DATA_DIR=... ETCD_LISTEN_CLIENT_URLS=... kvorum node`, and what `etcdctl member add` prints."""
    environment = {"ETCD_DATA_DIR": "/d", "ETCD_LISTEN_CLIENT_URLS": "http://127.0.0.1:1", "ETCD_NAME": "a"}
    assert gather({}, environment) == {"data-dir": "/d", "listen-client-urls": "http://127.0.0.1:1", "name": "a"}
    assert gather({}, {**environment, "KVORUM_NAME": "b"})["name"] == "b"
    assert gather({"name": "c"}, {**environment, "KVORUM_NAME": "b"})["name"] == "c"


def test_an_unknown_variable_of_etcd_is_named_in_the_log() -> None:
    """etcd ignores it, too: people have other things in variables that begin with ETCD_."""
    notes: list[str] = []
    assert gather({}, {"ETCD_VER": "v3.6.0", "ETCD_DATADIR": "/d"}, notes) == {}
    assert notes[0].startswith("ETCD_VER in the environment is ignored: no such setting")
    assert "did you mean data-dir?" in notes[1]


def test_beside_a_file_etcds_variables_are_ignored_as_with_etcd(tmp_path: Path) -> None:
    file = tmp_path / "etcd.conf.yml"
    file.write_text("name: a\n")
    notes: list[str] = []
    found = gather({"config-file": str(file), "wal-dir": "/w"}, {"ETCD_NAME": "b", "KVORUM_DATA_DIR": "/d"}, notes)
    assert found == {"name": "a", "wal-dir": "/w", "data-dir": "/d"}
    assert notes == [f"ETCD_NAME is ignored, as with etcd, because there is a configuration file ({file})"]
    assert gather({}, {"ETCD_CONFIG_FILE": str(file)}) == {"name": "a"}


def test_etcds_file(tmp_path: Path) -> None:
    """Empty values are defaults, durations nanoseconds, and TLS has groups."""
    file = tmp_path / "etcd.conf"  # Debian's name
    file.write_text("""
name: 'n1'
data-dir:
heartbeat-interval: 200
strict-reconfig-check: false
watch-progress-notify-interval: 5000000000
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]
client-transport-security:
  cert-file: /c
  key-file: /k
  client-cert-auth: true
  allowed-hostname: [a, b]
peer-transport-security:
  cert-file:
  client-cert-auth: false
  trusted-ca-file: /ca
  allowed-cn: member
  auto-tls: false
auto-compaction-retention: "1"
feature-gates: InitialCorruptCheck=true
""")
    assert gather({"config-file": str(file)}, {}) == {
        "name": "n1",
        "heartbeat-interval": "200",
        "strict-reconfig-check": "false",
        "watch-progress-notify-interval": "5000000000ns",
        "cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        "cert-file": "/c",
        "key-file": "/k",
        "client-cert-auth": "true",
        "client-cert-allowed-hostname": "a,b",
        "peer-client-cert-auth": "false",
        "peer-trusted-ca-file": "/ca",
        "peer-cert-allowed-cn": "member",
        "peer-auto-tls": "false",
        "auto-compaction-retention": "1",
        "initial-corrupt-check": "true",
    }
    assert resolve({"watch-progress-notify-interval": "5000000000ns"}).watch_progress_ms == 5000
    file.write_text("client-transport-security: {allowed-cn: c}\n")
    assert gather({"config-file": str(file)}, {}) == {"client-cert-allowed-cn": "c"}


@pytest.mark.parametrize("content", ["- a\n", "a: [b\n", "just text\n"])
def test_a_file_that_is_neither_toml_nor_yaml_is_refused(tmp_path: Path, content: str) -> None:
    file = tmp_path / "etcd.yml"
    file.write_text(content)
    with pytest.raises(ConfigError, match=f"--config-file {file}: neither TOML nor YAML"):
        gather({"config-file": str(file)}, {})


FLAGS = [line.split("\t") for line in (ROOT / "tests/config/etcd_flags.txt").read_text().splitlines() if line[0] != "#"]
"""The flags of etcd: name, default."""


@pytest.mark.parametrize(("name", "default"), FLAGS, ids=[name for name, _ in FLAGS])
def test_no_flag_of_etcd_is_ignored_silently(name: str, default: str) -> None:
    """Each one is a setting here; or it is refused, or named in the log, with the reason. A configuration that spells
    out etcd's defaults works as it is, unless it has an empty --data-dir."""
    resolve(gather({name: default or "data"} if name == "data-dir" else {name: default}, {}, []))
    if name not in BY_NAME and name not in etcd_settings.DEFAULTS:
        notes: list[str] = []
        try:
            gather({name: {"true": "false", "false": "true"}.get(default, "another")}, {}, notes)
        except ConfigError as refusal:
            notes.append(str(refusal))
        assert notes
        assert all(note.startswith(f"--{name}") for note in notes)
        assert name in etcd_settings.flags(), "`kvorum node` takes it"


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--discovery-endpoints=http://127.0.0.1:1", "--discovery-token=t"], "name the members in --initial-cluster"),
        (["--discovery", "http://x"], "name the members in --initial-cluster"),
        (["--logger=capnslog"], "--logger: 'capnslog' is not supported: choose the log format"),
        (["--feature-gates", "CompactHashCheck"], "CompactHashCheck '': expected true or false"),
        (["--feature-gates", "Nonsense=true"], "'Nonsense' is not one of AllAlpha"),
        (["-heartbeat-interval=0"], "--heartbeat-interval 0: expected at least 1 ms"),
    ],
)
def test_what_kvorum_cannot_do_is_refused_with_what_to_do_instead(
    words: list[str], reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Flags with one dash, as etcd takes them, too."""
    assert main(["node", *words]) == 64
    assert reason in capsys.readouterr().err


def test_what_kubeadm_gives_to_etcd_starts_a_node() -> None:
    """The flags of its static pod. The address for metrics is at a port that kvorum has for its own clients."""
    pki = "/etc/kubernetes/pki/etcd"
    flags = {
        "name": "cp1",
        "feature-gates": "InitialCorruptCheck=true",
        "listen-client-urls": "https://127.0.0.1:2379,https://10.0.0.1:2379",
        "advertise-client-urls": "https://10.0.0.1:2379",
        "listen-peer-urls": "https://10.0.0.1:2380",
        "initial-advertise-peer-urls": "https://10.0.0.1:2380",
        "data-dir": "/var/lib/etcd",
        "cert-file": f"{pki}/server.crt",
        "key-file": f"{pki}/server.key",
        "trusted-ca-file": f"{pki}/ca.crt",
        "client-cert-auth": "true",
        "peer-cert-file": f"{pki}/peer.crt",
        "peer-key-file": f"{pki}/peer.key",
        "peer-trusted-ca-file": f"{pki}/ca.crt",
        "peer-client-cert-auth": "true",
        "snapshot-count": "10000",
        "listen-metrics-urls": "http://127.0.0.1:2381",
        "watch-progress-notify-interval": "5s",
        "initial-cluster": "cp1=https://10.0.0.1:2380",
    }
    config = resolve(gather(flags, {}, []))
    assert config.listen_metrics == ("tcp://127.0.0.1:2381",)
    assert (config.listen_native, config.listen_watch) == ("tcp://127.0.0.1:2385", "tcp://127.0.0.1:2382")
    assert config.advertise_native == "tcp://localhost:2385"
    assert config.initial_corrupt_check


def test_what_has_no_effect_is_named_in_the_log() -> None:
    notes: list[str] = []
    gates = "LeaseCheckpoint=true,InitialCorruptCheck=false"
    found = gather({"experimental-backend-batch-limit": "5", "feature-gates": gates}, {}, notes)
    assert found == {"initial-corrupt-check": "false"}
    assert notes == [
        "--experimental-backend-batch-limit has no effect: it tunes bbolt, and kvorum keeps its data in RocksDB",
        "--feature-gates LeaseCheckpoint has no effect: lease checkpoints are always written to the Raft log",
    ]


def test_etcds_settings_for_the_gateway_and_the_log() -> None:
    config = resolve(
        {
            "max-request-bytes": "10485760",
            "listen-client-http-urls": "http://127.0.0.1:1",
            "max-concurrent-streams": "4294967295",
            "grpc-keepalive-interval": "0s",
            "log-level": "fatal",
            "log-outputs": "default,stderr,/var/log/etcd.log",
        }
    )
    assert (config.listen_client, config.listen_http) == (("tcp://127.0.0.1:2379",), ("tcp://127.0.0.1:1",))
    assert (config.max_request_bytes, config.streams_max, config.keepalive_ms) == (10 << 20, (1 << 32) - 1, 0)
    assert (config.log_level, config.log_outputs) == ("error", ("stderr", "/var/log/etcd.log"))


@pytest.mark.parametrize("name", ["kvorum.conf", "kvorum.yaml", "kvorum.json"])
def test_toml_is_read_whatever_the_file_is_named(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text('name = "n1"\n')
    assert gather({"config-file": str(tmp_path / name)}, {}) == {"name": "n1"}


def test_the_journal_is_reached_through_stderr() -> None:
    config = resolve({"log-outputs": "systemd/journal"})
    assert (config.log_outputs, len(config.warnings)) == (("stderr",), 1)


def test_a_variable_that_looks_like_one_of_kubernetes_is_still_a_setting() -> None:
    assert gather({}, {"ETCD_SOCKET_REUSE_PORT": "true"}) == {"socket-reuse-port": "true"}


@pytest.mark.parametrize(
    ("content", "found"),
    [
        ("---\n", {}),
        ("name: no\n", {"name": "no"}),
        ("name: 'null'\n", {"name": "null"}),
        ("name: a\n---\nname: b\n", {"name": "a"}),
        ("&loop\n<<: *loop\nname: a\n", {"name": "a"}),
        ("auth-token: ''\nname: ''\n", {"auth-token": ""}),
    ],
)
def test_corners_of_yaml(tmp_path: Path, content: str, found: dict[str, str]) -> None:
    (tmp_path / "etcd.yml").write_text(content)
    assert gather({"config-file": str(tmp_path / "etcd.yml")}, {}) == found


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("a: " + "[" * 200, "nested deeper than 100"),
        ("#" * (sources.FILE_BYTES_MAX + 1), "larger than"),
        ("peer-transport-security: [a]", "expected a group"),
        ("name: {a: b}", "expected a string"),
    ],
    ids=["deep", "large", "group", "mapping"],
)
def test_limits_of_the_file(tmp_path: Path, content: str, reason: str) -> None:
    (tmp_path / "etcd.yml").write_text(content)
    with pytest.raises(ConfigError, match=reason):
        gather({"config-file": str(tmp_path / "etcd.yml")}, {})


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("name", "line"), [("a.toml", 'name = "é"'), ("a.conf", 'name = "é"'), ("a.yml", "name: é")])
def test_a_file_may_be_saved_on_windows(tmp_path: Path, name: str, line: str, encoding: str) -> None:
    (tmp_path / name).write_bytes(f"{line}\r\n".encode(encoding))
    assert gather({"config-file": str(tmp_path / name)}, {}) == {"name": "é"}
