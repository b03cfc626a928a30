"""The conventions of Bitnami's image of etcd, as settings of a node. Only the image uses this (cluster/cli/image.py).

    ETCD_* and their *_FILE forms  <  conf/etcd.yaml  <  ETCD_CFG_*  <  KVORUM_*  <  flags

A setting that protects or restores data either takes effect, or is refused with an error that names the remedy. No
other setting stops a container. As in Bitnami's image, an empty variable is unset, but never permits an open store.

Bitnami's scripts run only for its default command, which is *standalone* here. With the command `etcd`, or with a
configuration file of the user's choice, conf/etcd.yaml and ETCD_CFG_* therefore do not apply. Unlike in Bitnami's
image, etcd.yaml does not hide the variables, which may be the ones that require certificates.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path

from cluster.config import empty_values, etcd_settings, root_password, sources
from cluster.config.settings import BY_NAME, NATIVE_PORT, ConfigError
from cluster.config.values import Warn, texts
from kvorum._shared.filesystem import exists, is_dir

CONF = Path("/opt/bitnami/etcd/conf")
SNAPSHOTS = "/init-snapshot"

_PASSWORD = "ETCD_ROOT_PASSWORD"
_ALLOW_NONE = "ALLOW_NONE_AUTHENTICATION"
_OWN = (
    *(_PASSWORD, _ALLOW_NONE, "ETCD_DISASTER_RECOVERY"),
    *("ETCD_START_FROM_SNAPSHOT", "ETCD_INIT_SNAPSHOTS_DIR", "ETCD_INIT_SNAPSHOT_FILENAME"),
)
"""The variables that only Bitnami's image defines, and that have an effect here.

