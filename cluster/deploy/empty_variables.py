"""Which variables of an inventory may be empty. An empty one usually comes from a template with an unset variable, so
it never selects a default. The exceptions are:

    a setting whose empty text is a value   cluster/config/empty_values.py
    {literal: ""} in kvorum_users           all keys, as etcd defines the empty prefix
    [] and {}, except as a setting          a template does not leave those

Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from cluster.config.empty_values import MEANINGFUL
from cluster.deploy import settings
from cluster.deploy.steps import Refusal

_OF_SETTINGS = ("kvorum_settings", "kvorum_host_settings")


def check(alias: str, variables: Mapping[str, Any]) -> None:
    """Raise Refusal if a variable of the host `alias`, or anything in it, is empty and must not be."""
    for path in _empty_paths(variables, ()):
        raise Refusal(f"{alias}: {'.'.join(path)} has an empty value: fill it in, or remove it{_alternative(path)}")


def _alternative(path: tuple[str, ...]) -> str:
    """A sentence on how to write what an empty value at `path` may be meant to say, or ""."""
    match path:
        case ("kvorum_users", _, _):
            return '. For all keys, write {literal: ""}'
        case ("kvorum_backup_agent",):
            return ". For no agent, write false"
        case _:
            return ""


def _empty_paths(value: object, path: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    """Yield the keys that lead to each wrongly empty part of `value`, which is itself at `path`."""
    is_setting = len(path) == 2 and path[0] in _OF_SETTINGS
    if is_setting and value in ("", []):
        if settings.normal_name(path[1]) not in MEANINGFUL:
            yield path
    elif isinstance(value, list):
        if not all(map(_is_filled, value)):
            yield path
    elif isinstance(value, Mapping):
        is_literal_prefix = len(path) == 3 and path[0] == "kvorum_users" and value.keys() == {"literal"}
        if not is_literal_prefix:
            for key, item in value.items():
                yield from _empty_paths(item, (*path, str(key)))
    elif not _is_filled(value):
        yield path


def _is_filled(value: object) -> bool:
    return value is not None and bool(str(value).strip())
