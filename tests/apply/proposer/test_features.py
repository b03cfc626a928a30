"""The feature level of a member's proposals."""

from types import SimpleNamespace

from cluster.apply.proposer.features import Features
from kvorum import etcd_pb2 as pb


def test_a_lower_level_applies_before_it_is_published():
    """Otherwise the entry with that publication would itself change the store's format."""
    keyspace = SimpleNamespace(members=[pb.MemberPublish(member=pb.Member(ID=1), feature_level=5)])
    assert Features(keyspace, 1, level_max=4).level() == 4
