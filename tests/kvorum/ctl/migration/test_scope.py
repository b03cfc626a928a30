"""`migrate` changes only the ranges that were migrated, and asks before keys are lost. Both clusters are in memory."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.ctl.base import plans
from kvorum.ctl.migration import migrate
from kvorum.ctl.migration.copier import Copier, Stop
from kvorum.ctl.migration.finish import finish
from kvorum.ctl.migration.pages import KEY
from kvorum.wire import Method
from tests.kvorum.ctl.migration.memory import Clock, Cluster
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl

KEYS = (b"billing-eu/plan", b"billing/old", b"billing/plan", b"mail/host", b"shop/stock")
BACK = "--to=etcd --overwrite --finish"


class Site:
    def __init__(self, address):
        self._address, self.clock = address, Clock()
        self.etcd, self.kvorum = Cluster(1, self.clock), Cluster(2, self.clock)
        for key in KEYS:
            self.etcd.store.put(key, b"secret")

    def sleep(self, seconds):
        self.clock.now += seconds

    def run(self, line):
        code, out, err = ctl(f"--endpoints={self._address}", "migrate", *line.split())
        assert b"secret" not in out + err
        return code, (out + err).decode()

    def succeed(self, line):
        code, text = self.run(line)
        assert code == 0, text
        return text

    def move(self, *prefixes):
        for prefix in prefixes:
            self.succeed(f"--from=etcd --prefix={prefix} --finish")

    def refuse(self, line, reason):
        """The command fails, and writes to neither cluster."""
        revisions = self.etcd.revision, self.kvorum.revision
        code, text = self.run(line)
        assert (code != 0, reason in text) == (True, True), text
        assert (self.etcd.revision, self.kvorum.revision) == revisions
        return text

    def begin(self, source, target, prefix):
        copier = Copier(source, target, prefix, "follower", self.clock)
        copier.begin(overwrite=True)
        copier.step(0)
        return copier


@pytest.fixture(scope="module")
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def site(node, monkeypatch):
    made = Site(node.address)
    monkeypatch.setattr(migrate, "Kvorum", lambda *_: made.kvorum)
    monkeypatch.setattr(migrate, "Etcd", lambda *_: made.etcd)
    monkeypatch.setattr(migrate, "monotonic", made.clock)
    monkeypatch.setattr(migrate, "time", SimpleNamespace(sleep=made.sleep))
    return made


def changed(cluster):
    """The keys that differ from etcd's at the beginning, with their values."""
    values = dict.fromkeys(KEYS) | {key: value for key, (value, _) in cluster.contents().items()}
    return {key: value for key, value in values.items() if value != b"secret"}


def test_the_way_back_covers_the_finished_prefixes_and_no_other(site):
    site.move("billing/", "mail/")
    site.begin(site.etcd, site.kvorum, b"shop/")
    site.etcd.store.put(b"shop/stock", b"live")
    for key in (b"billing/plan", b"mail/host", b"billing-eu/plan", b"new"):
        site.kvorum.store.put(key, b"2")
    site.succeed(BACK)
    assert changed(site.etcd) == {b"billing/plan": b"2", b"mail/host": b"2", b"shop/stock": b"live"}


@pytest.mark.parametrize("prefix", ["billing", "billing/", "billing/plan"])
def test_a_prefix_narrows_the_way_back(site, prefix):
    site.move("billing/", "mail/")
    for key in (b"billing/plan", b"mail/host"):
        site.kvorum.store.put(key, b"2")
    site.succeed(f"{BACK} --prefix={prefix}")
    assert changed(site.etcd) == {b"billing/plan": b"2"}


def test_the_way_back_is_finished_without_a_prefix_or_overwrite(site):
    site.move("billing/")
    site.begin(site.kvorum, site.etcd, b"billing/")
    site.kvorum.store.delete(b"billing/old")
    site.succeed("--to=etcd --finish")
    assert changed(site.etcd) == {b"billing/old": None}


def test_a_prefix_that_has_returned_is_left_alone(site):
    site.move("billing/")
    site.succeed(BACK)
    site.etcd.store.put(b"billing/plan", b"live")
    site.refuse(f"{BACK} --yes", "this migration was finished")
    site.move("mail/")
    site.kvorum.store.put(b"mail/host", b"2")
    site.succeed(f"{BACK} --yes")
    assert changed(site.etcd) == {b"billing/plan": b"live", b"mail/host": b"2"}


def test_a_second_attempt_stays_within_the_prefix_that_has_returned(site):
    site.move("billing/")
    site.succeed(BACK)
    site.etcd.store.put(b"billing/plan", b"2")
    site.kvorum.store.put(b"own", b"live")
    site.kvorum.store.delete(KEY + b"billing/")
    site.refuse("--from=etcd --overwrite --finish --yes", "has keys outside the prefix billing/")
    site.succeed("--from=etcd --overwrite --finish --yes --prefix=billing/")
    assert site.kvorum.contents() == site.etcd.contents(b"billing/") | {b"own": (b"live", 0)}


def test_all_keys_can_move_after_a_prefix_has_returned(site):
    site.move("billing/")
    site.succeed(BACK)
    site.kvorum.store.delete(KEY + b"billing/")
    site.refuse("--from=etcd --overwrite --finish --yes", "delete the target's keys in it, and omit --overwrite")
    site.kvorum.store.delete(b"\0", b"\0")
    site.succeed("--from=etcd --finish")
    assert not changed(site.kvorum)


