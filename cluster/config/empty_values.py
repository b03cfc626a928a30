"""Which settings may be empty. An empty value usually comes from an unset variable, so it never selects a default.

    KVORUM_* and the TOML file           only MEANINGFUL
    flags                                also etcd's other settings, as in etcd
    ETCD_* and etcd's YAML file          all of etcd's settings, which are then unset, as in etcd

Generated configurations of etcd have many empty values, such as --wal-dir="". They are refused all the same where they
would lead to other data or weaker protection:

    --data-dir                           always: the member would start a new cluster in the current directory
    any other flag                       if it would cancel the value of another source
    a flag that restricts a TLS port     if that port has a certificate
    the variable of a CA file            if certificates are required: every CA of the system would be trusted
    what would identify a new member     unless the member exists already (`of_new_member`)

Pure.
"""

from __future__ import annotations

from collections.abc import Mapping

from cluster.config import etcd_settings
from cluster.config.settings import BY_NAME, ConfigError
from cluster.config.values import boolean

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

_RESTRICTIONS = {
    "cert-file": ("trusted-ca-file", "client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"),
    "peer-cert-file": ("peer-trusted-ca-file", "peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"),
}
"""For the setting with a port's certificate, the settings that restrict who may connect to that port."""


def check(name: str, text: str | None, label: str, refused: frozenset[str]) -> None:
    """Raise ConfigError if the setting `name` is empty, and among `refused`. `label` is how the message calls it."""
    if not text and etcd_settings.stable_name(name) in refused:
        raise error(label)


def check_flags(flags: Mapping[str, str], others: Mapping[str, str]) -> None:
    """Raise ConfigError if an empty flag cancels one of the settings `others`, or lifts the restriction of a port."""
    values = {**others, **flags}
    restrictions = {name for certificate, names in _RESTRICTIONS.items() if values.get(certificate) for name in names}
    refused = frozenset(restrictions | {name for name, text in others.items() if text}) - MEANINGFUL
    for name, text in flags.items():
        check(name, text, f"--{name}", refused)


def check_ca_variables(environment: Mapping[str, str], values: Mapping[str, str]) -> None:
    """Raise ConfigError if the settings `values` require certificates, but etcd's variable for their CA is empty."""
    for side in ("", "peer-"):
        variable = f"ETCD_{side}trusted-ca-file".upper().replace("-", "_")
        lacks_ca = environment.get(variable) == "" and not values.get(f"{side}trusted-ca-file")
        has_certificate = bool(values.get(f"{side}cert-file"))
        if lacks_ca and has_certificate and boolean(f"{side}client-cert-auth", lambda name: values.get(name, "false")):
            raise ConfigError(
                f"{variable} in the environment is empty, so every CA of the system would be trusted: give it a value"
            )


def of_new_member(flags: Mapping[str, str], environment: Mapping[str, str], values: Mapping[str, str]) -> str:
    """The label of an empty flag or variable that leaves a new member's directory or cluster to the default, or "".

    `values` are the merged settings. A member that has data runs with such a value, as it does with etcd.
    """
    if flags.get("initial-cluster") == "" and not values.get("discovery-srv"):
        return "--initial-cluster"
    for variable in ("ETCD_DATA_DIR", "ETCD_CONFIG_FILE"):
        if environment.get(variable) == "" and not values.get("data-dir"):
            return f"{variable} in the environment"
    return ""


def error(label: str) -> ConfigError:
    return ConfigError(f"{label} is empty: give it a value, or remove it")
