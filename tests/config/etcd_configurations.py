"""Configurations of etcd, and what etcd 3.7 and kvorum do with each.

test_etcd_configurations.py resolves every row. tests/system/operations/test_starts_like_etcd.py starts both programs
with it, which also checks the verdicts. The rows of deployers are equivalent to what they generate, for a single
member.

In a row, $C, $P and $M are free ports, and $DIR is the working directory, with the files that `write_keys` makes. The
settings in BASE are added unless the row names them.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from enum import Enum
from pathlib import Path
from string import Template
from typing import NamedTuple

import trustme
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa


class Serves(Enum):
    """Which programs start and serve."""

    BOTH = (True, True)
    NEITHER = (False, False)
    KVORUM = (False, True)  # settings of older versions of etcd


class Row(NamedTuple):
    flags: str = ""  # as for a shell
    variables: str = ""  # NAME=value ..., without ETCD_
    file: str = ""
    serves: Serves = Serves.BOTH
    says: str = ""  # a part of exactly one of kvorum's warnings, or of its refusal
    means: Mapping[str, object] = {}  # fields of NodeConfig
    endpoint: str = "http://127.0.0.1:$C"


class Start(NamedTuple):
    arguments: list[str]
    environment: dict[str, str]
    endpoint: str


BASE = {
    "data-dir": "$DIR/data",
    "listen-client-urls": "http://127.0.0.1:$C",
    "advertise-client-urls": "http://127.0.0.1:$C",
    "listen-peer-urls": "http://127.0.0.1:$P",
}


def prepare(row: Row, directory: Path, port: int) -> Start:
    """Write the row's file. It uses three ports from `port`."""

    def filled(text: str) -> str:
        return Template(text).substitute(DIR=directory, C=port, P=port + 1, M=port + 2)

    arguments = shlex.split(filled(row.flags))
    environment = dict(f"ETCD_{pair}".split("=", 1) for pair in shlex.split(filled(row.variables)))
    named = " ".join((row.flags, row.variables, row.file)).lower().replace("_", "-")
    missing = {name: filled(text) for name, text in BASE.items() if name not in named}
    if row.file:
        added = "".join(f"\n{name}: {text}" for name, text in missing.items())
        (directory / "etcd.conf").write_text(filled(row.file) + added)
        arguments = ["--config-file", str(directory / "etcd.conf"), *arguments]
    else:
        arguments = [*(f"--{name}={text}" for name, text in missing.items()), *arguments]
    return Start(arguments, environment, filled(row.endpoint))


def write_keys(directory: Path) -> None:
    """ca.crt signs tls.crt, which is for servers and clients. jwt.key is RSA in PKCS #1."""
    authority = trustme.CA()
    issued = authority.issue_cert("localhost", "127.0.0.1", "127.0.0.2", common_name="member")
    authority.cert_pem.write_to_path(directory / "ca.crt")
    issued.cert_chain_pems[0].write_to_path(directory / "tls.crt")
    issued.private_key_pem.write_to_path(directory / "tls.key")
    key, pem = rsa.generate_private_key(65537, 2048), serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    (directory / "jwt.key").write_bytes(private)
    (directory / "jwt.pub").write_bytes(key.public_key().public_bytes(pem, serialization.PublicFormat.PKCS1))


HTTPS = "https://127.0.0.1:$C"
CERTIFICATE = "--cert-file=tls.crt --key-file=tls.key"
PEER_CERTIFICATE = "--peer-cert-file=tls.crt --peer-key-file=tls.key"
MUTUAL_TLS = f"""--name=n1 --listen-client-urls={HTTPS} --advertise-client-urls={HTTPS}
    --listen-peer-urls=https://127.0.0.1:$P --initial-advertise-peer-urls=https://127.0.0.1:$P
    {CERTIFICATE} --trusted-ca-file=ca.crt --client-cert-auth=true
    {PEER_CERTIFICATE} --peer-trusted-ca-file=ca.crt --peer-client-cert-auth=true"""
