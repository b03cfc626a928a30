"""A survey of a cluster: the status of every member, queried concurrently.

    all members and their endpoints (see roster.py) ──▶ each member: its commit index
        ──▶ each member: status, metrics, a linearizable read ──▶ Survey ──▶ diagnosis.py, tables.py

`kvorumctl top`, `kvorumctl check health` and the status page of a node all show a survey. They differ in how they reach
the members, so they pass in `ask`.

Copies of a whole cluster can agree in all that roster.py compares. The reads tell them apart: within one cluster, a
linearizable read has seen every revision and every election that any member has reported before it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import combinations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.roster import Ask, RollCall
from kvorum._shared.threads import parallel_map
from kvorum.wire import Method

CHANGES = 200
"""The number of recent changes that are sampled to find the busiest prefixes."""
SETTLE_SECONDS = 3.0
"""How long a command waits for a survey that is settled, before it believes one that is not.

By default, an election takes one or two seconds. A restarted member has met all others after a few heartbeat intervals.
"""
_PAUSE_SECONDS = 0.25


class Seen:
    """The survey's result for one member. If it did not respond, `status` is None and `error` is the reason."""

    def __init__(self, member: pb.Member, endpoint: str) -> None:
        self.id = member.ID
        self.is_learner = member.isLearner
        self.endpoint = endpoint
        self.name = member.name or f"{member.ID:x}"
        self.has_started = bool(member.name or endpoint)
        self.is_founder = False  # it is known to be one of the cluster's initial members
        self.peer_urls = list(member.peerURLs)
        self.client_urls = list(member.clientURLs)
        self.status: pb.StatusResponse | None = None
        self.error = ""
        self.misdirected = False
        """Whether the member's endpoint leads to a different node."""
        self.disagreement = ""
        """How the member's own member list differs from that of the survey."""
        self.callers: pb.CallersResponse | None = None
        self.callers_error: errors.KvorumError | None = None
        self.read_error = ""
        self.read_seconds = 0.0
        """How long a linearizable read took. 0 if there was none."""
        self.read_revision = 0
        """The revision that the linearizable read returned. 0 if it is unknown."""
        self.at = 0.0
        """When the status arrived, by this machine's monotonic clock."""
        self.clock_seconds: tuple[float, float] | None = None
        """How far the member's clock is ahead of this machine's, and the error bound of that estimate."""

    @cached_property
    def metrics(self) -> Mapping[str, float]:
        """The metrics by name, as on /metrics. A histogram has only NAME_sum and NAME_count."""
        return {one.name: one.value for one in self.status.metrics} if self.status else {}

    @property
    def waits(self) -> bool:
        """Whether the member is still starting: it waits to be admitted to the cluster, or for the cluster's data."""
        return bool(self.metrics.get("kvorum_member_waiting"))

    @property
    def takes_part(self) -> bool:
        """Whether the member has responded, and does not report that it takes no part in Raft."""
        return self.status is not None and self.metrics.get("kvorum_raft_takes_part") != 0

    @property
    def release(self) -> str:
        """The release of kvorum that the member runs. "" if it has not reported one."""
        return next(iter(self._by_label("kvorum_version")), "")

    @cached_property
    def unreachable(self) -> frozenset[int] | None:
        """The IDs of the members from which this one gets no messages, whichever of the two has dialled.

        None if it reports no links: it has not responded, has no peers, or runs etcd or a release up to 0.8.0.
        """
        return self._peers_without("etcd_network_active_peers")

    @cached_property
    def silent_urls(self) -> frozenset[int] | None:
        """The IDs of the members that do not answer this one at their recorded peer URLs. None as for `unreachable`.

        The link to such a member still works if that member has dialled this one.
        """
        return self._peers_without("kvorum_raft_peer_url_answers")

    def _peers_without(self, metric: str) -> frozenset[int] | None:
        """The IDs of the peers for which the gauge `metric` is 0. None if it is reported for no peer."""
        values = self._by_label(metric)
        return frozenset(int(id, 16) for id, value in values.items() if not value) if values else None

    def _by_label(self, metric: str) -> dict[str, float]:
        """The values of a metric that has one label, by the value of that label."""
        return {name.split('"')[1]: value for name, value in self.metrics.items() if name.startswith(metric + "{")}


def is_cut(one: Seen, other: Seen) -> bool:
    """Whether either member reports that it gets no messages from the other. Raft needs them in both directions."""
    return other.id in (one.unreachable or ()) or one.id in (other.unreachable or ())


