"""The members of an etcd whose WAL also has changes that it refused (RaftCluster.ValidateConfigurationChange)."""

from __future__ import annotations

import json

import pytest

from cluster.datadir.etcd import etcd_members
from cluster.datadir.etcd.etcd_members import ADD, ADD_LEARNER, REMOVE, UPDATE
from cluster.datadir.etcd.etcd_wal import CONF_CHANGE, Entry


class Stored:
    """A database with these members, by ID and peer URL, and these removed IDs."""

    def __init__(self, members, removed=()):
        self._buckets = {
            b"members": [(b"%x" % id, json.dumps({"peerURLs": [url]}).encode()) for id, url in members.items()],
            b"members_removed": [(b"%x" % id, b"removed") for id in removed],
        }

    def entries(self, bucket):
        return iter(self._buckets[bucket])


def change(kind, id, url="", **more):
    attributes = {"peerURLs": [url] if url else None, "isLearner": kind == ADD_LEARNER, **more}
    context = b"" if kind == REMOVE else json.dumps(attributes).encode()
    return b"\x10%c\x18%c\x22%c%b" % (kind, id, len(context), context)


def members(stored, changes, *, is_whole=True, base=None, applied=100, committed=100):
    """Member 1 at the URL `a` has founded the cluster with entry 1."""
    logged = enumerate([change(ADD, 1, "a"), *changes], 1)
    entries = [Entry(position, CONF_CHANGE, data) for position, data in logged]
    base = base or (etcd_members.BEGINNING if is_whole else None)
    result = etcd_members.replay(stored, entries, base, applied=applied, committed=committed)
    return {id: url for id, (_, (url,)) in result.items()}


REFUSED = {
    "a used peer URL": [change(ADD, 2, "a")],
    "a learner at a used peer URL": [change(ADD_LEARNER, 2, "a")],
    "a used ID": [change(ADD, 1, "b")],
    "a removed ID": [change(ADD, 2, "b"), change(REMOVE, 2), change(ADD, 2, "b")],
    "the promotion of an unknown member": [change(ADD, 2, isPromote=True)],
    "the promotion of a voter": [change(ADD, 1, isPromote=True)],
    "the update of an unknown member": [change(UPDATE, 2, "b")],
    "the update of a removed member": [change(ADD, 2, "b"), change(REMOVE, 2), change(UPDATE, 2, "c")],
    "an update to a used peer URL": [change(ADD, 2, "b"), change(UPDATE, 1, "b"), change(REMOVE, 2)],
    "a URL that became free later": [change(ADD, 2, "b"), change(ADD, 3, "b"), change(REMOVE, 2)],
    "too many learners": [change(ADD_LEARNER, 2, "b"), change(ADD_LEARNER, 3, "c"), change(REMOVE, 2)],
}


@pytest.mark.parametrize("applied", [100, 1], ids=["index advanced", "index of etcd 3.4"])
@pytest.mark.parametrize("is_whole", [True, False])
@pytest.mark.parametrize("case", REFUSED)
def test_a_refused_change_has_no_effect(case, is_whole, applied):
    stored = Stored({1: "a"}, [2] if change(REMOVE, 2) in REFUSED[case] else [])
    assert members(stored, REFUSED[case], is_whole=is_whole, applied=applied) == {1: "a"}


@pytest.mark.parametrize("is_whole", [True, False])
def test_accepted_changes_count_although_the_database_lacks_them(is_whole):
    changes = [change(UPDATE, 1, "b"), change(ADD_LEARNER, 2, "a"), change(ADD, 2, isPromote=True), change(REMOVE, 3)]
    changes += [change(ADD, 3, "c")]
    assert members(Stored({1: "a"}), changes, is_whole=is_whole, applied=1) == {1: "b", 2: "a", 3: "c"}


def test_a_further_learner_counts_unless_the_database_shows_its_refusal():
    changes = REFUSED["too many learners"]
    assert members(Stored({1: "a", 3: "c"}, [2]), changes) == {1: "a", 3: "c"}
    assert members(Stored({1: "a", 2: "b"}), changes, applied=2) == {1: "a", 3: "c"}


def test_a_repeated_removal_does_not_hide_a_learner_before_it():
    changes = [change(ADD, 2, "b"), change(REMOVE, 2), change(ADD_LEARNER, 3, "c"), change(ADD_LEARNER, 4, "d")]
    changes += [change(REMOVE, 3), change(REMOVE, 2)]
    assert members(Stored({1: "a"}, [2]), changes, applied=1) == {1: "a", 4: "d"}


def test_a_removal_counts_only_once_it_is_committed():
    changes = [change(ADD, 2, "b"), change(REMOVE, 2)]
    assert members(Stored({1: "a", 2: "b"}), changes, applied=2, committed=2) == {1: "a", 2: "b"}
    assert members(Stored({1: "a", 2: "b"}), changes, applied=2, committed=3) == {1: "a"}


def test_former_members_in_the_database_do_not_count_beside_a_snapshot():
    base = etcd_members.Base(2, {1: etcd_members.Member("one", ["b"], is_learner=False)}, set())
    changes = [change(UPDATE, 1, "b"), change(ADD, 2, "c")]
    assert members(Stored({1: "a", 2: "c", 9: "c"}), changes, base=base) == {1: "b", 2: "c"}
