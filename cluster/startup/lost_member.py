"""Keeps a lost member from starting after a survivor has continued without it (--force-new-cluster).

A majority of such members would elect a leader, and even one would serve old data. So before any port serves, a member
asks for the membership of its *last quorum*: its peers when it last had a leader (cluster/runtime/last_quorum.py).

    none has removed it by force                                        ──▶ it starts
    it, or a peer of its cluster, has had a leader since the removal    ──▶ it starts: the cluster was not lost
    the voters that do not respond are a majority, and may have had one ──▶ it keeps asking
    otherwise                                                           ──▶ it exits

cluster/replica/identity/second_cluster.py explains the rule. Only ages are compared, each measured by one clock. A
refusal changes no file, so a crash is harmless. If --force-new-cluster was a mistake, the member starts again once that
survivor is stopped. A member that keeps asking remembers the survivor's response until it is restarted. Otherwise a
majority of such members would start together as soon as the survivor restarts.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from enum import Enum, auto

from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address
from cluster.datadir import ownership
from cluster.ipc import join
from cluster.runtime import last_quorum, log
from cluster.runtime import roster as roster_file
from cluster.runtime.last_quorum import LastQuorum
from kvorum import etcd_pb2 as pb

LEADER_AGE_MS = 500
"""How recently a peer must have had a leader to count as having one now. One such peer is enough to let this member
start, so the responses of the others are not awaited."""
RETRY_SECONDS = 1.0


class Verdict(Enum):
    START = auto()
    WAIT = auto()
    LOST = auto()


def judge(own: int, quorum: LastQuorum, now_ms: int, rosters: Mapping[int, pb.Membership]) -> tuple[Verdict, str]:
    """Decide whether the member `own` may start, given its peers' member lists `rosters`, by sender. Pure.

    Returns the verdict, and the peer URLs of the cluster that has removed the member by force, or "".
    """
    led_age = now_ms - _led_ms(own, quorum, now_ms, rosters)
    for roster in rosters.values():
        # A survivor that was behind may not know this member, but has removed its peers.
        times = [one.time_ms for one in roster.forced if own == one.ID or one.ID in quorum.urls]
        if not times or not roster.now_ms or _lists(roster, own):
            continue
        urls = ", ".join(url for member in roster.members for url in member.peerURLs)
        # The member's cluster has had a leader since the forced removal, so it was not lost.
        if led_age <= roster.now_ms - min(times):
            return Verdict.START, urls
        # Voters that have not responded, and are not in the survivor's cluster, may still have a leader if they are a
        # majority.
        silent = quorum.voters - {own, *rosters, *(member.ID for member in roster.members)}
        return Verdict.WAIT if len(silent) > len(quorum.voters) // 2 else Verdict.LOST, urls
    return Verdict.START, ""


def may_start(config: NodeConfig) -> bool:
    """Ask the peers whether this member may start, and wait while that is undecided. Logs the reason of a refusal."""
    quorum = last_quorum.read(config.data_dir)
    waiting = {True: log.RateLimited(600.0, 1), False: log.RateLimited(600.0, 1)}  # by whether a survivor responds
    survivors: dict[int, tuple[int, pb.Membership]] = {}  # by sender, with the time of the response
    while quorum.urls:
        now_ms = last_quorum.now_ms()
        rosters = _ask(config, quorum)
        remembered = {sender: _aged(response, now_ms - at_ms) for sender, (at_ms, response) in survivors.items()}
        verdict, urls = judge(config.member_id, quorum, now_ms, remembered | rosters)
        if verdict is Verdict.START:
            _adopt(config, quorum, _led_ms(config.member_id, quorum, now_ms, rosters))
            break
        survivor = f"the cluster at {urls} continues without it after --force-new-cluster"
        rejoining = ownership.rejoining(config, roster_file.read(config.data_dir))
        remedy = f"{rejoining}. If that cluster is a mistake, stop it, and restart this member"
        if verdict is Verdict.LOST:
            log.error(f"this member has been permanently removed from the cluster: {survivor}. {remedy}")
            return False
        responding = {
            sender: one for sender, one in rosters.items() if one.forced and not _lists(one, config.member_id)
        }
        survivors |= {sender: (now_ms, one) for sender, one in responding.items()}
        silence = "" if responding else ", though it does not respond now"
        waiting[bool(responding)].warn(
            f"this member does not start: {survivor}{silence}. It waits in case its former peers have had a leader "
            f"since then. If they are lost: {remedy}"
        )
        time.sleep(RETRY_SECONDS)
    return True


def _aged(response: pb.Membership, age_ms: int) -> pb.Membership:
    """A survivor's `response`, as it would be `age_ms` later."""
    return pb.Membership(members=response.members, forced=response.forced, now_ms=response.now_ms + age_ms)


def _led_ms(own: int, quorum: LastQuorum, now_ms: int, rosters: Mapping[int, pb.Membership]) -> int:
    """When this member's cluster is last known to have had a leader, by this machine's clock."""
    ages = [one.now_ms - one.led_ms for one in rosters.values() if one.led_ms and _lists(one, own)]
    return max([quorum.time_ms, *(now_ms - age for age in ages)])


def _adopt(config: NodeConfig, quorum: LastQuorum, led_ms: int) -> None:
    """Record `led_ms`, the time at which the cluster last had a leader, in quorum.json if it is later than the time
    there. The raft process repeats this module's check from that file, and must also let the member run."""
    try:
        if led_ms > quorum.time_ms:
            last_quorum.write(config.data_dir, quorum._replace(time_ms=led_ms), quorum)
    except OSError as error:
        log.warn(f"cannot record when this member's cluster last had a leader: {error}")


def _ask(config: NodeConfig, quorum: LastQuorum) -> dict[int, pb.Membership]:
    """Fetch the member lists of the last quorum's peers, by sender.

    It stops early at a peer that lists this member and has a leader.
    """
    rosters = {}
    age_ms_max = max(LEADER_AGE_MS, 2 * config.heartbeat_ms)
    addresses = [peer_address(url) for urls in quorum.urls.values() for url in urls.split(",")]
    for sender, roster in join.rosters(config, addresses):
        rosters[sender] = roster
        if _lists(roster, config.member_id) and roster.led_ms and roster.now_ms - roster.led_ms < age_ms_max:
            break
    return rosters


def _lists(roster: pb.Membership, id: int) -> bool:
    return any(id == member.ID for member in roster.members)
