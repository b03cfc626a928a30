"""The configuration of a node: one value that all its processes read. It is validated before they start.

    flags ───────┐
    variables ───┼─▶ cluster/config/sources.py ─strings by name─▶ resolve() ──▶ NodeConfig ──▶ node.json ──▶ processes
    a file ──────┘   precedence, unknown settings                meaning, contradictions

A node accepts every configuration with which etcd starts and serves. A value that has no effect here, or a different
effect than in etcd, causes a warning (NodeConfig.warnings). A setting is rejected, with the reason, if it is invalid
for etcd as well, or if continuing would lose data or weaken security.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from cluster.config import (
    addresses,
    compatibility,
    curve,
    data_names,
    etcd_settings,
    initial_cluster,
    listeners,
    logging,
    named_entries,
    peer_network,
    peer_sockets,
    peer_tls,
    tokens,
    tracing,
)
from cluster.config import tls as tls_settings
from cluster.config.curve import Curve
from cluster.config.initial_cluster import Member
from cluster.config.logging import Rotation
from cluster.config.peer_network import PeerNetwork
from cluster.config.peer_tls import PeerTls
from cluster.config.settings import BY_NAME, SETTINGS, ConfigError
from cluster.config.tls import Tls
from cluster.config.tracing import Tracing
from cluster.config.values import Get, Warn, between, boolean, choice, milliseconds, number, seconds, texts, unsigned

QUOTA_BYTES = 2 << 30
"""The default quota, which applies if --quota-backend-bytes is 0."""
QUOTA_BYTES_MAX = 8 << 30
"""The largest quota that etcd suggests. A larger one is allowed with a warning, as in etcd."""
REQUEST_BYTES_LIMIT = 46 << 20
"""The hard limit on the size of a request, whatever --max-request-bytes says.

A request must fit into one WAL segment (64 MiB), together with the rest of its batch
(storage.state.requests.GATHERED_BYTES) and the WAL space that a leader keeps free (storage/sizes/disk.py).
"""
REQUEST_BYTES_SUGGESTED = 10 << 20
"""The largest suggested --max-request-bytes, because a large request delays all others.

A larger limit is allowed with a warning, as in etcd.
"""
RATE_BYTES_MIN = 1 << 20
"""The lowest allowed --snapshot-transfer-rate-bytes.