SUITES = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"

DEPLOYERS = {
    "k3s and RKE2": Row(
        file="""
name: node-1a2b3c4d
advertise-client-urls: https://127.0.0.2:$C
listen-client-urls: https://127.0.0.1:$C,https://127.0.0.2:$C
listen-client-http-urls: https://127.0.0.2:$M
listen-metrics-urls: http://127.0.0.1:$M
listen-peer-urls: https://127.0.0.1:$P,https://127.0.0.2:$P
initial-advertise-peer-urls: https://127.0.0.2:$P
initial-cluster: node-1a2b3c4d=https://127.0.0.2:$P
initial-cluster-state: new
client-transport-security: &trust
  {cert-file: tls.crt, key-file: tls.key, client-cert-auth: true, trusted-ca-file: ca.crt}
peer-transport-security: *trust
election-timeout: 5000
heartbeat-interval: 500
snapshot-count: 10000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
logger: zap
log-outputs:
- stderr
socket-options: {reuse-address: true, reuse-port: true}
""",
        means={"watch_progress_ms": 5000, "initial_corrupt_check": True, "reuse_port": True},
        endpoint=HTTPS,
    ),
    "Talos": Row(
        f"""{MUTUAL_TLS} --listen-client-urls=https://[::]:$C --listen-peer-urls=https://[::]:$P --auto-tls=false
        --peer-auto-tls=false --initial-cluster=n1=https://127.0.0.1:$P --initial-cluster-state=new
        --feature-gates=InitialCorruptCheck=true,CompactHashCheck=true --watch-progress-notify-interval=5s""",
        variables=f"CIPHER_SUITES={SUITES}",
        means={"initial_corrupt_check": True, "corrupt_check_seconds": 300},
        endpoint=HTTPS,
    ),
    "Talos with etcd 3.5": Row(
        """--experimental-initial-corrupt-check=true --experimental-compact-hash-check-enabled=true
        --experimental-watch-progress-notify-interval=5s""",
        serves=Serves.KVORUM,
        means={"initial_corrupt_check": True, "corrupt_check_seconds": 300, "watch_progress_ms": 5000},
    ),
    "kubeadm": Row(
        f"""{MUTUAL_TLS} --initial-cluster=n1=https://127.0.0.1:$P --listen-metrics-urls=http://127.0.0.1:$M
        --feature-gates=InitialCorruptCheck=true --snapshot-count=10000 --watch-progress-notify-interval=5s""",
        endpoint=HTTPS,
    ),
    "k0s": Row(
        f"""{MUTUAL_TLS} --tls-min-version=TLS1.2 --cipher-suites={SUITES} --log-level=info --enable-pprof=false
        --auth-token=jwt,pub-key=jwt.pub,priv-key=jwt.key,sign-method=RS512,ttl=10m""",
        endpoint=HTTPS,
    ),
    "kubespray": Row(
        variables=f"""NAME=etcd1 LISTEN_CLIENT_URLS=https://127.0.0.2:$C,{HTTPS} ADVERTISE_CLIENT_URLS={HTTPS}
        LISTEN_PEER_URLS=https://127.0.0.2:$P INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.2:$P
        INITIAL_CLUSTER=etcd1=https://127.0.0.2:$P INITIAL_CLUSTER_STATE=new INITIAL_CLUSTER_TOKEN=k8s_etcd
        METRICS=basic PROXY=off ELECTION_TIMEOUT=5000 HEARTBEAT_INTERVAL=250 AUTO_COMPACTION_RETENTION=8
        TRUSTED_CA_FILE=ca.crt CERT_FILE=tls.crt KEY_FILE=tls.key CLIENT_CERT_AUTH=true
        PEER_TRUSTED_CA_FILE=ca.crt PEER_CERT_FILE=tls.crt PEER_KEY_FILE=tls.key PEER_CLIENT_CERT_AUTH=True""",
        means={"auto_compaction_retention": 8 * 3600},
        endpoint=HTTPS,
    ),
    "MicroK8s": Row(
        "--advertise-client-urls=unix://etcd.socket:2379 --listen-client-urls=unix://etcd.socket:2379",
        endpoint="unix://etcd.socket:2379",
    ),
    "envtest": Row(
        "--listen-peer-urls=http://localhost:0 --unsafe-no-fsync=true", says="--unsafe-no-fsync has no effect"
    ),
    "Pigsty": Row(
        file=f"""
name: etcd-1
initial-cluster-token: "etcd"
initial-cluster: "etcd-1=https://127.0.0.1:$P"
initial-advertise-peer-urls: "https://127.0.0.1:$P"
listen-peer-urls: "https://127.0.0.1:$P"
listen-client-urls: "{HTTPS},{HTTPS.replace(".1:", ".2:")}"
advertise-client-urls: "{HTTPS}"
quota-backend-bytes: 17179869184
auto-compaction-mode: periodic
auto-compaction-retention: "24h"
client-transport-security: {{cert-file: tls.crt, key-file: tls.key, trusted-ca-file: ca.crt}}
peer-transport-security: {{cert-file: tls.crt, key-file: tls.key, trusted-ca-file: ca.crt}}
log-format: json
log-outputs: ["$DIR/log/etcd.log"]
enable-log-rotation: true
log-rotation-config-json: '{{"maxsize": 100, "maxage": 14, "maxbackups": 0, "localtime": true, "compress": true}}'
""",
        means={"log_rotation": (100 << 20, 14, 0, True, True), "auto_compaction_retention": 86400},
        endpoint=HTTPS,
    ),
    "Autobase and Patroni": Row(
        variables="""NAME=db1 INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:$P INITIAL_CLUSTER=db1=http://127.0.0.1:$P
        ELECTION_TIMEOUT=5000 HEARTBEAT_INTERVAL=1000 INITIAL_ELECTION_TICK_ADVANCE=false ENABLE_V2=true
        AUTO_COMPACTION_RETENTION=1 LOG_OUTPUT=etcd.log""",
        says="ETCD_ENABLE_V2 in the environment has no effect",
    ),
    "Milvus": Row(
        "-advertise-client-urls=http://0.0.0.0:$C -listen-client-urls http://0.0.0.0:$C --data-dir $DIR/etcd",
        variables="""AUTO_COMPACTION_MODE=revision AUTO_COMPACTION_RETENTION=1000 QUOTA_BACKEND_BYTES=4294967296
        SNAPSHOT_COUNT=50000""",
        means={"auto_compaction_retention": 1000, "quota_backend_bytes": 4 << 30},
    ),
    "Bitnami": Row(
        variables="""BASE_DIR=/opt/bitnami/etcd CONF_FILE=/opt/bitnami/etcd/conf/etcd.yaml DAEMON_USER=etcd ON_K8S=no
        SNAPSHOTS_DIR=/snapshots SNAPSHOT_HISTORY_LIMIT=1 DISASTER_RECOVERY=no CLUSTER_DOMAIN= NAME= LOG_LEVEL=info
        LISTEN_CLIENT_URLS=http://0.0.0.0:$C INITIAL_CLUSTER= INITIAL_CLUSTER_STATE= INITIAL_CLUSTER_TOKEN=
        INITIAL_ADVERTISE_PEER_URLS= AUTO_TLS=false CERT_FILE= KEY_FILE= CLIENT_CERT_AUTH=false PEER_AUTO_TLS=false
        SERVICE_HOST=127.0.0.1 PORT=tcp://127.0.0.1:$C HEADLESS_PORT_2379_TCP_PROTO=tcp""",
        says="ETCD_ON_K8S in the environment is ignored",
        means={"name": "default", "initial_cluster_token": "etcd-cluster"},
    ),
    "APISIX": Row(
        variables="ENABLE_V2=true ADVERTISE_CLIENT_URLS=http://0.0.0.0:$C LISTEN_CLIENT_URLS=http://0.0.0.0:$C"
    ),
    "Debian": Row(variables="NAME=db1.example.org DATA_DIR=$DIR/etcd/default UNSUPPORTED_ARCH=arm"),
    "OpenShift": Row(
        f"""{MUTUAL_TLS} --logger=zap --log-level=info --snapshot-count=10000 --metrics=extensive
        --listen-client-urls=https://0.0.0.0:$C,unixs://127.0.0.1:0 --listen-peer-urls=https://0.0.0.0:$P
        --listen-metrics-urls=https://0.0.0.0:$M""",
        variables="""INITIAL_CLUSTER=n1=https://127.0.0.1:$P STATIC_POD_VERSION=7 IMAGE=quay.io/etcd ENABLE_PPROF=true
        SOCKET_REUSE_ADDRESS=true EXPERIMENTAL_MAX_LEARNERS=3 EXPERIMENTAL_WARNING_APPLY_DURATION=200ms
        CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_AES_128_GCM_SHA256,TLS_CHACHA20_POLY1305_SHA256""",
        endpoint=HTTPS,
    ),
    "Cilium": Row(
        """--name=clustermesh-apiserver --listen-client-urls=http://localhost:$C --initial-cluster-state=new
        --advertise-client-urls=http://localhost:$C --initial-cluster-token=clustermesh-apiserver"""
    ),
    "Gardener": Row(
        file="""
name: etcd-main-0
metrics: extensive
snapshot-count: 75000
enable-v2: false
quota-backend-bytes: 8589934592
listen-client-urls: http://0.0.0.0:$C
listen-peer-urls: http://0.0.0.0:$P
initial-advertise-peer-urls: http://localhost:$P
initial-cluster: etcd-main-0=http://localhost:$P
initial-cluster-state: new
auto-compaction-mode: periodic
auto-compaction-retention: 30m
""",
        means={"auto_compaction_retention": 1800},
    ),
    "the sample file of etcd 3.5": Row(
        file="""
name:
wal-dir:
max-wals: 5
cors:
discovery:
discovery-fallback: 'proxy'
initial-cluster:
enable-v2: true
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
client-transport-security:
  cert-file:
  client-cert-auth: false
peer-transport-security:
  allowed-cn:
  auto-tls: false
self-signed-cert-validity: 1
log-level: debug
log-outputs: [stderr]
auto-compaction-retention: "1"
""",
        says="'enable-v2' in",
    ),
}

