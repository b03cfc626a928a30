"""Reads what members report about their processes, certificates and settings (cluster/apply/setup_facts.py). Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence

from kvorum._shared.overview import thresholds
from kvorum._shared.overview.survey import Seen

_LABEL = re.compile(r'(\w+)=("(?:[^"\\]|\\.)*")')


def labelled(one: Seen, metric: str) -> Iterator[tuple[str, dict[str, str], float]]:
    """The full name, the labels and the value of each series of `metric` that the member `one` has reported."""
    for name, value in one.metrics.items():
        if name.startswith(f"{metric}{{"):
            yield name, {label: json.loads(quoted) for label, quoted in _LABEL.findall(name)}, value


def hung_processes(one: Seen) -> dict[str, float]:
    """The member's processes whose event loop has not run for too long, each with that time in seconds."""
    now = one.metrics.get("kvorum_time_seconds", 0.0)
    turns = labelled(one, "kvorum_process_last_turn_timestamp_seconds")
    return {labels["process"]: now - at for _, labels, at in turns if at and now - at > thresholds.HANG_SECONDS}


def crashing_processes(one: Seen) -> list[str]:
    """The member's processes that keep crashing."""
    return [labels["process"] for _, labels, _ in labelled(one, "kvorum_process_crash_looping")]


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
