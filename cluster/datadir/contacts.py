"""DATA-DIR/contacts.json: the running clusters that an empty node has seen, until it is admitted.

The file outlasts a change of the settings, because the clusters exist whatever those say. It keeps what each cluster
has said about itself, so that cluster/replica/identity/known_clusters.py can decide again, for another token or member
list, whether that cluster is the node's own. A crash before a write is durable is like a message that was lost.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from cluster.datadir import records
from cluster.datadir.files import CONTACTS
from cluster.ipc.sighting import Relation, Sighting


class Contact(NamedTuple):
    """The record of one running cluster that the node has seen.

    Attributes:
      sighting: of the messages from that cluster, the one that says most about it.
      own_token: a fingerprint of the node's --initial-cluster-token at that time.
      relation: what the node concluded then about whether the cluster is its own.
    """

    sighting: Sighting
    own_token: str
    relation: Relation
    confirms_token: bool
    """Whether the cluster is known to have the token `own_token`. If so, a later change of --initial-cluster-token
    means that the operator wants a new cluster, rather than that a typo was corrected."""


def read(directory: str) -> list[Contact]:
    """The stored contacts; none if the file is missing. Raises UnusableDataDir."""
    return records.read(directory, CONTACTS, lambda items: [_decode(item) for item in items]) or []


def write(directory: str, contacts: Sequence[Contact], *, is_required: bool = False) -> None:
    """Replace the stored contacts durably. Raises UnusableDataDir. Unless `is_required`, a full disk is only logged."""
    items = [{**contact._asdict(), "sighting": contact.sighting._asdict()} for contact in contacts]
    records.write(directory, CONTACTS, items, is_required=is_required)


def _decode(item: dict[str, Any]) -> Contact:
    fields = item["sighting"]
    sighting = Sighting(
        sender=fields["sender"],
        history_id=fields["history_id"],
        receiver=fields["receiver"],
        urls={int(id): urls for id, urls in fields["urls"].items()},
        removed={int(id): urls for id, urls in fields["removed"].items()},
        token=fields["token"],
        cluster_tokens=tuple(fields["cluster_tokens"]),
        is_first_membership=fields["is_first_membership"],
    )
    return Contact(sighting, item["own_token"], Relation(item["relation"]), item["confirms_token"])
