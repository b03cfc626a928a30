"""The logging settings: level, format, outputs and rotation, in etcd's spellings."""

from __future__ import annotations

import json
import os
from typing import NamedTuple

from cluster.config.settings import ConfigError
from cluster.config.values import Get, Warn, boolean, choice, texts
from cluster.runtime import log

_LEVELS = {"": "info", "warning": "warn", "dpanic": "error", "panic": "error", "fatal": "error"}
"""The other level names that etcd accepts, with kvorum's equivalents. kvorum logs nothing above the level "error"."""
_OUTPUTS = {"default": "stderr", "systemd/journal": "stderr", "/dev/stderr": "stderr", "/dev/stdout": "stdout"}
_ROTATION = {"maxsize": 0, "maxage": 0, "maxbackups": 0, "localtime": False, "compress": False}
"""The keys of --log-rotation-config-json, with their defaults."""


class Rotation(NamedTuple):
    """When log files are rotated, and which backups are kept (cluster/startup/log_rotation.py)."""

    bytes_max: int
    days_max: int  # 0: no limit
    backups_max: int  # 0: no limit
    local_time: bool  # in the names of backups, instead of UTC
    compress: bool


def level(get: Get) -> str:
    text = get("log-level").lower()
    return _LEVELS.get(text) or choice("log-level", lambda _: text, log.LEVELS)


def format(get: Get) -> str:
    return choice("log-format", get, log.FORMATS) if get("log-format") else "json"


def outputs(get: Get, warn: Warn) -> tuple[str, ...]:
    """The log destinations, without duplicates: names in log.STANDARD, and absolute paths."""
    given = texts(get("log-outputs")) or ("default",)
    if "systemd/journal" in given:
        warn("--log-outputs systemd/journal: the log goes to stderr, which systemd writes to the journal")
    paths = (text.removeprefix("file://localhost").removeprefix("file://") for text in given)
    names = (_OUTPUTS.get(path, path) for path in paths)
    return tuple(dict.fromkeys(name if name in log.STANDARD else os.path.abspath(name) for name in names))


def rotation(get: Get, outputs: tuple[str, ...], warn: Warn) -> Rotation | None:
    """The rotation settings; None if no file is rotated. Raises ConfigError."""
    if not boolean("enable-log-rotation", get):
        return None
    text = get("log-rotation-config-json")
    try:
        given = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"--log-rotation-config-json: not JSON: {error}") from error
    if not isinstance(given, dict | None):
        raise ConfigError(f'--log-rotation-config-json {text!r}: expected an object like {{"maxsize": 100}}')
    options = dict(_ROTATION)
    for key, value in (given or {}).items():
        name = key.lower()
        if name not in _ROTATION:
            warn(f"--log-rotation-config-json: {key!r} is ignored: it is not one of {', '.join(_ROTATION)}")
        elif type(value) is type(_ROTATION[name]):
            options[name] = max(value, _ROTATION[name])  # a negative number counts as 0
        elif value is not None:
            expected = "true or false" if isinstance(_ROTATION[name], bool) else "a whole number"
            raise ConfigError(f"--log-rotation-config-json: {key!r} is {value!r}: expected {expected}")
    if all(output in log.STANDARD for output in outputs):
        warn("--enable-log-rotation has no effect: --log-outputs names no file")
        return None
    megabytes, days, backups, local_time, compress = options.values()
    return Rotation((megabytes or 100) << 20, days, backups, bool(local_time), bool(compress))
