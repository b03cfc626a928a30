"""The running clusters that an empty node has seen, also at earlier starts, and whether each is its own.

A *sighting* is what one message shows of a cluster. A *contact* is a stored sighting, with the cluster's *relation* to
the node: its own, foreign or unknown (cluster/ipc/sighting.py).

A relation stands as long as the node keeps its --initial-cluster-token. Under another token the sighting is judged
again, so correcting a mistyped token recognizes the cluster that seemed foreign. If the relation is then unknown, but
the cluster had the node's earlier token, the contact is ignored: the operator has asked for a new cluster. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cluster.config.node import NodeConfig
from cluster.datadir.contacts import Contact
from cluster.ipc.sighting import Relation, Sighting, confirms_token, has_listed_address, has_token, own_token, relation

CONTACTS_MAX: Final = 32
"""The limit on stored contacts. Beyond it, the oldest contact is forgotten, first among those with foreign clusters."""


class KnownClusters:
    """The most informative sighting of each cluster.
    `earlier` has the stored contacts, and `record` replaces them durably."""

    def __init__(
        self, config: NodeConfig, earlier: Iterable[Contact], record: Callable[[Sequence[Contact]], None]
    ) -> None:
        self._config = config
        self._record = record
        self._token = own_token(config)
        self._contacts = {(contact.sighting.history_id, contact.own_token): contact for contact in earlier}
        self._present: dict[int, Contact] = {}  # by history, as judged for the present settings
        for contact in self._contacts.values():
            if judged := self._judge_again(contact):
                self._improve(judged)

    def add(self, sighting: Sighting) -> Relation:
        """Store a sighting, if it adds information.
        Returns the cluster's relation to this node, judged by all of its sightings."""
        history_id = sighting.history_id
        # `receiver` is the ID that the cluster has for this node's address, and 0 in a response to this node's request.
        # Keep the known one: the node also asks members that have called it, but are not in its --initial-cluster.
        if not sighting.receiver and history_id in self._present:
            sighting = sighting._replace(receiver=self._present[history_id].sighting.receiver)
        judgement = relation(self._config, sighting)
        contact = Contact(sighting, self._token, judgement, confirms_token(self._config, sighting))
        if not self._improve(contact):
            return self._present[history_id].relation
        self._contacts[history_id, self._token] = contact
        self._forget_surplus()
        self._record(list(self._contacts.values()))
        return contact.relation

    @property
    def present(self) -> list[Contact]:
        """One contact for each cluster, as judged for the present settings."""
        return list(self._present.values())

    def _judge_again(self, contact: Contact) -> Contact | None:
        """A stored contact, with its relation judged for the present settings. None if the contact must be ignored: the
        node found that cluster through addresses that it no longer lists, or has since changed its token to
        begin a new cluster."""
        config = self._config
        sighting = contact.sighting
        if not sighting.receiver and not has_listed_address(config, sighting):  # from an earlier --initial-cluster
            return None
        judgement = relation(config, sighting)
        if contact.own_token == self._token:
            judgement = max(judgement, contact.relation)
        elif judgement is Relation.UNKNOWN and has_token(config) and contact.confirms_token:
            return None
        return contact._replace(relation=judgement)

    def _improve(self, contact: Contact) -> bool:
        """Make `contact` the present one for its cluster, unless the existing one is at least as informative. Returns
        whether it did."""
        last = self._present.get(contact.sighting.history_id)
        if last is not None and _detail(contact) <= _detail(last):
            return False
        self._present[contact.sighting.history_id] = contact
        return True

    def _forget_surplus(self) -> None:
        """Beyond CONTACTS_MAX, forget the oldest contact with a foreign cluster. If none is foreign, forget the oldest
        of all."""
        if len(self._contacts) > CONTACTS_MAX:
            history_id, token = min(
                self._contacts, key=lambda key: self._contacts[key].relation is not Relation.FOREIGN
            )
            del self._contacts[history_id, token]
            if token == self._token:
                self._present.pop(history_id, None)


def _detail(contact: Contact) -> tuple[int, ...]:
    """A sort key for how much a contact tells.
    A later membership names more members, because it keeps the removed ones."""
    sighting = contact.sighting
    members = len(sighting.urls) + len(sighting.removed)
    return contact.relation, members, len(sighting.removed), len(sighting.cluster_tokens), bool(sighting.receiver)
