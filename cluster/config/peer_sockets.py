"""Peer URLs on Unix sockets. Members cannot communicate over them, but a single-member cluster does not need to.

Test harnesses use them so that a single etcd occupies no port. Such URLs are dropped from the settings of a single
member. If no other listener remains, the member has no peer port: a TCP port in its place would be open to every local
user.
"""

from __future__ import annotations

from collections.abc import Mapping

from cluster.config.settings import BY_NAME
from cluster.config.values import Warn

_LISTEN = "listen-peer-urls"
_CLUSTER = "initial-cluster"
_SETTINGS = (_LISTEN, "initial-advertise-peer-urls", _CLUSTER)
_NO_PORT = "http://localhost:0"
"""The placeholder listen URL of a member without a peer port. It is advertised unless the settings have another URL."""


def without_sockets(values: Mapping[str, str], warn: Warn) -> tuple[Mapping[str, str], bool]:
    """Remove Unix sockets from a single member's peer URLs. Returns the settings, and whether a peer port remains.

    The settings of a member with peers stay as they are, and cluster/config/urls.py refuses their sockets.
    """
    # For each setting: its comma-separated items, and those of them that are Unix sockets.
    lists = {setting: [part.strip() for part in values.get(setting, "").split(",")] for setting in _SETTINGS}
    sockets = {setting: [part for part in parts if _is_socket(setting, part)] for setting, parts in lists.items()}
    names = {entry.partition("=")[0] for entry in lists[_CLUSTER] if entry}
    is_alone = names <= {values.get("name", BY_NAME["name"].default)}
    if not any(sockets.values()) or not is_alone or values.get("initial-cluster-state") == "existing":
        return values, True
    kept = {
        setting: ",".join(part for part in lists[setting] if part and part not in dropped)
        for setting, dropped in sockets.items()
        if dropped
    }
    has_port = kept.get(_LISTEN) != ""  # False only if every listen URL was a socket
    warn(
        f"Unix sockets in {' and '.join(f'--{setting}' for setting in kept)} have no effect: members talk over TCP only"
        + ("" if has_port else f". This member has no peer port; before you add another one, set --{_LISTEN} to http")
    )
    return {**values, **kept, **({} if has_port else {_LISTEN: _NO_PORT})}, has_port


def _is_socket(setting: str, part: str) -> bool:
    url = part.partition("=")[2] if setting == _CLUSTER else part
    return url.lower().startswith(("unix:", "unixs:"))
