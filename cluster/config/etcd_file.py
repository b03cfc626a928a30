"""Reads etcd's configuration file, in YAML or JSON, into the strings that the same settings have as flags.

etcd parses the file as YAML 1.1 and then decodes it like JSON, so:

    keys        match in any case, the last duplicate wins, and unknown ones are ignored (here with a warning)
    null        and an empty string leave the default of one of etcd's settings
    booleans    are also yes, no, on, off, y and n
    numbers     may be floats without a fraction: 8e9, and 09, which cannot be octal
    durations   are numbers of nanoseconds
    groups      peer-transport-security has the cert-file that is --peer-cert-file

A scalar is converted by the type of its setting, not by its appearance: a member can be named `no`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import yaml

from cluster.config import empty_values, etcd_settings
from cluster.config.settings import BY_NAME, ConfigError
from cluster.config.values import Warn

DEPTH_MAX = 100
"""Maximum nesting depth of collections. libyaml builds them recursively, on the C stack."""

_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)  # like etcd's parser, libyaml accepts tabs between tokens
_NULLS = ("", "~", "null", "Null", "NULL")
_BOOLEANS = {**dict.fromkeys(("y", "yes", "on"), "true"), **dict.fromkeys(("n", "no", "off"), "false")}
_FLOAT = re.compile(r"[-+]?(\d[\d_]*\.\d*|\.\d+|\d+(?=[eE]))([eE][-+]?\d{1,2})?", re.ASCII)
_NOT_OCTAL = re.compile(r"[-+]?0[0-7_]*[89][\d_]*", re.ASCII)
_INTEGER = re.compile(r"[-+]?\d[\d_]*", re.ASCII)

_MAY_BE_EMPTY = ("auth-token", "initial-cluster-token")
"""The settings for which an empty string is a value, and does not select the default."""

_TLS = ("cert-file", "key-file", "client-cert-file", "client-key-file", "client-cert-auth", "trusted-ca-file")
_GROUPS = {
    "client-transport-security": {
        **{key: key for key in (*_TLS, "auto-tls", "client-crl-file")},
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
        "skip-client-san-verification": "client-skip-client-san-verification",
    },
    "peer-transport-security": {
        **{key: f"peer-{key}" for key in (*_TLS, "auto-tls", "crl-file", "skip-client-san-verification")},
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
    },
    "socket-options": {"reuse-port": "socket-reuse-port", "reuse-address": "socket-reuse-address"},
    "discovery-config": {"endpoints": "discovery-endpoints", "token": "discovery-token"},
}
"""The nested groups of etcd's file. Each maps its keys to the names of their flags."""


def read(path: str, content: bytes, warn: Warn) -> dict[str, str]:
    """The settings in the file `path`, whose bytes are `content`. Raises ConfigError."""
    found = {}
    for key, name, node in _settings(path, _root(path, content)):
        if not etcd_settings.is_known(name):
            warn(f"{key!r} in {path} is ignored: no such setting{etcd_settings.suggestion(key)}")
            continue
        text = _text(path, name, node)
        empty_values.check(name, text, f"{key!r} in {path}", empty_values.REFUSED_IN_ETCDS_SOURCES)
        if text is not None:
            found[name] = text
    return found


def _root(path: str, content: bytes) -> yaml.Node | None:
    """Parse the file, and return its first YAML document; None if that is empty. Raises ConfigError."""
    try:
        # Check the depth first, with the event parser: building a deeper document could overflow the C stack.
        depth = 0
        for event in yaml.parse(content, Loader=_LOADER):
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > DEPTH_MAX:
                raise ConfigError(f"--config-file {path}: nested deeper than {DEPTH_MAX} levels")
            if isinstance(event, yaml.DocumentEndEvent):
                break
        root: yaml.Node | None = next(yaml.compose_all(content, Loader=_LOADER), None)
    except yaml.YAMLError as error:
        reason = " ".join(str(error).split())
        raise ConfigError(f"--config-file {path}: neither TOML nor YAML: {reason}") from error
    if root is None or _is_null(root):
        return None
    if not isinstance(root, yaml.MappingNode):
        raise ConfigError(f"--config-file {path}: neither TOML nor YAML with settings (name: value)")
    return root


def _settings(path: str, root: yaml.Node | None) -> Iterator[tuple[str, str, yaml.Node]]:
    """Yield three things for each setting in the file: its key as messages show it, its flag's name, and its value.

    A setting in a nested group has the key GROUP.KEY, and the flag name "" if the group has no such setting.
    """
    for key, node in _entries(root, set()).items():
        if key not in _GROUPS:
            yield key, key, node
        elif isinstance(node, yaml.MappingNode):
            for part, value in _entries(node, set()).items():
                yield f"{key}.{part}", _GROUPS[key].get(part, ""), value
        elif node.value and not _is_null(node):
            raise ConfigError(f"{key!r} in {path}: expected a group of settings (name: value)")


def _entries(node: yaml.Node | None, seen: set[int]) -> dict[str, yaml.Node]:
    """The entries of a mapping, with those that it merges by `<<`. `seen` stops aliases that form a cycle."""
    if not isinstance(node, yaml.MappingNode) or id(node) in seen:
        return {}
    seen.add(id(node))
    found: dict[str, yaml.Node] = {}
    for key, value in node.value:
        if key.value == "<<":
            merged = value.value if isinstance(value, yaml.SequenceNode) else [value]
            for mapping in reversed(merged):  # the first of several merged mappings wins
                found |= _entries(mapping, seen)
        elif isinstance(key, yaml.ScalarNode):
            found[key.value.lower()] = value
    return found


def _is_null(node: Any) -> bool:
    return isinstance(node, yaml.ScalarNode) and not node.style and node.value in _NULLS


def _text(path: str, key: str, node: yaml.Node) -> str | None:
    """Convert the YAML value `node` of the setting `key` to the string that its flag would have.

    Returns None if the value is null or empty, which selects the default.
    """
    name = etcd_settings.stable_name(key)
    if isinstance(node, yaml.SequenceNode) and all(isinstance(item, yaml.ScalarNode) for item in node.value):
        comma = "\\," if name.endswith("allowed-cn") else ","  # a common name may contain one
        return ",".join(item.value.replace(",", comma) for item in node.value if not _is_null(item)) or None
    if not isinstance(node, yaml.ScalarNode):
        raise ConfigError(f"{key!r} in {path}: expected a string, an integer or a list of strings")
    text: str = node.value
    if _is_null(node) or (not text and name not in _MAY_BE_EMPTY):
        return None
    if etcd_settings.is_boolean(name):
        return _BOOLEANS.get(text.lower(), text)
    is_duration = etcd_settings.is_duration(name)
    # A setting with a numeric default is a number: normalize 8e9 and 1_000. A bare duration is in nanoseconds.
    if is_duration or (name in BY_NAME and BY_NAME[name].default.isdecimal()):
        if _FLOAT.fullmatch(text) and (value := float(text.replace("_", ""))).is_integer():
            text = str(int(value))
        if _NOT_OCTAL.fullmatch(text):
            text = str(int(text.replace("_", "")))
        if _INTEGER.fullmatch(text):
            return text.replace("_", "") + ("ns" if is_duration else "")
    return text
