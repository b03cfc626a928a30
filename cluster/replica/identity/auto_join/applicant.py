"""An empty member's side of --auto-join: it asks the members, counts their consent, and says why it waits.

The member sends all members an *application* to be added under a new ID. Once a majority of the voters consents, with
the leader among them, it marks the application as *approved*, and the leader changes the membership. Before that, the
member is *barred*: it records durably that it must never participate under its present ID. It also records the cluster
as its *target*. Once the leader has removed the old ID, that cluster no longer calls the member, and the settings may
name none of its members. So only this record lets a restart continue.

A membership's `base` is the index of its log entry, which is 0 for the cluster's first membership. A *sighting* is a
message that shows a running cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Protocol

from cluster.config.initial_cluster import Member
from cluster.config.node import NodeConfig
from cluster.config.urls import for_clients, peer_address
from cluster.datadir.own_log import TargetCluster
from cluster.ipc.sighting import Sighting, has_listed_address, is_own_cluster
from cluster.replica.identity.auto_join.messages import Application, Consent, Response, token_digest
from cluster.replica.identity.evidence import Evidence
from cluster.replica.identity.refusals import BEGIN_AGAIN
from cluster.replica.links.interface import Logger
from cluster.replica.peers import KnownMembership
from storage.failpoint import hit

ROUND_TICKS: Final = 2
"""The time between two applications."""
RESPONSE_TICKS: Final = 15
"""How long a member's response remains valid."""
QUIET_TICKS: Final = 20
"""How long a reason for waiting must last before it is logged. It is then repeated every REPEAT_TICKS."""
REPEAT_TICKS: Final = 600

_OBJECTIONS: Final = {
    Consent.SETTING_IS_OFF: "does not have --auto-join",
    Consent.OTHER_TOKEN: (
        "has another --initial-cluster-token, so it may belong to another cluster. Use that token, or join by hand "
        "with `kvorumctl member remove` for this peer URL and `kvorumctl member add`"
    ),
    Consent.BAD_URLS: "finds this member's peer URLs too long",
    Consent.NOT_SILENT: "has recently had contact with a member at this member's peer URL",
    Consent.TOO_MANY_LEARNERS: "allows no further learner (--max-learners)",
    Consent.TOO_MANY_MEMBERS: "allows no further member",
    Consent.VOTER_IS_MISSING: (
        "misses a voter at another peer URL. To replace that one, use exactly its URL, or remove it first"
    ),
}


class Calls(Protocol):
    """The applicant's connections to the peer ports of others."""

    def ask(self, addresses: Sequence[str], application: Application) -> None:
        """Send the application to these addresses. It may get lost."""
        ...

    def responses(self) -> Iterable[Response]: ...
    def close(self) -> None: ...


class Records(Protocol):
    """The writes to the data directory that an applicant needs. Each is durable when the call returns."""

    def record_refusal(self, reason: str) -> None: ...
    def record_target(self, target: TargetCluster) -> None: ...
    def record_successor(self, successor: NodeConfig) -> None: ...