class Survey:
    """The state of all members of a cluster.

    `outsiders` has a sentence for each endpoint that the user named and whose node is not a member. `splits` has a
    sentence for each proof that nodes with this cluster's IDs do not form one cluster.

    `committed` is the cluster's commit index before any status was requested. The statuses are from different moments,
    so comparing them with each other would show a lag that does not exist.
    """

    def __init__(
        self,
        cluster_id: int,
        members: Iterable[Seen],
        outsiders: Iterable[str] = (),
        committed: int = 0,
        splits: Iterable[str] = (),
    ) -> None:
        self.cluster_id = cluster_id
        self.outsiders = list(outsiders)
        self.committed = committed
        self.splits = list(splits)
        self.members = sorted(members, key=lambda one: (one.name, one.id))

    @property
    def answering(self) -> list[tuple[Seen, pb.StatusResponse]]:
        return [(one, one.status) for one in self.members if one.status is not None]

    @property
    def conflicts(self) -> list[str]:
        """A description of each sign that the nodes do not form one cluster. Empty if there is none."""
        disagreements = [f"{one.name} {one.disagreement}" for one in self.members if one.disagreement]
        return [*self.splits, *self.outsiders, *disagreements]

    @property
    def complete(self) -> bool:
        """Whether every member has responded with its expected ID, and all nodes form one cluster."""
        return not self.conflicts and all(one.status is not None for one in self.members)

    @property
    def all_wait(self) -> bool:
        """Whether some members have responded, and all of them still wait for their admission or the cluster's data.

        Such members do not know which other members have started.
        """
        return bool(self.answering) and all(one.waits for one, _ in self.answering)

    @property
    def leader(self) -> Seen | None:
        """The member that the others follow. If they disagree, the newest term decides."""
        reported = [(status.raftTerm, status.leader) for _, status in self.answering if status.leader]
        _, id = max(reported, default=(0, 0))
        return next((one for one in self.members if one.id == id), None)

    @property
    def broken_links(self) -> list[tuple[Seen, Seen]]:
        """Each pair of members that take part in Raft, but cannot reach each other."""
        running = [one for one in self.members if one.takes_part]
        return [pair for pair in combinations(running, 2) if is_cut(*pair)]

    @property
    def is_settled(self) -> bool:
        """Whether the members that respond have a leader and reach each other's peer URLs, as they do soon after an
        election or a restart."""
        running = {one.id for one in self.members if one.takes_part}
        has_silent_url = any(running & (one.silent_urls or set()) for one in self.members if one.takes_part)
        return all(status.leader for _, status in self.answering) and not self.broken_links and not has_silent_url

    @property
    def revision(self) -> int:
        return max((status.header.revision for _, status in self.answering), default=0)