Bitnami's other variables get the warning for an unknown setting.
"""
_ETCDS = tuple(setting.variable.replace("KVORUM_", "ETCD_", 1) for setting in BY_NAME.values())
_CLIENT_TLS = ("cert-file", "key-file", "client-cert-auth", "trusted-ca-file", "auto-tls", "ca-file")
_PROTECTING = ("cert-file", "cert-auth", "trusted-ca-file", "auto-tls", "crl-file", "allowed-cn", "allowed-hostname")
"""The suffixes of the names of the settings that encrypt a port or restrict who may connect to it."""
_OFF = ("", "0", "f", "false")
_CLIENT_PORT = {"listen-client-urls": "http://0.0.0.0:2379", "advertise-client-urls": "http://localhost:2379"}
_NATIVE_PORT = {"listen-native-url": "tcp://0.0.0.0:2381"}


class Bitnami:
    """Translates a container's environment into a node's settings. The constructor and methods raise ConfigError."""

    def __init__(self, environment: Mapping[str, str], *, is_standalone: bool) -> None:
        self._is_standalone = is_standalone
        self._variables = variables = _with_files_read(environment)
        self._empty_passwords = [name for name in (_PASSWORD, f"{_PASSWORD}_FILE") if variables.get(name) == ""]
        for name in self._empty_passwords:
            del variables[name]
        if variables.get(_ALLOW_NONE) == "":
            variables[_ALLOW_NONE] = "no"
        if variables.get("ETCD_CONF_FILE") == "":
            raise empty_values.error("ETCD_CONF_FILE in the environment")
        self._own = {name: variables.pop(name, "") for name in (*_OWN, "ETCD_CONF_FILE")}
        self._cfg = {name: variables.pop(name) for name in sorted(variables) if name.startswith("ETCD_CFG_")}

    def settings(self, flags: Mapping[str, str], warn: Warn) -> dict[str, str]:
        """The node's settings, merged from the sources in the order that the module's header shows.

        Sources that do not apply cause a warning, or ConfigError if they would have protected a port. The root password
        and the default listen addresses are added last. Call it only once, because it may open a pipe that holds the
        password.
        """
        if self._is_yes("ETCD_DISASTER_RECOVERY"):
            raise ConfigError(
                "ETCD_DISASTER_RECOVERY is not supported: a member never replaces its data by itself. Set it to no. "
                "After a loss of quorum, restore a snapshot with `etcdutl snapshot restore`"
            )
        variables = self._variables
        values = sources.gather(flags, variables, warn)
        has_file = bool(sources.named_file(flags, variables))
        file = Path(self._own["ETCD_CONF_FILE"] or CONF / "etcd.yaml")
        if self._is_standalone and not has_file:
            before = dict(values)
            values |= _from_file(file, warn)
            if exists(file) and (members := variables.get("ETCD_INITIAL_CLUSTER")):
                values["initial-cluster"] = members  # Bitnami writes it into the file
            values |= _from_cfg(self._cfg, warn)
            # Apply KVORUM_* and the flags again, to override the file and ETCD_CFG_*. They were warned of above.
            empty_values.check_flags(flags, values)
            kvorums = {name: text for name, text in variables.items() if name.startswith("KVORUM_")}
            values |= sources.gather(flags, kvorums, _ignore)
            _check_not_weakened(before, values, f"{file} or ETCD_CFG_*")
        else:
            _check_unused("ETCD_CFG_*", _from_cfg(self._cfg, _ignore), values, "Remove CFG_ from the names", warn)
        # Check the configuration files that were not read: all of these, except `file` if it was used above.
        for other in dict.fromkeys((file, CONF / "etcd.yaml", CONF / "etcd.conf.yml")):
            if other != file or has_file or not self._is_standalone:
                _check_unused_file(other, values, sources.named_file(flags, variables), warn)
        self._add_password(values)
        if not has_file and not values.get("listen-client-urls"):
            values = self._open_ports(values) | values
        return values

    def snapshot(self) -> str:
        """The path of the snapshot from which a new member starts; "" unless ETCD_START_FROM_SNAPSHOT is on."""
        if not self._is_yes("ETCD_START_FROM_SNAPSHOT"):
            return ""
        return f"{self._own['ETCD_INIT_SNAPSHOTS_DIR'] or SNAPSHOTS}/{self._own['ETCD_INIT_SNAPSHOT_FILENAME']}"

    def _is_yes(self, name: str) -> bool:
        text = self._own[name].strip().lower()
        if text not in ("", "no", "false", "0", "off", "n", "yes", "true", "1"):
            raise ConfigError(f"{name}={self._own[name]}: expected yes or no")
        return text in ("yes", "true", "1")

    def _add_password(self, values: dict[str, str]) -> None:
        """Set root-password-file in `values` to a pipe that holds ETCD_ROOT_PASSWORD, unless it is set already.

        Without a password, raises ConfigError if one of its variables is empty and ALLOW_NONE_AUTHENTICATION is not
        "yes", or if that is "no" and no client certificates protect the node.
        """
        if values.get("root-password-file"):
            return
        if text := self._own[_PASSWORD]:
            values["root-password-file"] = _pipe_with(root_password.checked(text.rstrip("\r\n"), _PASSWORD))
        elif self._empty_passwords and not self._is_yes(_ALLOW_NONE):
            raise ConfigError(
                f"{self._empty_passwords[0]} in the environment is empty: give it a value. To start without a "
                f"password, set {_ALLOW_NONE}=yes"
            )
        elif self._own[_ALLOW_NONE] and not self._is_yes(_ALLOW_NONE) and not _admits_only_certificates(values):
            raise ConfigError(
                f"{_ALLOW_NONE}={self._own[_ALLOW_NONE]} needs a password: set {_PASSWORD} or {_PASSWORD}_FILE, which "
                f"change nothing if authentication is enabled already. To start without one, set {_ALLOW_NONE}=yes"
            )

    def _open_ports(self, values: Mapping[str, str]) -> dict[str, str]:
        """The default settings that make the node listen on all addresses, or {} if it stays on loopback.

        Call it only if the client port is not configured; otherwise an open native port could bypass that port's
        restrictions. Under the command `etcd`, the image may be replacing etcd's own, which listens on loopback. So
        then only the client port is opened, and only if a root password or ALLOW_NONE_AUTHENTICATION is set.
        """
        if not (
            self._is_standalone or self._own[_PASSWORD] or self._own[_ALLOW_NONE] or "root-password-file" in values
        ):
            return {}
        if _is_on(values, "client-cert-auth") or _is_on(values, "trusted-ca-file"):
            raise ConfigError(
                "client certificates are required, but the default client port has no TLS and would admit everyone: "
                "set ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379"
            )
        listeners = (text for name, text in values.items() if name.startswith("listen-"))
        # The native port is left alone if another listener has its number, as kubeadm's metrics do.
        is_taken = any(re.search(rf":{NATIVE_PORT}(?![\w:\]])", text) for text in listeners)
        return _CLIENT_PORT | (_NATIVE_PORT if self._is_standalone and not is_taken else {})


def _with_files_read(environment: Mapping[str, str]) -> dict[str, str]:
    """A copy of `environment` in which each variable NAME_FILE is replaced by NAME, with the file's text.

    ETCD_ROOT_PASSWORD_FILE and ETCD_CERT_FILE stay, because they are settings. An empty NAME_FILE counts as an empty
    NAME.
    """
    variables = dict(environment)
    for name in (*_OWN, *_ETCDS):
        if f"{name}_FILE" in _ETCDS:
            continue
        path = variables.pop(f"{name}_FILE", None)
        if path:
            variables[name] = root_password.file_text(path, f"{name}_FILE")
        elif path is not None:
            variables.setdefault(name, "")
    return variables


def _pipe_with(content: bytes) -> str:
    """A path from which this process can read `content` once. No disk has it, and no child inherits it."""
    reader, writer = os.pipe()
    os.write(writer, content)
    os.close(writer)
    return f"/proc/self/fd/{reader}"


def _from_file(path: Path, warn: Warn) -> dict[str, str]:
    try:
        path.lstat()
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from error
    if is_dir(path):  # what Docker mounts for a file that the host lacks
        raise ConfigError(f"{path} is a directory: check the source of its mount")
    return sources.gather({"config-file": str(path)}, {}, warn)


def _from_cfg(variables: Mapping[str, str], warn: Warn) -> dict[str, str]:
    """The settings that the ETCD_CFG_* `variables` give.

    Their names are keys of etcd's file, with CLIENT_ and PEER_ for its two groups of TLS settings.
    """
    top: dict[str, str] = {}
    groups: dict[str, dict[str, str]] = {}
    for variable, text in variables.items():
        key = variable.removeprefix("ETCD_CFG_").lower().replace("_", "-")
        empty_values.check(key, text, f"{variable} in the environment", empty_values.REFUSED_IN_ETCDS_SOURCES)
        side, _, rest = key.partition("-")
        if text and (key in _CLIENT_TLS or key == "client-crl-file"):
            groups.setdefault("client-transport-security", {})[key] = text
        elif text and side in ("client", "peer"):
            rest = "client-cert-auth" if rest == "cert-auth" else rest
            groups.setdefault(f"{side}-transport-security", {})[rest] = text
        elif text:
            top[key] = text
    if not (top or groups):
        return {}
    from cluster.config import etcd_file  # loads the YAML parser

    values: dict[str, str] = {}
    for name, text in etcd_file.read("ETCD_CFG_*", json.dumps({**top, **groups}).encode(), warn).items():
        values |= etcd_settings.translate(name, text, f"{name!r} in ETCD_CFG_*", warn, strict=False)
    return values


def _check_unused_file(path: Path, values: Mapping[str, str], used: str, warn: Warn) -> None:
    if used and os.path.realpath(used) == os.path.realpath(path):
        return
    try:
        unused = _from_file(path, _ignore)
    except ConfigError as error:  # etcd could not have used it either
        warn(f"{path} is ignored: {error}")
        return
    _check_unused(str(path), unused, values, f"Set ETCD_CONFIG_FILE={path}, or remove the file", warn)


def _check_unused(source: str, unused: Mapping[str, str], values: Mapping[str, str], remedy: str, warn: Warn) -> None:
    """Warn that the settings `unused` from `source` are ignored.

    Raises ConfigError instead if they encrypt or restrict a port, and the node's settings `values` do not.
    """
    protecting = _protections(unused)
    if lacking := [name for name in protecting if not _is_on(values, name)]:
        raise ConfigError(f"{source} would be ignored, and with it {', '.join(lacking)}. {remedy}")
    if unused:
        warn(f"{source} is ignored, as in Bitnami's image")


def _check_not_weakened(before: Mapping[str, str], values: Mapping[str, str], source: str) -> None:
    """Raise ConfigError if `source` switches off encryption or a restriction that the variables have set.

    `before` are the settings without `source`, and `values` the settings with it.
    """
    lost = [name for name in _protections(before) if not _is_on(values, name)]
    for name in ("listen-client-urls", "listen-peer-urls"):
        if "https:" in before.get(name, "") and "http:" not in before[name] and "http:" in values[name]:
            lost.append(f"TLS in {name}")
    if lost:
        raise ConfigError(f"{source} would switch off what the variables set: {', '.join(lost)}. Remove one of the two")


def _protections(values: Mapping[str, str]) -> list[str]:
    """The names of the settings in `values` that are on, and that encrypt a port or restrict who may connect to it.

    client-cert-file is not among them. Its purpose is to give the JSON API access, so a container must still start if
    that setting is ignored.
    """
    return [
        name for name in values if name.endswith(_PROTECTING) and name != "client-cert-file" and _is_on(values, name)
    ]


def _is_on(values: Mapping[str, str], name: str) -> bool:
    return values.get(name, "").lower() not in _OFF


def _admits_only_certificates(values: Mapping[str, str]) -> bool:
    urls = texts(values.get("listen-client-urls", ""))
    return _is_on(values, "trusted-ca-file") and bool(urls) and not any(url.startswith("http:") for url in urls)


def _ignore(warning: str) -> None:
    """Discard a warning about a source that is read twice, or does not apply."""
