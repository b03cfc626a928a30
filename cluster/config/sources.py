"""Where the settings of a node come from, and which source wins if several have the same one.

    --name n1        KVORUM_NAME=n1        the configuration file, or without one ETCD_NAME=n1
      1st                 2nd                       3rd, then the default

The file is in TOML (ops/kvorum.toml), or etcd's file in YAML (cluster/config/etcd_file.py). With a file, etcd ignores
its variables and its flags. kvorum then ignores ETCD_* too, and logs their names. Flags still apply, because they are
specific to this start. Within one source, a setting's current name overrides its older name with "experimental-".

In kvorum's own sources an unknown setting is refused: the operator would notice an ignored typo too late. In etcd's
variables and file it gets a warning, because etcd ignores it, and generated configurations rely on that. The
variables that Kubernetes sets in every container for a service named kvorum or etcd (KVORUM_SERVICE_HOST,
ETCD_PORT_2379_TCP ...) are ignored silently. cluster/config/empty_values.py says which settings may be empty.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from cluster.config import empty_values, etcd_settings
from cluster.config.settings import BY_NAME, ConfigError
from cluster.config.values import Warn
from kvorum._shared.bounded_read import read_text

OTHER_VARIABLES = frozenset({"KVORUM_CONFIG_FILE", "KVORUM_PARENT", "KVORUM_FAILPOINT"})
"""The node's own KVORUM_* variables that are not settings."""
TOOL_VARIABLES = frozenset(
    {"KVORUM_RESTART"}  # the installer
    | {"KVORUM_PYTHON", "KVORUM_PACKAGE", "KVORUM_BROWSER"}  # make and pip
    | {"KVORUM_TEST_PACKAGES", "KVORUM_SEQUENCES"}  # the tests
    | {"ETCD_LOCK_KEY", "ETCD_LOCK_REV"}  # set by `kvorumctl lock`
    | {"ETCD_WATCH_EVENT_TYPE", "ETCD_WATCH_KEY", "ETCD_WATCH_REVISION", "ETCD_WATCH_VALUE"}  # set by `kvorumctl watch`
)
"""The variables of kvorum's other programs that look like settings. A node can inherit them, and ignores them."""

_KUBERNETES = re.compile(r"(?:KVORUM|ETCD)_(?:\w+_)?(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT|PORT_\d+_\w+)")

FILE_BYTES_MAX = 1 << 20
_LISTS = ("URLS", "NAMES", "LIST", "ORIGINS")
"""The metavars of the settings that are lists."""


class _Float(NamedTuple):
    """A TOML float, kept as it was written. As numbers, the releases 0.1 and 0.10 would be equal."""

    text: str


def gather(flags: Mapping[str, str], environment: Mapping[str, str], warn: Warn) -> dict[str, str]:
    """The settings by name, from `flags` (by name, plus "config-file"), `environment` and the file.

    Raises ConfigError for an unknown, empty or impossible setting, and for a file that is empty or can't be read.
    """
    given = {name: text for name, text in flags.items() if name != "config-file"}
    for name, text in given.items():
        empty_values.check(name, text, f"--{name}", empty_values.REFUSED_AS_FLAGS)
    check_variables(environment)
    file = named_file(flags, environment)
    etcds = {variable: text for variable, text in _variables("ETCD_", environment).items() if text}
    if file:
        values = _from_file(file, given, warn)
        if password_file := etcds.pop("ETCD_ROOT_PASSWORD_FILE", ""):  # not etcd's, and needed to protect the data
            values.setdefault("root-password-file", password_file)
        for variable in etcds:
            warn(f"{variable} is ignored, as with etcd, because there is a configuration file ({file})")
    else:
        values = _translate_source(etcds, _as_flag, "{} in the environment".format, warn, strict=False)
    values |= _translate_source(
        _variables("KVORUM_", environment), _as_flag, "{} in the environment".format, warn, strict=True
    )
    empty_values.check_flags(given, values)
    values |= _translate_source(given, str, "--{}".format, warn, strict=True)
    if not file:
        empty_values.check_ca_variables(environment, values)
    return values


