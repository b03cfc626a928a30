"""The settings that only etcd has. None is ignored silently:

    supported    it works, or is an older name or a feature gate of a setting that does     SUPPORTED, _GATES
    no effect    it tunes a part of etcd that kvorum doesn't have; one warning              _NEEDLESS
    fixed        kvorum always behaves in one way; one warning for another value            _FIXED
    removed      etcd 3.7 refuses the flag but ignores the variable and the key, as here    _REMOVED
    refused      kvorum can't do it, and must not pretend to; the error names a remedy      _REFUSED

tests/config/etcd_flags.txt lists the flags of etcd; a test finds the ones that are missing here.
"""

from __future__ import annotations

from cluster.config.settings import BY_NAME, ConfigError, Setting
from cluster.config.values import Warn, boolean
from kvorum._shared.spelling import closest

NO_DISCOVERY = "there is no discovery service; name the members in --initial-cluster, or in DNS with --discovery-srv"

SUPPORTED: tuple[Setting, ...] = (
    Setting(
        "client-cert-allowed-cn",
        "",
        "NAMES",
        "common names, comma-separated; a client certificate must have one of them (allowed-cn under "
        "client-transport-security in etcd's YAML file)",
    ),
    Setting(
        "client-cert-file",
        "",
        "FILE",
        "certificate (PEM) that etcd's JSON API presents to its own node; if --listen-client-urls requires client "
        "certificates and refuses this one or --cert-file, a plain --listen-client-http-urls turns the JSON API off",
    ),
    Setting("client-key-file", "", "FILE", "private key (PEM) for --client-cert-file"),
    Setting(
        "compact-hash-check-enabled",
        "false",
        "BOOL",
        "run a corruption check, which compares hashes of the members' data, every --compact-hash-check-time; "
        "the same as --feature-gates CompactHashCheck=true",
        boolean=True,
    ),
    Setting(
        "compact-hash-check-time",
        "5m",  # etcd's default is 1m, but etcd hashes only after a compaction, and kvorum at every check
        "DURATION",
        "interval between the corruption checks of --compact-hash-check-enabled; more than 0s; if "
        "--corrupt-check-time is also set, the shorter interval applies",
        duration=True,
    ),
    Setting(
        "enable-log-rotation",
        "false",
        "BOOL",
        "rotate the files in --log-outputs as configured by --log-rotation-config-json",
        boolean=True,
    ),
    Setting(
        "log-rotation-config-json",
        "{}",
        "JSON",
        "options of --enable-log-rotation as a JSON object: maxsize (file size in MiB, 100 if omitted), maxage (days "
        "to keep backups) and maxbackups (number of backups), both unlimited if omitted, localtime (true: local time "
        "instead of UTC in backup names), compress (true: gzip backups)",
    ),
    Setting(
        "metrics",
        "basic",
        "LEVEL",
        "extensive also exports the buckets of grpc_server_handling_seconds for logins and maintenance, which can "
        "trigger etcd's alert etcdGRPCRequestsSlow; any other value means basic",
    ),
    Setting(
        "set-member-local-addr",
        "false",
        "BOOL",
        "connect to peers from the IP address in --initial-advertise-peer-urls, while this host has it; of several "
        "URLs, the first in alphabetical order counts, without host names and loopback addresses; the same as "
        "--feature-gates SetMemberLocalAddr=true",
        boolean=True,
    ),
    Setting(
        "warning-unary-request-duration",
        "300ms",
        "DURATION",
        "log a request that takes longer than this duration, with its method, key prefix, size and client; 0s means "
        "the default",
        duration=True,
    ),
)
"""etcd settings that work like kvorum's own, but are not listed in `kvorum node --help`."""

_SUPPORTED_BY_NAME = {setting.name: setting for setting in SUPPORTED}

DEFAULTS = {setting.name: setting.default for setting in SUPPORTED} | {"discovery-endpoints": "", "discovery-token": ""}
"""The defaults of the etcd-only settings that `translate` passes on to cluster/config/node.py.

The two discovery settings are not supported. They are passed on because only a new member must reject them, and that is
decided later.
"""

_REFUSED = {
    "logger": ("zap", "choose the log format with --log-format"),
}
"""The settings that accept only one value: that value, and the reason why all others are refused."""

