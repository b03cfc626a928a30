"""Members hand their cluster's identity on, and claim none before they know a founder's token."""

from pathlib import Path

import pytest

from cluster.config.identity import first_members
from cluster.config.node import resolve
from cluster.datadir.member_file import Identity
from cluster.ipc.sighting import token_fingerprint
from cluster.replica.identity.cluster_tokens import TOKENS_MAX, load
from kvorum import etcd_pb2 as pb


@pytest.fixture
def founder(tmp_path):
    return resolve({"data-dir": str(tmp_path), "initial-cluster-token": "first"})


@pytest.fixture
def added(founder):
    """Its ID does not derive from its token."""
    return founder._replace(initial_cluster_token="second")


def claims(tokens, *expected):
    return set(pb.Membership.FromString(tokens.field).tokens.split()) == {token_fingerprint(t).hex() for t in expected}


def test_an_added_member_learns_the_identity_and_keeps_it(founder, added):
    membership = first_members(founder).data
    of_founder = load(founder)
    of_added = load(added)
    assert of_added.learn(membership) == membership
    assert claims(of_added)
    assert of_added.learn(membership + of_founder.field) == membership
    assert claims(load(added), "first", "second")
    assert of_founder.learn(membership + of_added.field) == membership
    assert claims(of_founder, "first", "second")
    assert claims(load(added._replace(snapshot_id=5)))


def test_a_restored_member_claims_the_token_with_which_it_runs(added):
    Path(added.data_dir, "member.json").write_text(Identity.of(added)._replace(adopted=False).encode())
    assert claims(load(added), "second")


def test_a_damaged_file_does_not_stop_the_member(added):
    Path(added.data_dir, "tokens.json").write_text("[")
    assert claims(load(added))


def test_too_many_tokens_are_no_identity(founder):
    many = pb.Membership(tokens=" ".join(map(str, range(TOKENS_MAX)))).SerializeToString()
    tokens = load(founder)
    tokens.learn(first_members(founder).data + many)
    assert claims(tokens)
    assert claims(load(founder))
