"""The raft process's view of the members: their addresses, and when each last sent a message.

    store       the membership as of the last applied entry (storage/state/membership.py), reported by apply
    newest      the newest membership that any peer has sent; peers send theirs periodically

The two differ while this member catches up, for example after it was added or was down for long. The members in its
store may have left by then, and it needs the current ones to make progress. Conversely, a member may know of a removal
that its Raft core does not know to be committed, and then needs the removed member to confirm the commit. So this
member connects to the members of both.

A removed member may not know of its removal, because it was down or partitioned, and would wait for a leader forever.
So any voter that gets a message from a removed member notifies it of the removal. Pure.
"""

from __future__ import annotations

from typing import NamedTuple

from cluster.ipc.change_request import ChangeRequest, Refusal
from cluster.raft.membership import ChangeKind
from cluster.replica.links.link_limits import LINKS_MAX
from kvorum import etcd_pb2 as pb
from storage.log.configuration import decode


class KnownMembership(NamedTuple):
    """A decoded membership. `base` is the index of its log entry, and `data` is that entry's data. `urls` and `removed`
    map the IDs of the present and of the removed members to their peer URLs, separated by commas."""

    base: int
    data: bytes
    voters: frozenset[int]
    learners: frozenset[int]
    urls: dict[int, str]
    removed: dict[int, str]
    forced_ms: dict[int, int]
    """The Unix time, in milliseconds, at which --force-new-cluster removed a member, by the member's ID."""

    @property
    def ids(self) -> set[int]:
        """All members that the cluster has had up to this membership."""
        return {*self.urls, *self.removed}


def read_membership(base: int, data: bytes) -> KnownMembership:
    configuration, context = decode(data, joins=True)
    membership = pb.Membership.FromString(context)
    urls, removed = (
        {member.ID: ",".join(member.peerURLs) for member in members}
        for members in (membership.members, membership.removed)
    )
    voters = frozenset(configuration.voters)
    learners = frozenset(configuration.learners)
    forced_ms = {member.ID: member.time_ms for member in membership.forced if member.ID in removed}
    return KnownMembership(base, data, voters, learners, urls, removed, forced_ms)


class Peers:
    """The members that this one (`own`) knows, and its last contact with each. A member is reachable if it has sent a
    message within `reach_ticks`."""

    def __init__(self, own: int, base: int, data: bytes, *, reach_ticks: int) -> None:
        self._own = own
        self.reach_ticks = reach_ticks
        self._last_contact: dict[int, int] = {}
        self.store = self.newest = read_membership(base, data)
        self._merge()

    def applied(self, base: int, data: bytes) -> None:
        """Record the store's membership. It may be older than before, if the store has lost what was not on disk."""
        self.store = read_membership(base, data)
        if base >= self.newest.base:
            self.newest = self.store
        self._merge()

    def learn(self, membership: KnownMembership) -> bool:
        """Adopt a peer's membership if it is newer. Returns whether it is."""
        if membership.base <= self.newest.base:
            return False
        self.newest = membership
        self._merge()
        return True

    def _merge(self) -> None:
        """Recompute `urls` and `removed` from the two memberships, and forget the last contact with each member that is
        no longer in `urls`. Members that only the store still lists are left out of `urls` as far as they would exceed
        the limit on connections."""
        both = self.store.urls | self.newest.urls
        departed = [id for id in both if id not in self.newest.urls]
        unlinked = {self._own, *departed[LINKS_MAX - len(self.newest.urls) :]}
        self.urls = {id: url for id, url in both.items() if id not in unlinked}
        """The peer URLs of the other members, by ID, from both the store's membership and the newest one."""
        self.removed = {id: url for id, url in self.store.removed.items() if id not in self.newest.urls}
        self._last_contact = {peer: tick for peer, tick in self._last_contact.items() if peer in self.urls}

    @property
    def present(self) -> list[int]:
        """The other members in the newest membership."""
        return sorted(self.newest.urls.keys() - {self._own})

    @property
    def was_removed(self) -> bool:
        return self._own not in self.newest.urls

    @property
    def up_to_date(self) -> bool:
        """Whether the store has the newest membership."""
        return self.store.base == self.newest.base

    def record_contact(self, peer: int, tick: int) -> None:
        self._last_contact[peer] = tick

    def reachable(self, peer: int, tick: int) -> bool:
        return peer == self._own or tick - self._last_contact.get(peer, -self.reach_ticks - 1) <= self.reach_ticks

    def is_silent(self, peer: int, tick: int) -> bool:
        """Whether the peer is unreachable, and this process has run long enough to know that."""
        return tick > self.reach_ticks and not self.reachable(peer, tick)

    def check_strict_reconfig(self, request: ChangeRequest, tick: int) -> Refusal | None:
        """The refusal if the change breaks etcd's rules for changes of voters (--strict-reconfig-check); otherwise
        None.

        To add a voter, the reachable voters must be a majority even if the new one never starts; only a single voter is
        exempt, or it could never grow. To remove one that is reachable, the other reachable voters must be a majority
        of those that remain.
        """
        voters = self.newest.voters
        reachable = {voter for voter in voters if self.reachable(voter, tick)}
        if request.kind is ChangeKind.VOTER and request.member not in self.newest.urls:
            needed = 1 if len(voters) == 1 else (len(voters) + 1) // 2 + 1
            return Refusal.UNHEALTHY if len(reachable) < needed else None
        if request.kind is ChangeKind.REMOVED and request.member in reachable:
            left = len(voters) - 1
            return Refusal.UNHEALTHY if len(reachable) - 1 < left // 2 + 1 else None
        return None