def check_variables(environment: Mapping[str, str]) -> None:
    """Raise ConfigError if a variable of a node is empty, and must not be."""
    if environment.get("KVORUM_CONFIG_FILE") == "":
        raise empty_values.error("KVORUM_CONFIG_FILE in the environment")
    refused = {"KVORUM_": empty_values.REFUSED_IN_OWN_SOURCES, "ETCD_": empty_values.REFUSED_IN_ETCDS_SOURCES}
    for prefix, names in refused.items():
        for variable, text in _variables(prefix, environment).items():
            empty_values.check(_as_flag(variable), text, f"{variable} in the environment", names)


def named_file(flags: Mapping[str, str], environment: Mapping[str, str]) -> str:
    """The path of the configuration file that the flags or the environment name, or ""."""
    return flags.get("config-file") or environment.get("KVORUM_CONFIG_FILE") or environment.get("ETCD_CONFIG_FILE", "")


def _variables(prefix: str, environment: Mapping[str, str]) -> dict[str, str]:
    """The environment variables with `prefix` that are meant as settings, without those of tools and of Kubernetes."""
    return {
        variable: text
        for variable, text in environment.items()
        if variable.startswith(prefix)
        and variable not in (*OTHER_VARIABLES, *TOOL_VARIABLES, "ETCD_CONFIG_FILE")
        and (etcd_settings.is_known(_as_flag(variable)) or not _KUBERNETES.fullmatch(variable))
    }


def _as_flag(variable: str) -> str:
    return variable.partition("_")[2].lower().replace("_", "-")


def _translate_source(
    source: Mapping[str, str], name_of: Callable[[str], str], label: Callable[[str], str], warn: Warn, *, strict: bool
) -> dict[str, str]:
    """Translate the entries of one source into settings.

    Args:
      name_of: maps a key to the name of its setting.
      label: how messages refer to a key.
      strict: refuse unknown settings.
    """
    values: dict[str, str] = {}
    # Names with "experimental-" come first, so that a setting's current name overrides them.
    for key in sorted(source, key=lambda key: not name_of(key).startswith("experimental-")):
        name = name_of(key)
        if etcd_settings.is_known(name):
            values |= etcd_settings.translate(name, source[key], label(key), warn, strict=strict)
        elif strict:
            raise ConfigError(f"{label(key)}: no such setting{etcd_settings.suggestion(name)}")
        else:
            warn(f"{label(key)} is ignored: no such setting{etcd_settings.suggestion(name)}")
    return values


def _from_file(path: str, flags: Mapping[str, str], warn: Warn) -> dict[str, str]:
    """The settings in the file. Unlike in etcd, `flags` override them. Raises ConfigError."""
    import tomllib  # only when there is a file

    def label(key: str) -> str:
        return f"{key!r} in {path}"

    content = _read(path)
    try:
        toml = tomllib.loads(content, parse_float=_Float)
    except (ValueError, RecursionError) as wrong:
        if path.endswith(".toml"):
            raise ConfigError(f"--config-file {path}: not TOML: {wrong}") from wrong
    else:
        texts = {key: _as_text(path, key, value) for key, value in toml.items()}
        for key, text in texts.items():
            if not (toml[key] == [] and key in BY_NAME and BY_NAME[key].metavar in _LISTS):
                empty_values.check(key, text, label(key), empty_values.REFUSED_IN_OWN_SOURCES)
        return _translate_source(texts, str, label, warn, strict=True)
    # The file is not TOML, so read it as etcd's YAML.
    from cluster.config import etcd_file

    values = _translate_source(etcd_file.read(path, content.encode(), warn), str, label, warn, strict=False)
    for name, text in flags.items():
        if values.get(name, text) != text:
            warn(f"--{name} overrides {label(name)}; etcd would ignore the flag")
    return values


def _read(path: str) -> str:
    try:
        with open(path, "rb") as file:
            content = read_text(file, FILE_BYTES_MAX)
    except OSError as error:
        raise ConfigError(f"--config-file {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"--config-file {path}: {error}") from None
    if not content.strip():  # as a failed template leaves it
        raise ConfigError(f"--config-file {path}: the file is empty. If it is meant to have no settings, add a comment")
    return content


def _as_text(path: str, name: str, value: object) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool) and (name not in BY_NAME or BY_NAME[name].boolean):
        return str(value).lower()
    if isinstance(value, int) and not isinstance(value, bool):
        return str(value)
    if isinstance(value, _Float) and name == "compatible-with":
        return value.text
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    raise ConfigError(f"{name!r} in {path}: expected a string, an integer or a list of strings")