At a lower rate, the sender of a snapshot would consider the receiver dead (cluster/apply/snapshots/sender.py).
"""
PROGRESS_MS = 600_000
"""The interval of progress notifications if --watch-progress-notify-interval is 0."""
ELECTION_MS_MAX = 50_000
"""The longest allowed --election-timeout. As in etcd, a longer one is rejected as a mistake."""
NAME_BYTES_MAX = 4096
"""The maximum length of --name, which appears in every log line and in the member list."""
UINT32_MAX = (1 << 32) - 1
"""The cap on the settings that C code stores in 32 bits, such as --max-txn-ops. As milliseconds, it is 49 days."""


class NodeConfig(NamedTuple):
    """The validated settings of a node. The supervisor writes them once, and the processes read them.

    Listen addresses have a literal IP, as ZeroMQ requires; advertised addresses can have host names.
    """

    name: str
    data_dir: str
    wal_dir: str
    run_dir: str  # a short path for local sockets, metrics and node.json; removed when the node stops
    cluster_id: int
    member_id: int
    members: tuple[Member, ...]  # all members, this one included, sorted by id
    initial_cluster_state: str  # new | existing
    initial_cluster_token: str
    joined: bool  # this member was added to a running cluster; `members` is the list at that time
    force_new_cluster: bool
    force_new_cluster_bump_revision: int
    leader_priority: int
    auto_join: bool
    strict_reconfig_check: bool
    max_learners: int
    listen_peers: tuple[str, ...]  # tcp:// or tls://; empty: there is no peer port (cluster/config/peer_sockets.py)
    listen_native: str
    listen_watch: str
    listen_broadcast: str
    listen_client: tuple[str, ...]  # the gateway's, for gRPC and HTTP: tcp://, tls://, unix://, unixs://
    listen_http: tuple[str, ...]  # the gateway's, for HTTP alone
    insecure: bool  # the operator trusts the network (cluster/config/exposure.py)
    listen_metrics: tuple[str, ...]  # with the schemes of listen_client
    reuse_port: bool  # other processes may listen on the ports for peers, etcd's clients and metrics, too
    movable_ports: tuple[str, ...]  # the settings whose port may be any free one (cluster/startup/ports.py)
    advertise_client_urls: tuple[str, ...]
    advertise_native: str
    advertise_watch: str
    advertise_broadcast: str
    heartbeat_ms: int
    election_ms: int
    quota_backend_bytes: int  # 0: none
    cache_bytes: int | None  # None: derived from the memory limit
    value_cache_bytes: int | None
    auto_compaction_mode: str  # periodic | revision
    auto_compaction_retention: int  # seconds or revisions; 0: no auto-compaction
    auto_reclaim: bool
    auto_reclaim_min_age_ms: int
    corrupt_check_seconds: int  # 0: never
    initial_corrupt_check: bool
    snapshot_count: int
    snapshot_catchup_entries: int
    snapshot_transfer_rate_bytes: int  # 0: no limit
    max_request_bytes: int
    max_txn_ops: int
    bcrypt_cost: int
    auth_token_seconds: int
    auth_token: str  # cluster/config/tokens.py
    watch_progress_ms: int
    warning_apply_ms: int
    warning_request_ms: int
    gateway_processes: int
    json_api: bool
    streams_max: int  # per connection
    keepalive_min_ms: int
    keepalive_ms: int  # 0: no keep-alive
    keepalive_timeout_ms: int
    cors: tuple[str, ...]
    host_whitelist: tuple[str, ...]
    tls: Tls | None  # for the client and the metrics port; None: no address needs it
    peer_tls: PeerTls  # for listen_peers and the addresses of members, where they begin with tls://
    curve: Curve | None  # for listen_native, listen_watch and listen_broadcast; None: clients need no keys
    log_level: str
    log_format: str
    log_outputs: tuple[str, ...]
    tracing: Tracing | None
    audit_log: str  # "": none
    audit_log_reads: bool
    snapshot_id: int = 0  # identifies the snapshot that the members were restored from; 0: they started empty
    node_token: str = ""  # authenticates this node's own processes (cluster/apply/auth/logins.py)
    root_password_file: str = ""
    root_password_hash: str = ""  # in base64; set when the node starts (cluster/config/root_password.py)
    initial_cluster_text: str = ""  # --initial-cluster as given; a member that has data only warns about it
    initial_peer_urls_text: str = ""  # --initial-advertise-peer-urls as given, likewise
    initial_cluster_error: str = ""  # why --initial-cluster would fail a first start; set only if the member has data
    advertise_peers: tuple[str, ...] = ()  # the peer addresses that the settings give this node, like listen_peers
    address_conflict: str = ""  # how --initial-cluster contradicts them in an empty member with --auto-join
    initial_backup: str = ""  # cluster/datadir/decision.py; this and the next two are checked only if needed
    initial_backup_point: str = ""
    initial_backup_key_file: str = ""
    initial_backup_bump_revision: int = 0
    compatible_with: str = ""  # a release such as "0.8" (cluster/config/compatibility.py); "": this one
    peer_source: str = ""  # the IP address of outgoing peer connections; "": any
    log_rotation: Rotation | None = None
    extensive_metrics: bool = False
    named_entries: tuple[str, ...] = ()  # data directory entries that settings refer to (named_entries.py)
    warnings: tuple[str, ...] = ()  # for the log: settings that have no effect, or not the one that was asked for

    @property
    def history_id(self) -> int:
        """The cluster's id, combined with the id of the snapshot from which the cluster was restored, if any.

        Members with different history ids must ignore each other: they would build different stores from the same
        entries.
        """
        return self.cluster_id ^ self.snapshot_id

    @property
    def store_dir(self) -> str:
        """The directory of the keyspace."""
        return os.path.join(self.data_dir, "store")

    @property
    def listen_gateway(self) -> tuple[str, ...]:
        """All listeners of the gateway. If there is none, there is no gateway."""
        return (*self.listen_client, *self.listen_http)

    @property
    def gateways(self) -> tuple[str, ...]:
        """The names of the gateway processes: "gateway", "gateway-2" ..."""
        count = self.gateway_processes if self.listen_gateway else 0
        return tuple("gateway" if i == 0 else f"gateway-{i + 1}" for i in range(count))

    @property
    def peers(self) -> tuple[Member, ...]:
        """The members other than this one."""
        return tuple(member for member in self.members if member.id != self.member_id)

    @property
    def peer_network(self) -> PeerNetwork:
        return PeerNetwork(self.peer_source, self.heartbeat_ms, self.election_ms)

    def ipc(self, name: str) -> str:
        """The path of this node's local socket `name`."""
        return os.path.join(self.run_dir, name)

    def save(self, path: str) -> None:
        with open(path, "w", encoding="utf-8") as file:
            json.dump(self._asdict(), file, indent=1)

    @classmethod
    def load(cls, path: str) -> NodeConfig:
        """The configuration that `save` wrote to `path`."""
        with open(path, encoding="utf-8") as file:
            fields: dict[str, Any] = json.load(file)
        fields["members"] = tuple(map(Member.from_json, fields["members"]))
        for name in (
            "listen_peers",
            "advertise_peers",
            "movable_ports",
            "listen_client",
            "listen_http",
            "listen_metrics",
            "advertise_client_urls",
            "cors",
            "host_whitelist",
            "log_outputs",
            "named_entries",
            "warnings",
        ):
            fields[name] = tuple(fields[name])
        fields["tls"] = Tls(*fields["tls"]) if fields["tls"] else None
        fields["peer_tls"] = PeerTls(*fields["peer_tls"])
        fields["curve"] = Curve(*fields["curve"]) if fields["curve"] else None
        fields["tracing"] = Tracing(*fields["tracing"]) if fields["tracing"] else None
        fields["log_rotation"] = Rotation(*fields["log_rotation"]) if fields["log_rotation"] else None
        return cls(**fields)


