"""The users and addresses that use the most time, summed over the members of a survey. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.survey import Survey


class Rates(NamedTuple):
    """The load of one user or address: its calls per second, and the members' time that these use, in s per second."""

    name: bytes
    calls: float
    seconds: float


class Callers(NamedTuple):
    """The busiest users and addresses of a cluster, ranked by the time that they use and then by their calls.

    `total` is the calls per second of all callers. `missing` names the members that responded to the survey, but did
    not report their callers.
    """

    total: float
    users: list[Rates]
    addresses: list[Rates]
    missing: list[str]


def busiest_callers(survey: Survey) -> Callers:
    reports = [one.callers for one, _ in survey.answering if one.callers is not None and one.callers.seconds > 0]
    return Callers(
        sum((report.calls / report.seconds for report in reports), 0.0),
        _ranked((report, each) for report in reports for each in report.users),
        _ranked((report, each) for report in reports for each in report.addresses),
        [one.name for one, _ in survey.answering if one.callers is None],
    )


def _ranked(counts: Iterable[tuple[pb.CallersResponse, pb.CallerCount]]) -> list[Rates]:
    calls = defaultdict[bytes, float](float)
    seconds = defaultdict[bytes, float](float)
    for report, each in counts:
        calls[each.name] += each.calls / report.seconds
        seconds[each.name] += each.used_seconds / report.seconds
    rates = [Rates(name, rate, seconds[name]) for name, rate in calls.items()]
    return sorted(rates, key=lambda each: (-each.seconds, -each.calls, each.name))
