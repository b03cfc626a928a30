"""Discarding a provisional member: only one that has never participated, and completely also after a crash."""

import contextlib
import json
import shutil
from pathlib import Path

import pytest

from cluster.config.node import resolve
from cluster.datadir import contacts, data_dir, discarding, provisional
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.datadir.own_log import OwnLog
from cluster.datadir.peer_logs import PeerLogs
from cluster.datadir.restore import target_dirs
from cluster.ipc import join
from cluster.ipc.sighting import Relation
from cluster.replica.identity.known_clusters import KnownClusters
from cluster.replica.identity.opening import _open_log
from storage.log.entry import HardState
from storage.log.wal import WriteAheadLog


class Crash(BaseException):
    pass


def settings(directory, members=3, **more):
    listed = ",".join(f"m{n}=http://127.0.0.1:{n + 1}" for n in range(members))
    own = {"name": "m0", "listen-peer-urls": "http://127.0.0.1:1", "initial-advertise-peer-urls": "http://127.0.0.1:1"}
    return resolve({**own, "data-dir": str(directory / "data"), "initial-cluster": listed, "auto-join": "true", **more})


def begin(config, hard_state=None):
    """Leave what a first start leaves."""
    with contextlib.closing(DataDir.open(config)) as data:
        data.next_epoch()
    wal, _ = WriteAheadLog.open(Path(config.wal_dir), cluster_id=config.cluster_id, member_id=config.member_id)
    if hard_state:
        wal.append(hard_state, [])
    wal.close()
    Path(config.store_dir).mkdir()
    for path in (f"{config.store_dir}/CURRENT", f"{config.wal_dir}/high-water", f"{config.data_dir}/peers.json"):
        Path(path).write_text("{}")


def start(config):
    discarding.settle(config)
    with contextlib.closing(DataDir.open(config)) as data:
        return data.config


def knows_its_cluster(config):
    known = KnownClusters(config, contacts.read(config.data_dir), pytest.fail)
    is_refused = Path(config.data_dir, "refused.json").exists()
    return (
        is_refused
        or config.member_id in PeerLogs(config.data_dir)
        or (Relation.OWN in [contact.relation for contact in known.present])
    )


def segments(config):
    return list(Path(config.wal_dir).glob("*.wal"))


def test_a_waiting_founder_keeps_its_log_while_the_settings_stay(tmp_path):
    begin(config := settings(tmp_path))
    assert start(config).cluster_id == config.cluster_id
    assert segments(config)


@pytest.mark.parametrize("auto_join", ["true", "false"])
@pytest.mark.parametrize("mistake", [{"members": 2}, {"initial-cluster-token": "test"}])
def test_it_follows_corrected_settings(tmp_path, auto_join, mistake):
    begin(settings(tmp_path, **mistake))
    right = settings(tmp_path, **{"auto-join": auto_join})
    assert start(right).cluster_id == right.cluster_id
    assert not knows_its_cluster(right)


@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize("token", ["etcd-cluster", "omitted later"])
def test_it_does_not_become_a_cluster_of_its_own_when_the_list_is_omitted(tmp_path, token, is_refused):
    begin(first := settings(tmp_path, **{"initial-cluster-token": token}))
    if is_refused:
        OwnLog(first.data_dir, 7, is_new=True).record_refusal("its cluster runs")
    assert start(settings(tmp_path, 0)).members == first.members


def test_a_failed_attempt_to_join_is_no_contact(tmp_path, monkeypatch):
    def nobody_responds(config):
        raise join.NoResponse("nobody responds")

    monkeypatch.setattr(join, "join", nobody_responds)
    begin(first := settings(tmp_path, **{"auto-join": "false"}))
    with pytest.raises(UnusableDataDir, match="nobody responds"):
        start(first._replace(initial_cluster_state="existing"))
    assert not knows_its_cluster(start(first))


def test_it_takes_the_identity_that_its_cluster_has_for_the_same_member_id(tmp_path, monkeypatch):
    begin(first := settings(tmp_path))
    OwnLog(first.data_dir, 7, is_new=True).record_refusal("its cluster runs")
    monkeypatch.setattr(join, "join", lambda config: config._replace(cluster_id=5))
    assert start(first._replace(initial_cluster_state="existing")).cluster_id == 5
    assert not Path(first.data_dir, "refused.json").exists()


@pytest.mark.parametrize("is_moved", [False, True])
def test_an_added_member_takes_the_peer_url_that_its_cluster_has_for_it(tmp_path, monkeypatch, is_moved):
    def started(members):
        monkeypatch.setattr(join, "join", lambda config: config._replace(members=members, joined=True))
        node = start(config)
        wal, _ = _open_log(node, PeerLogs(config.data_dir), is_provisional=True)
        wal.close()
        return node.members, wal.log_id

    config = settings(tmp_path, **{"initial-cluster-state": "existing"})
    first, log_id = started(config.members)
    PeerLogs(config.data_dir).record(2, 22)
    OwnLog(config.data_dir, log_id, is_new=True).record_refusal("its cluster runs")
    changed = config.member_id if is_moved else config.peers[0].id
    updated = tuple(one._replace(address="tcp://127.0.0.1:9") if one.id == changed else one for one in first)
    assert started(updated) == (updated if is_moved else first, log_id)
    assert PeerLogs(config.data_dir).as_dict() == {2: 22}
    assert Path(config.data_dir, "refused.json").exists() != is_moved


