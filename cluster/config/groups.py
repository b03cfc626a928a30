"""The groups in which `kvorum node --help` and docs/reference/configuration.md list the settings."""

from __future__ import annotations

from cluster.config.settings import SETTINGS, Setting

_PREFIXES = {
    "General": ("name", "data-dir", "wal-dir"),
    "Addresses": ("listen-", "advertise-", "initial-advertise-", "socket-"),
    "Cluster": (
        *("initial-cluster", "discovery-", "auto-join", "strict-reconfig-", "max-learners"),
        *("leader-", "heartbeat-", "election-", "compatible-with"),
    ),
    "Recovery": ("initial-backup", "force-new-cluster"),
    "Storage": (
        *("quota-", "cache-", "value-cache-", "auto-compaction-", "auto-reclaim"),
        *("corrupt-check-", "initial-corrupt-check", "snapshot-"),
    ),
    "Requests": ("max-request-", "max-txn-", "max-concurrent-", "watch-", "gateway-", "enable-grpc-", "grpc-"),
    "Client TLS and CURVE": (
        *("cert-", "key-", "trusted-ca-", "client-", "auto-tls", "self-signed-", "cipher-", "tls-"),
        "native-curve-",
    ),
    "Peer TLS": ("peer-",),
    "Access control": ("auth-", "root-password-", "bcrypt-", "audit-", "cors", "host-whitelist", "insecure"),
    "Logging and tracing": ("log-", "warning-", "enable-distributed-", "distributed-"),
}
"""The prefixes of the settings' names in each group. A test checks that every setting is in exactly one group."""

GROUPS: dict[str, list[Setting]] = {
    title: [setting for setting in SETTINGS if setting.name.startswith(prefixes)]
    for title, prefixes in _PREFIXES.items()
}
