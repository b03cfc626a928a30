"""Which settings may be empty. An empty value usually comes from an unset variable, so it never selects a default.

    KVORUM_* and the TOML file           only MEANINGFUL
    flags                                also etcd's other settings, as in etcd; but not --data-dir
    ETCD_* and etcd's YAML file          all of etcd's settings, which are then unset, as in etcd

Generated configurations of etcd have many empty values, such as --wal-dir="". An empty --data-dir is refused all the
same, because the member would leave its data behind and start a new cluster in the current directory. Pure.
"""

from __future__ import annotations

from cluster.config import etcd_settings
from cluster.config.settings import BY_NAME, ConfigError

MEANINGFUL = frozenset(
    {"auth-token", "initial-cluster-token", "cors", "host-whitelist"}
    | {"listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"}
)
"""The settings for which the empty text is a value: no logins, a token, no restriction, or no listener."""

_NOT_IN_ETCD = (
    *("listen-native-", "listen-watch-", "listen-broadcast-", "native-curve-", "insecure"),
    *("advertise-native-", "advertise-watch-", "advertise-broadcast-"),
    *("initial-backup", "force-new-cluster-bump-", "leader-priority", "auto-join", "compatible-with"),
    *("cache-", "value-cache-", "auto-reclaim", "snapshot-transfer-", "gateway-", "root-password-", "audit-"),
)
"""The prefixes of the settings that etcd lacks. A test compares them with etcd's flags."""

_EFFECTIVE = frozenset({*BY_NAME, *etcd_settings.DEFAULTS})
_OWN = frozenset(name for name in BY_NAME if name.startswith(_NOT_IN_ETCD))

REFUSED_IN_OWN_SOURCES = _EFFECTIVE - MEANINGFUL
REFUSED_AS_FLAGS = _OWN | {"data-dir"}
REFUSED_IN_ETCDS_SOURCES = _OWN


def check(name: str, text: str | None, label: str, refused: frozenset[str]) -> None:
    """Raise ConfigError if the setting `name` is empty, and among `refused`. `label` is how the message calls it."""
    if not text and etcd_settings.stable_name(name) in refused:
        raise error(label)


def error(label: str) -> ConfigError:
    return ConfigError(f"{label} is empty: give it a value, or remove it")