def test_overwrite_is_refused_outside_the_finished_migrations(site):
    site.begin(site.etcd, site.kvorum, b"billing/")
    site.refuse(f"{BACK} --yes", "finished no migration of the whole keyspace")
    site.move("billing/")
    site.kvorum.store.put(b"shop/new", b"2")
    site.refuse(f"{BACK} --yes --prefix=shop/", "finished no migration of the prefix shop/")
    site.etcd.id = 3
    site.refuse(f"{BACK} --yes", "finished no migration")


def test_a_damaged_record_does_not_widen_the_way_back(site):
    site.move("billing/")
    site.kvorum.store.put(KEY + b"billing/", b"?")
    site.refuse(f"{BACK} --yes", f"Delete its key {KEY.decode()}billing/ there")
    site.kvorum.store.delete(KEY + b"billing/")
    site.succeed(f"{BACK} --prefix=billing/")
    assert not changed(site.etcd)


@pytest.mark.parametrize("flag", ["", "--prefix=b", "--prefix=billing/p"])
def test_a_prefix_that_has_moved_is_not_overwritten_by_another_migration(site, flag):
    site.move("billing/")
    site.refuse(f"--from=etcd --overwrite --yes --finish {flag}", "a migration of the prefix billing/, which overlaps")


def test_overlapping_copiers_that_have_begun_together_do_not_finish(site):
    copier = site.begin(site.etcd, site.kvorum, b"billing/")
    site.kvorum.store.put(KEY, copier.position.encode())
    with pytest.raises(Stop, match="overlaps"):
        finish(copier, lambda text: None)


def test_a_prefix_without_its_slash_overwrites_no_neighbour(site):
    site.move("billing")
    site.etcd.store.put(b"billing-eu/plan", b"live")
    site.refuse(f"{BACK} --yes", "such as billing-eu/plan. End the prefix with its separator, as in --prefix billing/")
    site.succeed(f"{BACK} --prefix billing/")
    assert changed(site.etcd) == {b"billing-eu/plan": b"live"}


def test_an_empty_source_does_not_empty_the_target(site):
    site.refuse("--to=etcd --overwrite --yes", "would only delete")


def test_lost_keys_are_shown_and_need_consent(site):
    site.move("billing/")
    site.kvorum.store.delete(b"billing/old")
    site.etcd.store.put(b"billing/plan", b"late secret")
    text = site.refuse(BACK, "Give --yes")
    assert "  update billing/plan\n  delete billing/old\n1 to update, 1 to delete." in text
    site.succeed(f"{BACK} --yes")
    assert changed(site.etcd) == {b"billing/old": None}


def test_a_key_that_is_written_during_the_question_is_not_deleted(site, monkeypatch):
    site.move("billing/")
    site.etcd.store.put(b"billing/shown", b"1")
    monkeypatch.setattr(plans, "confirm", lambda: site.etcd.store.put(b"billing/unseen", b"1"))
    code, text = site.run(BACK)
    assert (code, "billing/unseen was written after the plan" in text) == (1, True)
    assert changed(site.etcd) == {b"billing/shown": b"1", b"billing/unseen": b"1"}
    monkeypatch.setattr(plans, "confirm", lambda: site.kvorum.store.delete(b"billing/old"))
    site.succeed(BACK)
    assert changed(site.etcd) == {b"billing/old": None}


def test_a_finish_that_selects_no_key_fails(site):
    site.refuse("--from=etcd --prefix=biling/ --finish", "has no key in the prefix biling/")
    site.begin(site.etcd, site.kvorum, b"biling/")
    site.refuse("--to=etcd --finish", "other keys")
    site.etcd.store.delete(b"\0", b"\0")
    site.refuse("--to=etcd --finish", "has no key in the whole keyspace")


def test_migrations_in_opposite_directions_keep_no_lease_alive(site):
    site.move("billing/")
    site.kvorum.store.put(b"billing/lock", b"", lease=grant(site.kvorum, 1))
    site.etcd.store.put(b"shop/lock", b"", lease=grant(site.etcd, 2))
    site.etcd.store.put(b"mail/lock", b"", lease=grant(site.etcd, 3))
    copiers = site.begin(site.kvorum, site.etcd, b"billing/"), site.begin(site.etcd, site.kvorum, b"shop/")
    assert (set(site.etcd.leases), set(site.kvorum.leases)) == ({1, 2, 3}, {1, 2})
    for _ in range(40):
        for copier in copiers:
            copier.step(0)
        site.sleep(1)
    assert site.etcd.leases == site.kvorum.leases == {}


def test_the_leases_of_a_finished_prefix_outlast_the_finish_of_the_next(site):
    site.move("billing/", "mail/")
    site.kvorum.before = lambda method: site.kvorum._ends.update({1: site.clock() + 10})  # its client renews it
    site.kvorum.store.put(b"billing/lock", b"held", lease=grant(site.kvorum, 1))
    site.succeed(f"{BACK} --quiet-period=30s")
    assert (site.etcd.leases, changed(site.etcd)) == ({1: 10}, {b"billing/lock": b"held"})


def grant(cluster, id):
    return cluster.call(Method.LEASE_GRANT, pb.LeaseGrantRequest(ID=id, TTL=10)).ID