_REMOVED = {
    **dict.fromkeys(("discovery", "discovery-proxy"), ("", NO_DISCOVERY)),
    "proxy": ("off", "etcd's proxy of API v2 is gone in etcd 3.6, too; use `etcd grpc-proxy` in front of kvorum"),
}

_FIXED = {
    "client-skip-client-san-verification": (
        "false",
        "client SANs are checked only with --client-cert-allowed-hostname",
    ),
    "enable-v2": ("false", "etcd's API v2 is gone in etcd 3.6, too; use API v3"),
    "enable-v2v3": ("", "etcd's API v2 is gone in etcd 3.6, too; use API v3"),
    "memory-mlock": ("false", "prevent swapping with MemorySwapMax=0 in its systemd unit"),
    "pre-vote": ("true", "pre-vote is always enabled"),
    "unsafe-no-fsync": ("false", "every write is synced; put the data directory of a test cluster on a tmpfs"),
    "priority-request": ("false", "requests have no priorities"),
    "all-alpha": ("false", "enable each feature gate by name"),
    "all-beta": ("true", "kvorum has no beta features to disable"),
}
"""The settings that kvorum cannot change: the value that matches its behaviour, and why others have no effect."""

_BOLT = "it tunes bbolt, and kvorum keeps its data in RocksDB"
_IGNORED = "etcd ignores it, too"
_COMPACTION = "compaction always runs in small steps while requests are served"
_NEEDLESS: dict[str, str] = {
    **dict.fromkeys(("backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type"), _BOLT),
    **dict.fromkeys(("bootstrap-defrag-threshold-megabytes", "txn-mode-write-with-shared-buffer"), _BOLT),
    **dict.fromkeys(("compaction-batch-limit", "compaction-sleep-interval"), _COMPACTION),
    **dict.fromkeys(("max-snapshots", "max-wals"), "files that are no longer needed are removed at once"),
    **dict.fromkeys(("raft-read-timeout", "raft-write-timeout"), "peer timeouts follow --election-timeout"),
    **dict.fromkeys(("discovery-dial-timeout", "discovery-request-timeout"), NO_DISCOVERY),
    **dict.fromkeys(("discovery-keepalive-time", "discovery-keepalive-timeout"), NO_DISCOVERY),
    **dict.fromkeys(("discovery-insecure-transport", "discovery-insecure-skip-tls-verify"), NO_DISCOVERY),
    **dict.fromkeys(("discovery-cert", "discovery-key", "discovery-cacert"), NO_DISCOVERY),
    **dict.fromkeys(("discovery-user", "discovery-password", "discovery-fallback"), NO_DISCOVERY),
    **dict.fromkeys(("proxy-failure-wait", "proxy-refresh-interval", "proxy-dial-timeout"), "there is no proxy"),
    **dict.fromkeys(("proxy-write-timeout", "proxy-read-timeout"), "there is no proxy"),
    **dict.fromkeys(("cluster-active-size", "cluster-remove-delay", "cluster-sync-interval"), _IGNORED),
    **dict.fromkeys(("config", "force", "max-result-buffer", "max-retry-attempts", "retry-interval"), _IGNORED),
    **dict.fromkeys(("peer-heartbeat-interval", "peer-election-timeout", "snapshot", "v", "vv"), _IGNORED),
    **dict.fromkeys(("test.coverprofile", "test.outputdir"), _IGNORED),
    "disable-log-sampling": "only messages that clients can trigger are rate-limited",
    "downgrade-check-time": "there is no older version to downgrade to",
    "enable-pprof": "there are no Go profiles; use `py-spy top --pid` to profile a process",
    "initial-election-tick-advance": "a member of a new cluster campaigns as soon as a quorum has responded",
    "socket-reuse-address": "SO_REUSEADDR is always set",
    "stop-grpc-service-on-defrag": "a node serves requests while it defragments",
    "v2-deprecation": "etcd's API v2 is gone",
    "enable-lease-checkpoint": "lease checkpoints are always written to the Raft log",
    "enable-lease-checkpoint-persist": "lease checkpoints are always written to the Raft log",
    "fast-lease-keep-alive": "the leader always renews leases without a Raft write",
}
"""The settings that have no effect, each with the reason."""

