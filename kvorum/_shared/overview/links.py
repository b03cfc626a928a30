"""Finds the faults in the network between a cluster's members, from what each reports about its peers.

A *link* between two members works if either can dial the other. So a wrong peer URL can stay hidden for as long as its
member dials the others, until a second member has one too.

Only members that respond and whose raft process runs are judged. Any other member explains its own missing links, and
is reported for that reason. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvorum._shared.overview import setup
from kvorum._shared.overview.survey import Seen, Survey, is_cut


def cannot_reach(survey: Survey, member: Seen) -> list[Seen] | None:
    """The members with which `member` has no link, including those that are down.

    None if that is unknown. A member that reports no links itself gets those that its peers report as broken.
    """
    if member.status is None:
        return None
    others = [one for one in survey.members if one is not member]
    found = [one for one in others if is_cut(member, one)]
    is_known = member.unreachable is not None or all(one.unreachable is not None for one in others)
    return found if found or is_known else None


def broken_links(survey: Survey) -> Iterator[tuple[Seen, list[Seen]]]:
    """Each broken link once, as a member and those that it cannot reach. The member with the most comes first.

    Two learners need no link, because neither can lead.
    """
    judged = _judged(survey)
    peers = {
        one: [other for other in judged if is_cut(one, other) and not (one.is_learner and other.is_learner)]
        for one in judged
    }
    while any(peers.values()):
        worst = max(peers, key=lambda one: len(peers[one]))
        for other in peers[worst]:
            peers[other].remove(worst)
        yield worst, peers.pop(worst)


def with_silent_url(survey: Survey) -> Iterator[Seen]:
    """The members that no other member reaches at their peer URLs, but that still have a link.

    If only some members fail, the URL is right, and a firewall or NAT lets them connect in one direction. A linked
    member that reports nothing may be one that succeeds.
    """
    judged = _judged(survey)
    for one in judged:
        linked = [other for other in judged if other is not one and not is_cut(one, other)]
        if linked and all(one.id in (other.silent_urls or ()) for other in linked):
            yield one


def _judged(survey: Survey) -> list[Seen]:
    """The members whose links should work."""
    return [one for one, _ in survey.answering if not (one.waits or one.disagreement or _lacks_raft(one))]


def _lacks_raft(member: Seen) -> bool:
    """Whether the member's raft process hangs or keeps crashing."""
    return "raft" in setup.hung_processes(member) or "raft" in setup.crashing_processes(member)
