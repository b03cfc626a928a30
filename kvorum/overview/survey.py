"""A survey of a cluster: the status of every member, queried concurrently.

    all members and their endpoints (see roster.py) ──▶ each member: its commit index
        ──▶ each member: status, metrics, a linearizable read ──▶ Survey ──▶ diagnosis.py, tables.py

`kvorumctl top`, `kvorumctl check health` and the status page of a node all show a survey. They differ in how they reach
the members, so they pass in `ask`.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.overview.roster import Ask, RollCall
from kvorum.wire import Method

CHANGES = 200
"""The number of recent changes that are sampled to find the busiest prefixes."""


class Seen:
    """The survey's result for one member. If it did not respond, `status` is None and `error` is the reason."""

    def __init__(self, member: pb.Member, endpoint: str) -> None:
        self.id, self.is_learner, self.endpoint = member.ID, member.isLearner, endpoint
        self.name = member.name or f"{member.ID:x}"
        self.has_started = bool(member.name or endpoint)
        self.status: pb.StatusResponse | None = None
        self.error = ""
        self.misdirected = False
        """Whether its endpoint leads to a different node."""
        self.disagreement = ""
        """How its own member list differs from that of the survey."""
        self.callers: pb.CallersResponse | None = None
        self.callers_error: errors.KvorumError | None = None
        self.read_error = ""
        self.read_seconds = 0.0
        """How long a linearizable read took. 0 if there was none."""
        self.at = 0.0
        """When the status arrived, by this machine's monotonic clock."""
        self.clock_seconds: tuple[float, float] | None = None
        """How far the member's clock is ahead of this machine's, and the error bound of that estimate."""

    @cached_property
    def metrics(self) -> Mapping[str, float]:
        """The metrics by name, as on /metrics. A histogram has only NAME_sum and NAME_count."""
        return {one.name: one.value for one in self.status.metrics} if self.status else {}


class Survey:
    """`outsiders` has a sentence for each endpoint that the user named and whose node is not a member. `committed` is
    the cluster's commit index before any status was requested. The statuses are from different moments, so comparing
    them with each other would show a lag that does not exist."""

    def __init__(
        self, cluster_id: int, members: Iterable[Seen], outsiders: Iterable[str] = (), committed: int = 0
    ) -> None:
        self.cluster_id, self.outsiders, self.committed = cluster_id, list(outsiders), committed
        self.members = sorted(members, key=lambda one: (one.name, one.id))

    @property
    def answering(self) -> list[tuple[Seen, pb.StatusResponse]]:
        return [(one, one.status) for one in self.members if one.status is not None]

    @property
    def complete(self) -> bool:
        """Whether every member has responded with its expected ID, and all nodes report the same member list."""
        return not self.outsiders and all(one.status is not None and not one.disagreement for one in self.members)

    @property
    def leader(self) -> Seen | None:
        """The member that the others follow. If they disagree, the newest term decides."""
        reported = [(status.raftTerm, status.leader) for _, status in self.answering if status.leader]
        _, id = max(reported, default=(0, 0))
        return next((one for one in self.members if one.id == id), None)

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
        self._ask, self._roll_call, self._changes = ask, RollCall(ask, endpoints), changes
        self._callers = callers

    def survey(self) -> Survey:
        """Take a survey. Raises KvorumError if no endpoint responds."""
        roster = self._roll_call.take()
        members = []
        for entry in roster.entries:
            seen = Seen(entry.member, entry.endpoint)
            seen.error, seen.misdirected, seen.disagreement = entry.error, entry.misdirected, entry.disagreement
            members.append(seen)
        with ThreadPoolExecutor(max(len(members), 1)) as pool:
            committed = max(pool.map(self._commit_index, members), default=0)
            list(pool.map(self._look, members))
        return Survey(roster.cluster_id, members, roster.outsiders, committed)

    def _commit_index(self, seen: Seen) -> int:
        if seen.endpoint and not seen.error:
            try:
                return pb.StatusResponse.FromString(self._ask(seen.endpoint, Method.STATUS, b"")).raftIndex
            except errors.KvorumError as error:
                seen.error = error.text
        return 0

    def _look(self, seen: Seen) -> None:
        if not seen.endpoint or seen.error:
            return
        began, clock = time.monotonic(), time.time()
        try:
            seen.status = status = self._status(seen)
        except errors.KvorumError as error:
            seen.error = error.text
            return
        seen.at = time.monotonic()
        if member_time := seen.metrics.get("kvorum_time_seconds"):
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
        """The status, without the prefixes if this user may not see them."""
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
            self._ask(seen.endpoint, Method.RANGE, pb.RangeRequest(key=b"health").SerializeToString())
        except errors.KvorumError as error:
            if error.code is not errors.Code.PERMISSION_DENIED:  # a permission error has gone through consensus too
                seen.read_error = error.text
                return
        seen.read_seconds = time.monotonic() - began