ADDRESSES = {
    "two peer URLs": Row(
        """--listen-peer-urls=http://127.0.0.1:$P,http://127.0.0.2:$P
        --initial-advertise-peer-urls=http://127.0.0.1:$P,http://127.0.0.2:$P
        --initial-cluster=default=http://127.0.0.1:$P,default=http://127.0.0.2:$P"""
    ),
    # With the default name, etcd refuses this on a machine that has a default route.
    "a wildcard as the only peer URL": Row("--name=a --listen-peer-urls=http://0.0.0.0:$P"),
    "a wildcard advertised to peers": Row(
        """--listen-peer-urls=http://0.0.0.0:$P --initial-advertise-peer-urls=http://0.0.0.0:$P
        --initial-cluster=default=http://0.0.0.0:$P"""
    ),
    "IPv6 at the IPv4 wildcard": Row("--listen-client-urls=http://0.0.0.0:$C", endpoint="http://[::1]:$C"),
    "IPv4 at the IPv6 wildcard": Row("--listen-client-urls=http://[::]:$C"),
    "port 0": Row("--listen-client-urls=http://127.0.0.1:$C,http://127.0.0.1:0"),
    "reuse-port": Row("--socket-reuse-port --socket-reuse-address", means={"reuse_port": True}),
    "http and https on one port": Row(f"--listen-client-urls=http://127.0.0.1:$C,{HTTPS} {CERTIFICATE}"),
    "https and http on one port": Row(
        f"--listen-client-urls=http://127.0.0.1:$C,{HTTPS} {CERTIFICATE}", endpoint=HTTPS
    ),
    "certificates beside http": Row(f"{CERTIFICATE} {PEER_CERTIFICATE} --trusted-ca-file=ca.crt --client-cert-auth"),
    "auto-tls beside http": Row("--auto-tls --peer-auto-tls"),
    "a trailing comma in the initial cluster": Row(
        "--name=a --initial-advertise-peer-urls=http://127.0.0.1:$P --initial-cluster=a=http://127.0.0.1:$P,"
    ),
    "an empty token": Row("--initial-cluster-token=", means={"initial_cluster_token": ""}),
    "common names of clients": Row(
        file=f"""
listen-client-urls: {HTTPS}
client-transport-security: {{cert-file: tls.crt, key-file: tls.key, trusted-ca-file: ca.crt, allowed-cn: [a, member]}}
""",
        endpoint=HTTPS,
    ),
    "a host name to listen on": Row(
        "--listen-client-urls=http://db.invalid:$C", serves=Serves.NEITHER, says="expected an IP address"
    ),
    "https without a certificate": Row(
        f"--listen-client-urls={HTTPS}", serves=Serves.NEITHER, says="--cert-file", endpoint=HTTPS
    ),
    "a single member on a Unix socket": Row(
        "--listen-peer-urls=unix://peer:1", says="has no peer port", means={"listen_peers": ()}
    ),
    "a single member that advertises a Unix socket": Row(
        """--name=a --listen-peer-urls=unix://localhost:1 --initial-advertise-peer-urls=unix://localhost:1
        --initial-cluster=a=unix://localhost:1""",
        says="has no peer port",
        means={"listen_peers": ()},
    ),
    "a Unix socket beside a peer port": Row(
        "--listen-peer-urls=unix://peer:1,http://127.0.0.1:$P", says="Unix sockets in --listen-peer-urls"
    ),
    "the data beside the configuration, keys and log": Row(
        file="data-dir: $DIR\nlog-outputs: [$DIR/output]\nauth-token: jwt,sign-method=RS256,priv-key=jwt.key"
    ),
}