_GATES = {
    "AllBeta": "all-beta",
    "CompactHashCheck": "compact-hash-check-enabled",
    "FastLeaseKeepAlive": "fast-lease-keep-alive",
    "InitialCorruptCheck": "initial-corrupt-check",
    "LeaseCheckpoint": "enable-lease-checkpoint",
    "LeaseCheckpointPersist": "enable-lease-checkpoint-persist",
    "PriorityRequest": "priority-request",
    "SetMemberLocalAddr": "set-member-local-addr",
    "StopGRPCServiceOnDefrag": "stop-grpc-service-on-defrag",
    "TxnModeWriteWithSharedBuffer": "txn-mode-write-with-shared-buffer",
}
"""The setting that each of etcd's feature gates translates to.

Each is named like the flag that etcd had for the feature before 3.6, without "experimental-".
"""

_ALL_ALPHA = ("CompactHashCheck", "InitialCorruptCheck", "SetMemberLocalAddr")
"""The feature gates that etcd's gate AllAlpha=true turns on, as far as they have an effect in kvorum."""
_OWN = (*DEFAULTS, *_REFUSED, *_REMOVED, *_FIXED, *_NEEDLESS, "feature-gates")
_BOOLEANS = {"1": "true", "t": "true", "0": "false", "f": "false"}


def flags() -> list[str]:
    """The names of all flags that `translate` accepts besides kvorum's own, without their dashes."""
    return [*_OWN, *(f"experimental-{name}" for name in (*BY_NAME, *_OWN) if not name.startswith("test."))]


def stable_name(name: str) -> str:
    """Strip the prefix that etcd gives a setting until it is stable, as in experimental-corrupt-check-time."""
    return name.removeprefix("experimental-")


def is_known(name: str) -> bool:
    """Whether `name` is a setting of kvorum or of etcd."""
    name = stable_name(name)
    return name in BY_NAME or name in _OWN


def suggestion(name: str) -> str:
    """A "did you mean" suffix for a message about the unknown setting `name`; "" if no setting is similar."""
    near = closest(stable_name(name), (*BY_NAME, *_OWN, "config-file"))
    return f" (did you mean {near}?)" if near not in ("", name) else ""


def is_boolean(name: str) -> bool:
    if setting := BY_NAME.get(name) or _SUPPORTED_BY_NAME.get(name):
        return setting.boolean
    return name in _FIXED and _FIXED[name][0] in ("true", "false")


def is_duration(name: str) -> bool:
    setting = BY_NAME.get(name) or _SUPPORTED_BY_NAME.get(name)
    return setting is not None and setting.duration


def translate(name: str, text: str, given: str, warn: Warn, *, strict: bool) -> dict[str, str]:
    """The kvorum settings that the setting `name` translates to; empty if it has no effect. Raises ConfigError if it is
    refused.

    Args:
      given: how messages refer to the setting.
      strict: reject removed settings. False for etcd's variables and file, where etcd ignores them.
    """
    name = stable_name(name)
    if name in BY_NAME or name in DEFAULTS:
        return {name: text}
    if name == "feature-gates":
        return _gates(text, given, warn)
    if name in _NEEDLESS:
        warn(f"{given} has no effect: {_NEEDLESS[name]}")
        return {}
    # The remaining settings accept one value silently. Any other is refused, or causes a warning.
    accepted, why = (_REFUSED | _REMOVED | _FIXED)[name]
    if text and _BOOLEANS.get(text.lower(), text.lower()) != accepted:
        if name in _REFUSED or (name in _REMOVED and strict):
            raise ConfigError(f"{given}: {text!r} is not supported: {why}")
        warn(f"{given} has no effect: {why}")
    return {}


def _gates(text: str, given: str, warn: Warn) -> dict[str, str]:
    """Translate the value of --feature-gates, such as InitialCorruptCheck=true,..., into settings."""
    gates: dict[str, str] = {}
    for part in filter(str.strip, text.split(",")):
        gate, _, value = map(str.strip, part.partition("="))
        if gate != "AllAlpha" and gate not in _GATES:
            raise ConfigError(f"{given}: {gate!r} is not one of AllAlpha, {', '.join(_GATES)}")
        label = f"feature-gates {gate}"
        # Normalize the value to "true" or "false". `boolean` takes a function that looks the value up.
        gates[gate] = str(boolean(label, {label: value}.__getitem__)).lower()
    if gates.pop("AllAlpha", "") == "true":
        gates = dict.fromkeys(_ALL_ALPHA, "true") | gates
    found: dict[str, str] = {}
    for gate, value in gates.items():
        found |= translate(_GATES[gate], value, f"{given} {gate}", warn, strict=True)
    return found