def resolve(values: Mapping[str, str], run_dir: str = "") -> NodeConfig:
    """Validate the settings, given as strings by name. A missing setting has its default.

    Raises ConfigError naming the setting and the reason.
    """
    warnings: list[str] = []
    warn = warnings.append
    values, has_peer_port = peer_sockets.without_sockets(values, warn)
    moved = addresses.moved_ports(values)
    defaults = etcd_settings.DEFAULTS | {setting.name: moved.get(setting.name, setting.default) for setting in SETTINGS}
    get = {name: values.get(name, default) for name, default in defaults.items()}.__getitem__  # value or default
    name = _name(get("name"))
    data_dir = os.path.abspath(get("data-dir") or data_names.default_names(name)[0])
    _check_encodable({**values, "data-dir": data_dir})
    wal_dir = os.path.abspath(get("wal-dir")) if get("wal-dir") else os.path.join(data_dir, "wal")

    urls = addresses.resolve(get)
    cluster = initial_cluster.resolve(name, urls.peers, data_dir, values)
    auto_compaction_mode = choice("auto-compaction-mode", get, ("periodic", "revision"))
    keepalive_ms, keepalive_timeout_ms, keepalive_min_ms = (
        min(milliseconds(f"grpc-keepalive-{part}", get), UINT32_MAX) for part in ("interval", "timeout", "min-time")
    )
    log_outputs = logging.outputs(get, warn)
    log_rotation = logging.rotation(get, log_outputs, warn)
    _warn_of_unused(values, get, warn)
    heartbeat_ms, election_ms = _timing(number("heartbeat-interval", get), number("election-timeout", get))
    return NodeConfig(
        name=name,
        data_dir=data_dir,
        wal_dir=wal_dir,
        run_dir=run_dir,
        cluster_id=cluster.cluster_id,
        member_id=cluster.member_id,
        members=cluster.members,
        initial_cluster_text=initial_cluster.given_list(name, get("initial-cluster")),
        initial_peer_urls_text=get("initial-advertise-peer-urls"),
        initial_cluster_error=cluster.error,
        advertise_peers=urls.peers,
        initial_cluster_state=choice("initial-cluster-state", get, ("new", "existing")),
        initial_cluster_token=get("initial-cluster-token"),
        initial_backup=get("initial-backup"),
        initial_backup_point=get("initial-backup-point"),
        initial_backup_key_file=get("initial-backup-key-file"),
        initial_backup_bump_revision=between("initial-backup-bump-revision", get, 0, 1 << 60),
        joined=False,
        leader_priority=between("leader-priority", get, 0, 100),
        force_new_cluster=boolean("force-new-cluster", get),
        force_new_cluster_bump_revision=between("force-new-cluster-bump-revision", get, 0, 1 << 62),
        auto_join=boolean("auto-join", get),
        strict_reconfig_check=boolean("strict-reconfig-check", get),
        max_learners=max(0, number("max-learners", get)),
        compatible_with=compatibility.parse(get("compatible-with")),
        listen_peers=urls.listen_peers if has_peer_port else (),
        reuse_port=boolean("socket-reuse-port", get),
        movable_ports=addresses.movable(values),
        listen_native=urls.listen_native,
        listen_watch=urls.listen_watch,
        listen_broadcast=urls.listen_broadcast,
        listen_client=urls.listen_client,
        listen_http=urls.listen_http,
        insecure=boolean("insecure", get),
        listen_metrics=urls.listen_metrics,
        advertise_client_urls=urls.advertise_client_urls,
        advertise_native=urls.advertise_native,
        advertise_watch=urls.advertise_watch,
        advertise_broadcast=urls.advertise_broadcast,
        heartbeat_ms=heartbeat_ms,
        election_ms=election_ms,
        quota_backend_bytes=_quota(number("quota-backend-bytes", get)),
        cache_bytes=between("cache-bytes", get, 1 << 20, 1 << 40) if "cache-bytes" in values else None,
        value_cache_bytes=between("value-cache-bytes", get, 0, 1 << 40) if "value-cache-bytes" in values else None,
        auto_compaction_mode=auto_compaction_mode,
        auto_compaction_retention=_retention(get, auto_compaction_mode, warn),
        auto_reclaim=boolean("auto-reclaim", get),
        auto_reclaim_min_age_ms=_min_age_ms(get),
        corrupt_check_seconds=_corrupt_check_seconds(get),
        initial_corrupt_check=boolean("initial-corrupt-check", get),
        auth_token=_auth_token(get, warn),
        auth_token_seconds=unsigned("auth-token-ttl", get, 1 << 31) or int(defaults["auth-token-ttl"]),
        bcrypt_cost=_bcrypt_cost(get, warn),
        root_password_file=get("root-password-file"),
        snapshot_count=unsigned("snapshot-count", get, 1 << 40) or int(defaults["snapshot-count"]),
        snapshot_catchup_entries=unsigned("snapshot-catchup-entries", get, 1 << 40),
        snapshot_transfer_rate_bytes=_rate(between("snapshot-transfer-rate-bytes", get, 0, 1 << 40)),
        max_request_bytes=_request_bytes(get, warn),
        max_txn_ops=unsigned("max-txn-ops", get, UINT32_MAX),
        watch_progress_ms=milliseconds("watch-progress-notify-interval", get) or PROGRESS_MS,
        warning_apply_ms=milliseconds("warning-apply-duration", get),
        warning_request_ms=milliseconds("warning-unary-request-duration", get) or 300,
        gateway_processes=between("gateway-processes", get, 1, 64),
        json_api=boolean("enable-grpc-gateway", get),
        streams_max=unsigned("max-concurrent-streams", get, UINT32_MAX) or UINT32_MAX,
        keepalive_min_ms=max(1, keepalive_min_ms),
        keepalive_ms=keepalive_ms if keepalive_timeout_ms else 0,
        keepalive_timeout_ms=keepalive_timeout_ms or 1,
        cors=texts(get("cors")),
        host_whitelist=texts(get("host-whitelist")),
        tls=tls_settings.resolve(get, wanted=urls.wants_tls, data_dir=data_dir, warn=warn),
        peer_tls=peer_tls.resolve(
            get, listens=any(map(listeners.encrypted, urls.listen_peers)), data_dir=data_dir, warn=warn
        ),
        peer_source=peer_network.source_address(get, urls.peers, warn),
        curve=curve.resolve(get),
        log_level=logging.level(get),
        log_format=logging.format(get),
        log_outputs=log_outputs,
        log_rotation=log_rotation,
        extensive_metrics=get("metrics") == "extensive",
        tracing=tracing.resolve(get, warn),
        audit_log=os.path.abspath(get("audit-log")) if get("audit-log") else "",
        audit_log_reads=boolean("audit-log-reads", get),
        named_entries=named_entries.referenced_entries(values, data_dir),
        warnings=tuple(warnings),
    )


