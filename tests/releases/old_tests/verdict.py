"""Compares the outcomes of a release's tests with the exceptions."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import NamedTuple

ENDLESS = "not started, because it would never end"
"""The symptom of a test that is only collected, and counts as failed."""


class Outcome(NamedTuple):
    """`state` is "passed", "failed", "skipped" or "repeated" (by a later release), and `text` the runner's report."""

    state: str
    text: str = ""


class Reason(enum.Enum):
    CORRECTED = "the test expects a wrong result, which was corrected"
    INTERNALS = "the test uses internals"


class Excepted(NamedTuple):
    """A test that must fail, with `symptom` in its report. A name without [CASE] stands for all cases."""

    releases: tuple[str, ...]
    test: str
    reason: Reason
    explanation: str
    symptom: str

    def covers(self, name: str) -> bool:
        return self.test in (name, name.partition("[")[0])


def problems(outcomes: dict[str, Outcome], exceptions: list[Excepted]) -> Iterator[str]:
    if not outcomes:
        yield "no test has run"
    for name, (state, text) in outcomes.items():
        symptoms = [one.symptom for one in exceptions if one.covers(name)]
        if state == "failed" and not any(symptom in text for symptom in symptoms):
            yield f"{name} fails{' without the symptom of its exception' * bool(symptoms)}"
        elif state == "passed" and symptoms:
            yield f"{name} passes: remove its exception"
    for one in exceptions:
        if not any(one.covers(name.removeprefix("setup of ")) for name in outcomes):
            yield f"{one.test} has an exception, but has not run"