class Applicant:
    """Applies for a new ID on behalf of a member that has never participated (cluster/datadir/provisional.py), until
    its peers admit it or it has a new identity.

    It adds one thing to `evidence`: that the member is barred from its present ID. `new_id` is random, and the same
    after a restart. `target` is the one that an earlier start has recorded.
    """

    def __init__(
        self,
        config: NodeConfig,
        evidence: Evidence,
        calls: Calls,
        records: Records,
        logger: Logger,
        *,
        new_id: int,
        target: TargetCluster | None = None,
    ) -> None:
        self._config = config
        self._evidence = evidence
        self._calls = calls
        self._records = records
        self._logger = logger
        self._new_id = new_id
        self._own = next(member for member in config.members if member.id == config.member_id)
        self.is_unlisted = bool(config.address_conflict) and not config.joined
        """Whether --initial-cluster, from which the present ID comes, has this member at other addresses."""
        self._own_addresses = config.advertise_peers if self.is_unlisted else self._own.addresses
        self._responses: dict[tuple[int, int], tuple[int, Response]] = {}  # by cluster and sender, with their ticks
        self._announced: Mapping[int, str] = {}  # the peer URLs of the members, as one of them has last sent them
        self._target = target
        self._earlier_urls = target.peer_urls if target else ()  # used until a member has called
        self._own_histories = {target.history_id} if target else set()
        self._ticks = 0
        self._is_accepted = False
        self._reason = ""
        self._reason_since = 0

    def on_membership(self, membership: KnownMembership) -> None:
        """Handle the membership that a running member sends to all others. If it is not the cluster's first one, bar
        this member, and remember the URLs as further addresses to apply to: the cluster may have members that the
        settings lack."""
        if membership.base > 0:
            self._announced = membership.urls
            self._bar()

    def on_cluster(self, sighting: Sighting) -> None:
        """Handle a sighting of this node's own cluster, which has no member with the present ID: bar this member, and
        remember the cluster and its members' URLs."""
        self._own_histories.add(sighting.history_id)
        self._announced = sighting.urls or self._announced
        self._bar()

    def tick(self, *, must_apply: bool) -> None:
        """Act on the members' responses, log why the member waits, and send the application every ROUND_TICKS.

        If the newest membership lists the new ID as a learner, record the new identity, under which the node restarts.
        Otherwise approve the application if enough members consent, and the member needs a new ID. It needs one if
        `must_apply`, or if the responses show that its present ID is outdated.
        """
        self._ticks += 1
        if self._is_accepted:
            return
        if self._evidence.has_objection:  # a peer has known this member with data that it no longer has
            self._bar()
        responses = self._collect()
        newest = max(responses, key=lambda response: (response.membership.base, response.is_leader), default=None)
        approved = None
        reason = ""
        if newest is None:
            reason = self._without_cluster(must_apply=must_apply)
        elif len({(response.cluster_id, response.snapshot_id) for response in responses}) > 1:
            reason = (
                "the members that respond belong to different clusters. Stop those of the cluster that was replaced"
            )
        elif self._new_id in newest.membership.learners:
            self._accept(newest)
            return
        elif self._follow_move(newest.membership):
            self._responses.clear()  # they concern the former addresses
        elif self.is_unlisted and not self._is_advertised_in({**newest.membership.urls, **newest.membership.removed}):
            reason = (
                f"{self._config.address_conflict}, and the cluster has no member at the advertised URL. Correct one of "
                "the two, or give the member that URL with `kvorumctl member update`"
            )
        elif must_apply or self._is_outdated(newest):
            self._bar()
            reason = _obstacle(newest, responses)
            approved = None if reason else self._approve(newest)
        self._report(reason)
        if self._ticks % ROUND_TICKS == 0:
            token = token_digest(self._config.initial_cluster_token)
            application = Application(self._new_id, token, tuple(map(for_clients, self._own_addresses)), approved)
            self._calls.ask(self._addresses(newest), application)

    def close(self) -> None:
        self._calls.close()

    def _collect(self) -> list[Response]:
        """The recent responses of the members of this node's cluster that know its voters."""
        for response in self._calls.responses():
            if response.applicant == self._new_id and response.membership.voters and self._is_own(response):
                self._responses[response.cluster_id, response.sender] = self._ticks, response
        recent = {key: timed for key, timed in self._responses.items() if self._ticks - timed[0] <= RESPONSE_TICKS}
        self._responses = recent
        return [response for _, response in recent.values()]

    def _is_own(self, response: Response) -> bool:
        """Whether the response comes from this node's own cluster. Consent does not show that: a member without an
        --initial-cluster-token consents to any applicant, even to one that is meant to begin a new cluster in place of
        the member's."""
        history_id = response.cluster_id ^ response.snapshot_id
        membership = response.membership
        sighting = Sighting(response.sender, history_id, 0, membership.urls, membership.removed)
        if history_id in self._own_histories:
            return True
        # The operator has not named the recorded addresses, and another cluster may have taken them since.
        if self._earlier_urls and not self._announced and not has_listed_address(self._config, sighting):
            return False
        return is_own_cluster(self._config, sighting)

    def _follow_move(self, membership: KnownMembership) -> bool:
        """Apply with the advertised addresses from now on, if the cluster has a member at them, or has removed that one
        and has none at the listed addresses. Then `member update` has moved this member, and --initial-cluster is
        outdated. Returns whether the addresses have changed."""
        advertised = self._config.advertise_peers
        if set(advertised) == set(self._own_addresses):
            return False
        was_removed = self._is_advertised_in(membership.removed) and not _has(membership.urls, self._own_addresses)
        if not self._is_advertised_in(membership.urls) and not was_removed:
            return False
        self._own_addresses = advertised
        return True

    def _is_advertised_in(self, members: Mapping[int, str]) -> bool:
        return _has(members, self._config.advertise_peers)

    def _is_outdated(self, newest: Response) -> bool:
        """Whether the cluster in the response `newest` cannot admit this member under its present ID. An ID from
        --initial-cluster is valid only while the cluster has its first membership, because members that were added
        later have not recorded this member's log."""
        config = self._config
        membership = newest.membership
        if (newest.cluster_id, newest.snapshot_id) != (config.cluster_id, config.snapshot_id):
            return True
        return config.member_id not in membership.urls if config.joined else membership.base > 0

    def _bar(self) -> None:
        """Record durably that this member must not participate under its present ID, because its cluster already runs.
        The member then founds no second cluster if that one falls silent. This must also precede an approval, after
        which the leader may remove the present ID at any time."""
        if not self._evidence.is_barred:
            self._records.record_refusal(
                f"member {self._config.member_id:x} is empty, and has found its cluster running. Start it with "
                "--auto-join. Or run `kvorumctl member remove` for the member at its peer URL, if there is one, and "
                f"then `kvorumctl member add`, and start it with the settings that this prints. {BEGIN_AGAIN}"
            )
            self._evidence.is_barred = True
            self._logger.warn("this member is empty, and its cluster exists: asking to join it")
            hit("autoJoinAfterBar")

    def _approve(self, newest: Response) -> tuple[int, int]:
        """Return the value for `Application.approved`: the cluster's ID and the index of the membership in `newest`. If
        the cluster has already used this member's new ID, choose another one first. Record the cluster durably as the
        target."""
        target = TargetCluster(newest.cluster_id ^ newest.snapshot_id, _peer_urls(newest.membership.urls))
        if target != self._target:
            self._records.record_target(target)
            self._target = target
        while self._new_id in newest.membership.ids:  # an operator has removed the learner
            self._new_id = (self._new_id + 1) % (1 << 64) or 1
        return newest.cluster_id, newest.membership.base

    def _accept(self, response: Response) -> None:
        """Record durably the identity under which the node restarts: its new member ID, and the cluster and the members
        in `response`."""
        # A member keeps the name that --initial-cluster has for its address. Any other is named after its ID.
        names = {address: member.name for member in self._config.members for address in member.addresses}
        members = []
        for id, urls in sorted(response.membership.urls.items()):
            addresses = [peer_address(url) for url in urls.split(",")]
            members.append(Member.at(id, names.get(addresses[0], f"{id:x}"), addresses))
        successor = self._config._replace(
            cluster_id=response.cluster_id,
            snapshot_id=response.snapshot_id,
            member_id=self._new_id,
            members=tuple(members),
            joined=True,
        )
        hit("autoJoinBeforeRecord")
        self._records.record_successor(successor)
        self._is_accepted = True
        hit("autoJoinAfterRecord")

    def _addresses(self, newest: Response | None) -> list[str]:
        """The peer addresses to send the application to: those in --initial-cluster, and those of later members."""
        listed = [address for member in self._config.peers for address in member.addresses]
        present = newest.membership.urls if newest else self._announced
        known = [peer_address(url) for url in _peer_urls(present) or self._earlier_urls]
        return [address for address in dict.fromkeys([*known, *listed]) if address not in self._own_addresses]

    def _without_cluster(self, *, must_apply: bool) -> str:
        """The reason for waiting while no member of a running cluster responds."""
        reason = "no member of a running cluster responds"
        names = [member.name for member in self._config.peers if member.id in self._evidence.silent]
        if self._evidence.is_barred or self._config.joined:
            return f"{reason}. One did before, so this member begins no new cluster. {BEGIN_AGAIN}"
        if self.is_unlisted:
            return f"{reason}, and it founds none, because {self._config.address_conflict}"
        if must_apply or not names:
            return reason
        return (
            f"{reason}. A new one begins only if all members report that they are empty, also {', '.join(names)}. They "
            "must have the same --initial-cluster and --initial-cluster-token"
        )

    def _report(self, reason: str) -> None:
        if reason != self._reason:
            self._reason = reason
            self._reason_since = self._ticks
        elif reason and (self._ticks - self._reason_since) % REPEAT_TICKS == QUIET_TICKS:
            self._logger.warn(f"this member is empty and waits (--auto-join): {reason}")


