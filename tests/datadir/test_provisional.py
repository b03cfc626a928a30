"""Discarding a provisional member: only one that has never participated, and completely also after a crash."""

import contextlib
import json
from pathlib import Path

import pytest

from cluster.config.node import resolve
from cluster.datadir import data_dir, provisional, succession
from cluster.datadir.data_dir import DataDir
from cluster.datadir.own_log import OwnLog
from cluster.replica.peer_logs import PeerLogs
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
    succession.settle(config)
    with contextlib.closing(DataDir.open(config)) as data:
        return data.config


def segments(config):
    return list(Path(config.wal_dir).glob("*.wal"))


def test_a_waiting_founder_keeps_its_log_while_the_settings_stay(tmp_path):
    begin(config := settings(tmp_path))
    assert start(config).cluster_id == config.cluster_id
    assert segments(config)


@pytest.mark.parametrize("auto_join", ["true", "false"])
def test_only_with_the_setting_does_it_follow_another_list(tmp_path, auto_join):
    begin(first := settings(tmp_path))
    second = settings(tmp_path, 2, **{"auto-join": auto_join})
    assert start(second).cluster_id == (second if auto_join == "true" else first).cluster_id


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


@pytest.mark.parametrize("change", [{"members": 2}, {"initial-backup": "file"}, {"initial-cluster-token": "other"}])
def test_only_another_token_makes_a_refused_member_forget_its_cluster(tmp_path, change):
    begin(first := settings(tmp_path))
    OwnLog(first.data_dir, 7, is_new=True).record_refusal("its cluster runs")
    second = settings(tmp_path, **change)
    assert start(second).members == second.members
    assert Path(first.data_dir, "refused.json").exists() == ("initial-cluster-token" not in change)


@pytest.mark.parametrize("change", [{"members": 1}, {"initial-backup": "file"}])
def test_a_member_that_its_cluster_has_contacted_stays(tmp_path, change):
    begin(first := settings(tmp_path))
    PeerLogs(first.data_dir).record(first.member_id, 7)
    assert start(settings(tmp_path, **change)).cluster_id == first.cluster_id
    assert first.member_id in PeerLogs(first.data_dir)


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
            succession.settle(config)
    assert start(config).member_id == (successor or config).member_id
    assert [path.name for path in (tmp_path / "wal").iterdir()] == ["lost+found"]
    assert not any(Path(config.store_dir).iterdir())
    assert not Path(config.data_dir, "peers.json").exists()
    assert provisional.is_provisional(config.data_dir, config.wal_dir)