@pytest.mark.parametrize("joined", [False, True])
@pytest.mark.parametrize("token", ["etcd-cluster", "corrected"])
def test_a_cluster_that_has_refused_its_join_leaves_only_a_doubt(tmp_path, joined, token):
    assigned = settings(tmp_path, **{"initial-cluster-token": "unknown"})
    begin(assigned._replace(initial_cluster_token="etcd-cluster", joined=joined))
    OwnLog(assigned.data_dir, 7, is_new=True).record_refusal("already bootstrapped")
    right = settings(tmp_path, **{"initial-cluster-token": token})
    assert start(right).member_id == right.member_id
    known = KnownClusters(right, contacts.read(right.data_dir), pytest.fail)
    assert (Relation.UNKNOWN if token == "corrected" else Relation.OWN) in [
        contact.relation for contact in known.present
    ]


def test_it_resumes_its_introductions_once_when_the_settings_change_back(tmp_path):
    def log_id(config):
        wal, _ = _open_log(start(config), PeerLogs(config.data_dir), is_provisional=True)
        wal.close()
        return wal.log_id

    introduced = log_id(right := settings(tmp_path))
    PeerLogs(right.data_dir).record(2, 22)
    assert log_id(settings(tmp_path, 2)) != introduced
    assert PeerLogs(right.data_dir).as_dict() == {}
    assert log_id(right) == introduced
    assert PeerLogs(right.data_dir).as_dict() == {2: 22}
    shutil.rmtree(right.wal_dir)
    assert log_id(right) != introduced


@pytest.mark.parametrize("witness", ["mark", "log.json", "vote"])
def test_each_witness_alone_protects_the_data(tmp_path, witness):
    config = settings(tmp_path)
    begin(config, HardState(1, config.member_id, 0) if witness == "vote" else None)
    if witness == "mark":
        provisional.unmark(config.data_dir)
    elif witness == "log.json":
        Path(config.data_dir, "log.json").write_text("{}")
    data_dir.record_successor(config.data_dir, None)
    assert start(settings(tmp_path, 2)).cluster_id == config.cluster_id
    assert segments(config)
    assert Path(config.store_dir, "CURRENT").exists()
    assert not provisional.has_successor(config.data_dir)


@pytest.mark.parametrize("record", ["refusal", "contact"])
@pytest.mark.parametrize("change", [{"members": 1}, {"initial-backup": "file"}, {"initial-cluster-token": "other"}])
def test_only_another_token_makes_it_disregard_its_cluster(tmp_path, record, change):
    begin(first := settings(tmp_path))
    if record == "refusal":
        OwnLog(first.data_dir, 7, is_new=True).record_refusal("its cluster runs")
    else:
        PeerLogs(first.data_dir).record(first.member_id, 7)
    second = settings(tmp_path, **change)
    assert start(second).members == second.members
    assert knows_its_cluster(second) == ("initial-cluster-token" not in change)
    assert knows_its_cluster(start(first))


def test_its_contacts_and_attempts_outlast_the_preparation_of_a_restore(tmp_path):
    begin(first := settings(tmp_path))
    PeerLogs(first.data_dir).record(first.member_id, 7)
    discarding.settle(second := settings(tmp_path, 2, **{"initial-backup": "file"}))
    target_dirs.discard_interrupted(second)
    assert knows_its_cluster(second)
    assert Path(first.data_dir, "attempts.json").exists()


def test_the_admission_ends_it(tmp_path):
    begin(config := settings(tmp_path))
    OwnLog(config.data_dir, 7, is_new=True).record_admission()
    Path(config.data_dir, "log.json").unlink()
    assert not provisional.is_provisional(config.data_dir, config.wal_dir)


def test_a_directory_that_an_earlier_release_has_refused_counts(tmp_path):
    begin(config := settings(tmp_path))
    provisional.unmark(config.data_dir)
    Path(config.data_dir, "refused.json").write_text(json.dumps({"log_id": "7", "reason": "bootstrapped"}))
    assert provisional.is_provisional(config.data_dir, config.wal_dir)


@pytest.mark.parametrize("has_successor", [True, False])
@pytest.mark.parametrize("step", ["provisional.after_wal", "provisional.in_store", "provisional.before_rename"])
def test_the_next_start_completes_an_interrupted_change(tmp_path, monkeypatch, step, has_successor):
    config = settings(tmp_path, **{"wal-dir": str(tmp_path / "wal")})
    begin(config)
    (tmp_path / "wal/lost+found").mkdir()
    own = next(member for member in config.members if member.name == "m0")._replace(id=77)
    successor = config._replace(member_id=77, members=(own, *config.peers), joined=True) if has_successor else None
    data_dir.record_successor(config.data_dir, successor)

    def crash(name):
        if name == step:
            raise Crash

    with monkeypatch.context() as patch:
        patch.setattr(provisional, "hit", crash)
        with pytest.raises(Crash):
            discarding.settle(config)
    assert start(config).member_id == (successor or config).member_id
    assert [path.name for path in (tmp_path / "wal").iterdir()] == ["lost+found"]
    assert not any(Path(config.store_dir).iterdir())
    assert not Path(config.data_dir, "peers.json").exists()
    assert provisional.is_provisional(config.data_dir, config.wal_dir)
