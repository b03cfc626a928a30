"""The users and addresses that make the most calls, summed over the members of a survey. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from kvorum.overview.survey import Survey


class Callers(NamedTuple):
    """Calls per second, the busiest first. `missing` names the members that responded, but without their callers."""

    total: float
    users: list[tuple[bytes, float]]
    addresses: list[tuple[bytes, float]]
    missing: list[str]


def busiest_callers(survey: Survey) -> Callers:
    total = 0.0
    users, addresses = defaultdict[bytes, float](float), defaultdict[bytes, float](float)
    missing = []
    for member, _ in survey.answering:
        report = member.callers
        if report is None:
            missing.append(member.name)
        elif report.seconds > 0:
            total += report.calls / report.seconds
            for rates, counts in ((users, report.users), (addresses, report.addresses)):
                for each in counts:
                    rates[each.name] += each.calls / report.seconds
    return Callers(total, _ranked(users), _ranked(addresses), missing)


def _ranked(rates: Mapping[bytes, float]) -> list[tuple[bytes, float]]:
    return sorted(rates.items(), key=lambda item: (-item[1], item[0]))
