"""Finds the oldest release to which a cluster can be downgraded, from what its members report. Pure.

Members report the oldest release that can read their data (cluster/apply/store_format.py). That promises nothing by
itself, because the next write can move the data to a newer format. The old format stays only while a member *holds* it:
the member runs an earlier release or has --compatible-with, and has published that to the cluster.
"""

from __future__ import annotations

import re

from kvorum._shared.overview import setup
from kvorum._shared.overview.survey import Seen, Survey

Release = tuple[int, ...]
"""A release as the first two numbers of its version. It is empty if the member does not report it."""


def oldest_release(survey: Survey) -> tuple[str, list[str]]:
    """The oldest release that the cluster can go back to, and the names of the members that hold its format.

    The release is "" if it is unknown, as with etcd.
    """
    # "now" is the oldest release that reads a member's present data, and "eventually" the oldest that reads it once no
    # member holds the format. A member holds it only if its release can still read every member's data.
    readers = [_reported(one, "kvorum_oldest_reader", "now") for one in survey.members]
    if not any(readers) or survey.conflicts:  # conflicts are signs that the nodes do not form one cluster
        return "", []
    eventually = max(_reported(one, "kvorum_oldest_reader", "eventually") for one in survey.members)
    holders = [one for one in survey.members if max(readers) <= _held_at(one) < eventually]
    release = min(map(_held_at, holders), default=eventually)
    return _text(release), [one.name for one in holders if _held_at(one) == release]


def describe(survey: Survey) -> str:
    """A sentence that says to which release the cluster can go back, or "" if that is unknown."""
    release, holders = oldest_release(survey)
    if not release:
        return ""
    if not holders:
        return f"The cluster can go back to kvorum {release}."
    return (
        f"The cluster can go back to kvorum {release}, as long as a member runs that release or has it as "
        f"compatible-with (now: {', '.join(holders)})."
    )


def is_requested(survey: Survey) -> bool:
    """Whether any member has --compatible-with."""
    return any(_reported(one, "kvorum_compatible_with", "release") for one in survey.members)


def missed_release(one: Seen) -> str:
    """The release in the member's --compatible-with, if that release can no longer read its data. Otherwise ""."""
    wanted = _reported(one, "kvorum_compatible_with", "release")
    return _text(wanted) if wanted < _reported(one, "kvorum_oldest_reader", "now") else ""


def _held_at(one: Seen) -> Release:
    """The release whose format this member makes the cluster keep: its --compatible-with, or else its own release.

    Empty if the member has not published that to the cluster yet.
    """
    if not one.metrics.get("kvorum_member_published"):
        return ()
    return _reported(one, "kvorum_compatible_with", "release") or _reported(one, "kvorum_version", "version")


def _reported(one: Seen, metric: str, label: str) -> Release:
    text = next((labels.get(label, "") for _, labels, _ in setup.labelled(one, metric)), "")
    return tuple(map(int, re.findall("[0-9]+", text)[:2]))


def _text(release: Release) -> str:
    return ".".join(map(str, release))
