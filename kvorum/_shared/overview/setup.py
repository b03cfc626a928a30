"""Reads what members report about their certificates and settings (cluster/apply/setup_facts.py). Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence

from kvorum._shared.overview.survey import Seen

_LABEL = re.compile(r'(\w+)=("(?:[^"\\]|\\.)*")')


def labelled(one: Seen, metric: str) -> Iterator[tuple[str, dict[str, str], float]]:
    """The full name, the labels and the value of each series of `metric` that the member `one` has reported."""
    for name, value in one.metrics.items():
        if name.startswith(f"{metric}{{"):
            yield name, {label: json.loads(quoted) for label, quoted in _LABEL.findall(name)}, value


def differences(members: Sequence[Seen]) -> Iterator[tuple[str, str]]:
    """Each setting that differs among the members that report it, and a text that says how."""
    for metric in ("kvorum_setting", "kvorum_setting_digest"):
        settings: dict[str, dict[float, list[str]]] = {}
        for one in members:
            for _, labels, value in labelled(one, metric):
                settings.setdefault(labels.get("name", ""), {}).setdefault(value, []).append(one.name)
        for name, groups in settings.items():
            if len(groups) > 1:
                # A setting that is not a number is reported only as a digest, which would tell the user nothing.
                words = ["one value", *["another"] * (len(groups) - 1)]
                values = [f"{value:.0f}" for value in groups] if metric == "kvorum_setting" else words
                parts = zip(values, groups.values(), strict=True)
                yield name, "; ".join(f"{value} on {', '.join(names)}" for value, names in parts)