def _name(name: str) -> str:
    """Validate --name, and return it. As in etcd, any string is allowed that is valid in --initial-cluster."""
    encoded = name.encode(errors="replace")
    # A name that is not valid UTF-8 differs after the round trip, because its bad characters were replaced.
    if not 0 < len(encoded) <= NAME_BYTES_MAX or encoded.decode() != name or set(name) & set(",=\0"):
        raise ConfigError(f"--name {name[:200]!r}: expected 1 to {NAME_BYTES_MAX} bytes of UTF-8 without comma and =")
    return name


def _check_encodable(values: Mapping[str, str]) -> None:
    """Raise ConfigError for a name or a path that cannot be written in the locale's encoding.

    File names have that encoding, and so has the environment, which passes the name to the node's processes.
    """
    names = [setting.name for setting in SETTINGS if setting.metavar in ("FILE", "DIR", "SOURCE", "URLS")]
    for name in ("name", *names, "log-outputs", "auth-token"):
        try:
            os.fsencode(values.get(name, ""))
        except UnicodeEncodeError:
            raise ConfigError(
                f"--{name} {values[name]!r}: the locale lacks one of these characters. Set LC_ALL=C.UTF-8"
            ) from None


def _warn_of_unused(values: Mapping[str, str], get: Get, warn: Warn) -> None:
    """Warn about settings that have no effect in this context.

    cluster/config/discovery.py has already rejected those that a new member cannot ignore.
    """
    if get("discovery-endpoints") or get("discovery-token"):
        warn("--discovery-endpoints and --discovery-token have no effect: this member already knows its cluster")
    if get("discovery-srv-name") and not get("discovery-srv"):
        warn("--discovery-srv-name has no effect without --discovery-srv")
    for setting in ("initial-backup-point", "initial-backup-key-file"):
        if get(setting) and not get("initial-backup"):
            warn(f"--{setting} has no effect without --initial-backup")
    if "compact-hash-check-time" in values and not boolean("compact-hash-check-enabled", get):
        warn("--compact-hash-check-time has no effect without --feature-gates CompactHashCheck=true")
    if "log-rotation-config-json" in values and not boolean("enable-log-rotation", get):
        warn("--log-rotation-config-json has no effect without --enable-log-rotation")


