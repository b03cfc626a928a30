"""Validates a dashboard against the schema that Grafana publishes as the typed models of its Foundation SDK.

The SDK's own decoders accept anything, so this module compares the JSON with the models' annotations. A model's
`to_json` tells the JSON name of each attribute, and which ones are required.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from enum import Enum
from functools import cache
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from grafana_foundation_sdk.cog.variants import Dataquery
from grafana_foundation_sdk.models import common, dashboard, prometheus, stat, timeseries

PANELS: dict[str, tuple[type, type]] = {
    "stat": (stat.Options, type(None)),
    "timeseries": (timeseries.Options, common.GraphFieldConfig),
}
"""The models of `options` and `fieldConfig.defaults.custom`, which the dashboard's model leaves to the panel's type."""


def violations(document: object) -> list[str]:
    """Each place where the dashboard differs from the schema."""
    return list(_check(document, dashboard.Dashboard, ""))


def _check(value: Any, model: Any, path: str) -> Iterator[str]:
    origin, arguments = get_origin(model), get_args(model)
    if model in (object, Any):
        return
    if origin in (Union, UnionType):
        attempts = [list(_check(value, each, path)) for each in arguments if value is None or each is not type(None)]
        yield from min(attempts, key=len)
    elif origin is list and isinstance(value, list):
        for at, item in enumerate(value):
            yield from _check(item, arguments[0], f"{path}/{at}")
    elif origin is dict and isinstance(value, dict):
        for key, item in value.items():
            yield from _check(item, arguments[1], f"{path}/{key}")
    elif origin is Literal or (origin is None and issubclass(model, Enum)):
        allowed = arguments or tuple(member.value for member in model)
        if value not in allowed:
            yield f"{path}: {value!r} is not one of {allowed}"
    elif isinstance(value, dict) and (model is Dataquery or hasattr(model, "to_json")):
        yield from _check_object(value, prometheus.Dataquery if model is Dataquery else model, path)
    elif type(value) is not model and (type(value), model) != (int, float):
        yield f"{path}: {value!r} is not of type {model.__name__}"


def _check_object(value: dict[str, Any], model: type, path: str) -> Iterator[str]:
    fields, required = _fields(model)
    yield from (f"{path}/{name}: missing" for name in required if name not in value)
    for name, item in value.items():
        yield from _check(item, fields[name], f"{path}/{name}") if name in fields else [f"{path}/{name}: unknown"]
    if model is not dashboard.Panel:
        return
    if value.get("type") not in PANELS:
        yield f"{path}/type: {value.get('type')!r} is not one of {tuple(PANELS)}"
        return
    options, custom = PANELS[value["type"]]
    yield from _check(value.get("options"), options, f"{path}/options")
    found = value.get("fieldConfig", {}).get("defaults", {}).get("custom")
    yield from _check(found, custom | None, f"{path}/fieldConfig/defaults/custom")


@cache
def _fields(model: Any) -> tuple[dict[str, Any], list[str]]:
    """The type of each field by its JSON name, and the required names."""
    source, hints = inspect.getsource(model.to_json), get_type_hints(model)
    required = dict(re.findall(r'"(\w+)": self\.(\w+)', source))
    optional = dict(re.findall(r'payload\["(\w+)"\] = self\.(\w+)', source))
    for constant in hints.keys() - inspect.signature(model).parameters.keys():
        value = getattr(model(), constant)
        hints[constant] = Literal[getattr(value, "value", value)]
    return {name: hints[attribute] for name, attribute in (required | optional).items()}, list(required)