VALUES = {
    "Go's numbers": Row(
        "--heartbeat-interval=0x32 --election-timeout=1_000 --max-txn-ops=0200 --quota-backend-bytes -1",
        means={"heartbeat_ms": 50, "election_ms": 1000, "max_txn_ops": 128, "quota_backend_bytes": 0},
    ),
    "zeros": Row(
        """--snapshot-count=0 --snapshot-catchup-entries=0 --auth-token-ttl=0 --max-learners=0 --max-txn-ops=0
        --max-concurrent-streams=0 --bcrypt-cost=0 --watch-progress-notify-interval=0 --grpc-keepalive-timeout=0
        --grpc-keepalive-min-time=0 --warning-apply-duration=0 --max-wals=0""",
        says="--bcrypt-cost 0",
        means={"snapshot_count": 20000, "auth_token_seconds": 300, "max_learners": 0, "bcrypt_cost": 10},
    ),
    "large numbers": Row(
        """--snapshot-count=18446744073709551615 --snapshot-catchup-entries=9999999999999 --max-learners=1000
        --max-txn-ops=9999999999 --max-concurrent-streams=4294967295 --auth-token-ttl=9999999999 --bcrypt-cost=32
        --max-request-bytes=1073741824 --quota-backend-bytes=9223372036854775807""",
        says="--max-request-bytes 1073741824",
        means={"max_request_bytes": 46 << 20, "max_learners": 1000},
    ),
    "long durations": Row(
        """--grpc-keepalive-interval=2562047h --grpc-keepalive-timeout=2562047h --grpc-keepalive-min-time=2562047h
        --watch-progress-notify-interval=2562047h --corrupt-check-time=2562047h --auto-compaction-retention=87600""",
        means={"keepalive_ms": (1 << 32) - 1},
    ),
    "short durations": Row(
        """--corrupt-check-time=500ms --watch-progress-notify-interval=1\N{GREEK SMALL LETTER MU}s
        --auto-compaction-retention=.5s --warning-apply-duration=+1.5ms""",
        means={"corrupt_check_seconds": 1, "watch_progress_ms": 1, "auto_compaction_retention": 1},
    ),
    "negative durations": Row(
        "--grpc-keepalive-interval -1s --grpc-keepalive-min-time=-1s --watch-progress-notify-interval -5s",
        means={"keepalive_ms": 0, "watch_progress_ms": 600_000},
    ),
    "a duration as a number of revisions": Row(
        "--auto-compaction-mode=revision --auto-compaction-retention=5m",
        says="nothing is compacted",
        means={"auto_compaction_retention": 0},
    ),
    "Go's flags": Row(
        "-name first -name -n -v=2 -vv --force -test.outputdir=x -strict-reconfig-check=F -enable-grpc-gateway=0 --",
        means={"name": "-n", "strict_reconfig_check": False, "json_api": False},
    ),
    "any name": Row(f"--name='rack 1/\N{SNOWMAN}:{'n' * 300}'", means={"name": f"rack 1/\N{SNOWMAN}:{'n' * 300}"}),
    "what kvorum always does in one way": Row(
        "--pre-vote=false --memory-mlock=false --unsafe-no-fsync --discovery-fallback=exit --metrics=extensive",
        says="--pre-vote has no effect",
        means={"extensive_metrics": True},
    ),
    "gates add up": Row(
        "--feature-gates ' InitialCorruptCheck = 1 ,' --feature-gates=CompactHashCheck=T --compact-hash-check-time=1m",
        means={"initial_corrupt_check": True, "corrupt_check_seconds": 60},
    ),
    "all gates": Row(
        "--feature-gates=InitialCorruptCheck=false,AllAlpha=true,AllBeta=false --corrupt-check-time=1h",
        means={"initial_corrupt_check": False, "corrupt_check_seconds": 300},
    ),
    "gates without an effect": Row(
        """--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true,StopGRPCServiceOnDefrag=true
        --feature-gates=PriorityRequest=true,FastLeaseKeepAlive=false
        --feature-gates=TxnModeWriteWithSharedBuffer=false""",
        says="PriorityRequest has no effect",
    ),
    "no tokens": Row("--auth-token=", says="nobody can log in"),
    "unknown options of tokens": Row("--auth-token=simple,ttl=5m", says="'ttl' has no effect"),
    "a certificate as the key of tokens": Row("--auth-token=jwt,sign-method=ES256,priv-key=tls.key,pub-key=tls.crt"),
    "a PEM file as the secret of tokens": Row("--auth-token=jwt,sign-method=HS512,priv-key=jwt.key,ttl="),
    "spellings of the log": Row(
        "--log-level=WARN --log-format= --log-outputs=stdout,file://$DIR/log.txt",
        means={"log_level": "warn", "log_format": "json"},
    ),
    "empty flags, as templates leave them": Row(
        "--wal-dir= --cert-file= --key-file= --trusted-ca-file= --discovery-srv= --listen-metrics-urls="
    ),
    "an empty list of members": Row("--initial-cluster=", serves=Serves.NEITHER, says="--initial-cluster is empty"),
    "an empty log level": Row("--log-level=", means={"log_level": "info"}),
    "the highest log levels": Row("--log-level=dpanic", means={"log_level": "error"}),
    "a rotated log that can't be written": Row("--enable-log-rotation --log-outputs=ca.crt/etcd.log"),
    "a collector without a port": Row(
        "--enable-distributed-tracing --distributed-tracing-address=127.0.0.1", says="no call is traced"
    ),
    "a suffix without SRV discovery": Row(
        """--discovery-srv-name=x --initial-advertise-peer-urls=http://127.0.0.1:$P
        --initial-cluster=default=http://127.0.0.1:$P""",
        says="--discovery-srv-name has no effect",
    ),
    "variables that etcd has removed": Row(
        variables="PROXY=on DISCOVERY=http://127.0.0.1:$M DEBUG=true LOG_PACKAGE_LEVELS=raft=INFO VERSION=3.5.0",
        says="ETCD_DISCOVERY in the environment has no effect",
    ),
    "a name wins over its experimental one": Row(
        variables="MAX_LEARNERS=2 EXPERIMENTAL_MAX_LEARNERS=3", means={"max_learners": 2}
    ),
    "variables beside a file": Row(
        variables="NAME=b HEARTBEAT_INTERVAL=fast", file="name: a", says="ETCD_NAME is ignored", means={"name": "a"}
    ),
    "flags beside a file": Row("--name=b", file="name: a", says="etcd would ignore the flag"),
    "YAML's words": Row(
        file="strict-reconfig-check: no\nenable-grpc-gateway: Off\npre-vote: y\nwal-dir: ~\nname: null\ncors: NULL",
        means={"strict_reconfig_check": False, "json_api": False, "name": "default", "cors": ("*",)},
    ),
    "YAML's numbers": Row(
        file="""
quota-backend-bytes: 8e9
snapshot-count: 1_000
max-txn-ops: 0x100
auto-compaction-retention: "2"
corrupt-check-time: 6.0e+10
grpc-keepalive-interval: -1
compact-hash-check-time: 30000000000
feature-gates: CompactHashCheck=true
""",
        means={"quota_backend_bytes": 8 * 10**9, "max_txn_ops": 256, "corrupt_check_seconds": 30, "keepalive_ms": 0},
    ),
    "YAML's leading zeros": Row(
        file="heartbeat-interval: 090\nelection-timeout: 0900\nmax-txn-ops: 010",
        means={"heartbeat_ms": 90, "election_ms": 900, "max_txn_ops": 8},
    ),
    "YAML's structure": Row(
        file="---\ncommon: &common {max-txn-ops: 5, name: a}\n<<: *common\nname: b\nname: c\nMax-Learners:\t3",
        means={"max_txn_ops": 5, "name": "c", "max_learners": 3},
    ),
    "unknown keys": Row(
        file="""
debug: false
backup: {schedule: [{every: 1.5}]}
client-transport-security: {ca-file: ca.crt, name: x}
discovery-config: {dial-timeout: 2000000000, secure: {insecure-transport: true}, auth: {username: ""}}
""",
        says="'backup' in",
        means={"name": "default"},
    ),
    "JSON": Row(
        file="""{
\t"name":"j", "data-dir": "$DIR/data", "listen-peer-urls": "http://127.0.0.1:$P", "cipher-suites": null,
\t"listen-client-urls": "http://127.0.0.1:$C", "advertise-client-urls": "http://127.0.0.1:$C", "log-outputs": []
}""",
        means={"name": "j"},
    ),
    **{
        flags: Row(flags, serves=Serves.NEITHER, says=says)
        for flags, says in {
            "--election-timeout=400": "at least 5 times",
            "--heartbeat-interval=1.5": "a whole number",
            "--max-txn-ops=-1": "0 or more",
            "--corrupt-check-time=5": "a duration",
            "--auto-compaction-mode=daily": "periodic, revision",
            "--auto-compaction-retention=1d": "a duration like",
            "--force-new-cluster=yes": "true or false",
            "--feature-gates=Nonsense=true": "is not one of",
            "--feature-gates=CompactHashCheck=true --compact-hash-check-time=0": "more than 0",
            "--auth-token=jwt,sign-method=none": "is not one of",
            "--log-level=loud": "debug, info",
            "--logger=capnslog": "--log-format",
            "--enable-log-rotation --log-outputs=log.txt --log-rotation-config-json=[": "not JSON",
            "--proxy=on": "grpc-proxy",
            "--discovery-token=t": "--initial-cluster",
            "--name=a,b": "without comma",
        }.items()
    },
}

ROWS = DEPLOYERS | ADDRESSES | VALUES