def _timing(heartbeat_ms: int, election_ms: int) -> tuple[int, int]:
    if heartbeat_ms < 1:
        raise ConfigError(f"--heartbeat-interval {heartbeat_ms}: expected at least 1 ms")
    if election_ms < 5 * heartbeat_ms:
        raise ConfigError(
            f"--election-timeout {election_ms} must be at least 5 times --heartbeat-interval {heartbeat_ms}: "
            "otherwise a few late heartbeats would trigger an election"
        )
    if election_ms > ELECTION_MS_MAX:
        raise ConfigError(f"--election-timeout {election_ms}: expected at most {ELECTION_MS_MAX} ms")
    return heartbeat_ms, election_ms


def _retention(get: Get, mode: str, warn: Warn) -> int:
    """Parse --auto-compaction-retention into seconds in periodic mode, and into revisions in revision mode.

    As in etcd, a number alone means hours if the mode is periodic.
    """
    setting = "auto-compaction-retention"
    text = get(setting).strip()
    if re.fullmatch(r"\+?[0-9]{1,19}", text):
        return int(text) * (3600 if mode == "periodic" else 1)
    duration = seconds(setting, get, "a number of hours or revisions, or a duration like 30m or 1h30m")
    if duration and mode == "revision":  # etcd keeps as many revisions as the duration has nanoseconds
        warn(f"--{setting} {text} is a duration, but the mode is revision: as with etcd, nothing is compacted")
        return 0
    if text.startswith("-"):
        warn(f"--{setting} {text} is negative: nothing is compacted")
    return duration


def _min_age_ms(get: Get) -> int:
    setting = "auto-reclaim-min-age"
    if get(setting).strip().startswith("-"):
        raise ConfigError(f"--{setting} {get(setting)}: expected a duration that is not negative")
    return milliseconds(setting, get)


def _corrupt_check_seconds(get: Get) -> int:
    """The interval of the periodic corruption check, or 0 if it is off.

    etcd has two such checks. kvorum has one, which runs at the shorter of the two intervals.
    """
    periods = [seconds("corrupt-check-time", get)]
    if boolean("compact-hash-check-enabled", get):
        periods.append(seconds("compact-hash-check-time", get))
        if not periods[-1]:
            raise ConfigError(f"--compact-hash-check-time {get('compact-hash-check-time')}: expected more than 0")
    return min(filter(None, periods), default=0)


def _bcrypt_cost(get: Get, warn: Warn) -> int:
    cost = number("bcrypt-cost", get)
    default = int(BY_NAME["bcrypt-cost"].default)
    if 4 <= cost <= 31:
        return cost
    warn(f"--bcrypt-cost {cost} is not from 4 to 31: {default} is used, as with etcd")
    return default


def _request_bytes(get: Get, warn: Warn) -> int:
    size = number("max-request-bytes", get)
    if size < 1:
        raise ConfigError(f"--max-request-bytes {size}: expected at least 1")
    if size > REQUEST_BYTES_LIMIT:
        warn(f"--max-request-bytes {size}: requests of more than {REQUEST_BYTES_LIMIT} bytes are refused nevertheless")
    return min(size, REQUEST_BYTES_LIMIT)


def _rate(bytes: int) -> int:
    if 0 < bytes < RATE_BYTES_MIN:
        raise ConfigError(f"--snapshot-transfer-rate-bytes {bytes}: expected 0 or at least {RATE_BYTES_MIN}")
    return bytes


def _auth_token(get: Get, warn: Warn) -> str:
    text = get("auth-token")
    tokens.parse(text, warn)
    return text


def _quota(bytes: int) -> int:
    if bytes == 0:
        return QUOTA_BYTES
    return max(bytes, 0)