class Surveyor:
    """Surveys one cluster repeatedly.

    Args:
      endpoints: the initial endpoints. Later surveys also use the endpoints that the members advertise.
      changes: the number of recent changes to sample for the busiest prefixes; 0 disables that.
      callers: whether to request the busiest users and addresses. These and the prefixes are only shown to root.
    """

    def __init__(self, ask: Ask, endpoints: Iterable[str], *, changes: int = 0, callers: bool = False) -> None:
        self._ask = ask
        self._roll_call = RollCall(ask, endpoints)
        self._changes = changes
        self._callers = callers

    def survey(self, settle_seconds: float = 0.0) -> Survey:
        """Take a survey, and repeat it for up to `settle_seconds` until it is settled.

        However many members are silent, the search for them costs one timeout of `ask`, and the reads cost another.
        Raises KvorumError if no endpoint responds.
        """
        deadline = time.monotonic() + settle_seconds
        survey = self._survey()
        if survey.complete and not any(one.read_error for one in survey.members):
            # Nobody is silent, so repetitions are quick. The time so far may have gone to a member that was starting.
            deadline = time.monotonic() + settle_seconds
        while not survey.is_settled and time.monotonic() + _PAUSE_SECONDS < deadline:
            time.sleep(_PAUSE_SECONDS)
            survey = self._survey()
        return survey

    def _survey(self) -> Survey:
        roster = self._roll_call.take()
        members = []
        for entry in roster.entries:
            seen = Seen(entry.member, entry.endpoint)
            seen.error = entry.error
            seen.misdirected = entry.misdirected
            seen.disagreement = entry.disagreement
            seen.is_founder = entry.is_founder
            members.append(seen)
        before = dict(zip(members, parallel_map(self._first_status, members), strict=True))
        parallel_map(self._look, members)
        committed = max((status.raftIndex for status in before.values()), default=0)
        splits = roster.splits or _missed_revisions(before) or self._rival_leaders(before)
        return Survey(roster.cluster_id, members, roster.outsiders, committed, splits)

    def _first_status(self, seen: Seen) -> pb.StatusResponse:
        """Request the member's status a first time, for its commit index, revision and leader before any read.

        If the member does not respond, sets `seen.error` and returns an empty status.
        """
        if seen.endpoint and not seen.error:
            try:
                return pb.StatusResponse.FromString(self._ask(seen.endpoint, Method.STATUS, b""))
            except errors.KvorumError as error:
                seen.error = error.text
        return pb.StatusResponse()

    def _rival_leaders(self, before: Mapping[Seen, pb.StatusResponse]) -> list[str]:
        """Detect members that serve linearizable reads under different leaders, which one cluster cannot do.

        `before` has each member's first status. The members are asked again, to rule out an election in between.
        Returns a list with one problem description, or an empty list.
        """
        # For each reported leader, one member that has served a read under it.
        followers = {status.leader: one for one, status in before.items() if status.leader and one.read_seconds}
        if len(followers) < 2:
            return []
        confirmed = [one.endpoint for one in followers.values() if self._has_same_leader(one, before[one])]
        return [f"{' and '.join(confirmed)} serve under different leaders"] if len(confirmed) > 1 else []

    def _has_same_leader(self, seen: Seen, before: pb.StatusResponse) -> bool:
        try:
            now = pb.StatusResponse.FromString(self._ask(seen.endpoint, Method.STATUS, b""))
        except errors.KvorumError as error:
            seen.read_error = error.text
            return False
        return (now.header.member_id, now.raftTerm, now.leader) == (seen.id, before.raftTerm, before.leader)

    def _look(self, seen: Seen) -> None:
        """Fill `seen` with the member's status, its clock skew, its callers and the result of a linearizable read."""
        if not seen.endpoint or seen.error:
            return
        began = time.monotonic()
        clock = time.time()
        try:
            seen.status = status = self._status(seen)
        except errors.KvorumError as error:
            seen.error = error.text
            return
        seen.at = time.monotonic()
        if member_time := seen.metrics.get("kvorum_time_seconds"):
            # Assume that the member has read its clock halfway through the round trip.
            trip = seen.at - began
            seen.clock_seconds = member_time - clock - trip / 2, trip / 2
        if self._callers:
            self._ask_callers(seen)
        if status.leader and not status.isLearner:  # otherwise the read would only wait
            self._read(seen)

    def _ask_callers(self, seen: Seen) -> None:
        try:
            seen.callers = pb.CallersResponse.FromString(self._ask(seen.endpoint, Method.CALLERS, b""))
        except errors.KvorumError as error:
            seen.callers_error = error

    def _status(self, seen: Seen) -> pb.StatusResponse:
        """Request the member's status, with its metrics and its busiest key prefixes.

        If this user may not see the prefixes, requests it again without them.
        """
        request = pb.StatusRequest(metrics=True, changes=self._changes)
        try:
            response = self._ask(seen.endpoint, Method.STATUS, request.SerializeToString())
        except errors.KvorumError as error:
            if error.code is not errors.Code.PERMISSION_DENIED or not self._changes:
                raise
            response = self._ask(seen.endpoint, Method.STATUS, pb.StatusRequest(metrics=True).SerializeToString())
        return pb.StatusResponse.FromString(response)

    def _read(self, seen: Seen) -> None:
        began = time.monotonic()
        try:
            response = self._ask(seen.endpoint, Method.RANGE, pb.RangeRequest(key=b"health").SerializeToString())
            seen.read_revision = pb.RangeResponse.FromString(response).header.revision
        except errors.KvorumError as error:
            if error.code is not errors.Code.PERMISSION_DENIED:  # a permission error has gone through consensus too
                seen.read_error = error.text
                return
        seen.read_seconds = time.monotonic() - began


def _missed_revisions(before: Mapping[Seen, pb.StatusResponse]) -> list[str]:
    """Detect a linearizable read that returned an older revision than a member had reported before it.

    That cannot happen within one cluster. `before` has each member's first status. Returns a list with one problem
    description, or an empty list.

    The revision of a member that waits for its admission or its data is ignored. Such a member may hold a backup that
    it is about to discard, or has discarded since its first status.
    """
    reported = [
        (min(status.header.revision, one.status.header.revision), one.endpoint)
        for one, status in before.items()
        if one.status is not None and not one.waits
    ]
    newest, holder = max(reported, default=(0, ""))
    stale = [f"{one.read_revision} at {one.endpoint}" for one in before if 0 < one.read_revision < newest]
    if not stale:
        return []
    return [f"{holder} has revision {newest}, but a later linearizable read found revision {' and '.join(stale)}"]