def _peer_urls(members: Mapping[int, str]) -> tuple[str, ...]:
    """All URLs in `members`, which has those of each member separated by commas."""
    return tuple(url for urls in members.values() for url in urls.split(","))


def _has(members: Mapping[int, str], addresses: Sequence[str]) -> bool:
    """Whether one of `members` has exactly these peer addresses."""
    return any(set(map(peer_address, urls.split(","))) == set(addresses) for urls in members.values())


def _obstacle(newest: Response, responses: Sequence[Response]) -> str:
    """Why the application is not approved for the membership of `newest`; "" if it is approved."""
    voters = newest.membership.voters
    base = newest.membership.base
    current = [response for response in responses if response.sender in voters and response.membership.base == base]
    needed = len(voters) // 2 + 1
    if len(current) < needed:
        return (
            f"cluster {newest.cluster_id:x} has no quorum: {len(current)} of its {len(voters)} voters responded, and "
            f"{needed} must. Start the others, or recover the cluster if their data is lost"
        )
    consenting = [response for response in current if response.consent is Consent.GIVEN]
    if len(consenting) >= needed and any(response.is_leader for response in consenting):
        return ""
    objections = [
        f"member {refuser.sender:x} {_OBJECTIONS[refuser.consent]}" for refuser in current if refuser not in consenting
    ]
    return "; ".join(sorted(objections)) or f"no leader of cluster {newest.cluster_id:x} responds"
