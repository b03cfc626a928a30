"""Which WAL belongs to a data directory, and the table of its files."""

import contextlib
import re
import shutil
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.datadir import files
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.datadir.observation import Wal, observe_node
from cluster.datadir.own_log import OwnLog
from cluster.runtime.exits import Exit
from storage.log.entry import Entry, EntryKind, HardState
from storage.log.wal import WriteAheadLog
from tests.datadir.databases import database


@pytest.fixture
def config(tmp_path):
    made = resolve({"data-dir": str(tmp_path / "data"), "wal-dir": str(tmp_path / "wal")})
    DataDir.open(made).close()
    return made


def write_wal(config, proposer, entries=1):
    """Replace the WAL by one with entries of this member. Returns its ID."""
    shutil.rmtree(config.wal_dir, ignore_errors=True)
    ids = {"cluster_id": config.cluster_id, "member_id": config.member_id}
    wal, _ = WriteAheadLog.open(Path(config.wal_dir), **ids, segment_bytes=1 << 16)
    with contextlib.closing(wal):
        data = proposer.to_bytes(8, "little") + bytes(16)
        wal.append(HardState(1, 0, 1), [Entry(1, index + 1, EntryKind.NORMAL, data) for index in range(entries)])
        return wal.log_id


def expect_refusal(config, capsys):
    with pytest.raises(UnusableDataDir, match="do not belong together") as refused:
        DataDir.open(config)
    assert refused.value.code is Exit.DAMAGED
    for command in (
        ["node", "--check", "--data-dir", config.data_dir],
        ["export", config.data_dir, f"{config.data_dir}.db"],
    ):
        assert main.main([*command, f"--wal-dir={config.wal_dir}"]) == Exit.USAGE
        assert "do not belong together" in capsys.readouterr().err


def test_a_new_directory_is_refused_beside_a_wal_with_which_the_member_has_served(config, capsys):
    write_wal(config, config.member_id)
    expect_refusal(config, capsys)


def test_a_crash_in_the_turn_of_the_admission_is_no_mismatch(config):
    write_wal(config, proposer=77)
    assert observe_node(config).wal is Wal.USED
    DataDir.open(config).close()


def test_an_admitted_member_is_refused_with_any_other_used_wal_and_starts_with_its_own(config, capsys):
    OwnLog(config.data_dir, write_wal(config, config.member_id), is_new=False).record_admission()
    own = shutil.move(config.wal_dir, f"{config.wal_dir}.own")
    write_wal(config, proposer=77)
    expect_refusal(config, capsys)
    shutil.rmtree(config.wal_dir)
    shutil.move(own, config.wal_dir)
    DataDir.open(config).close()


def test_a_restore_that_was_not_given_the_wal_dir_is_refused_beside_the_old_wal(config, tmp_path, capsys):
    write_wal(config, proposer=77, entries=3)
    shutil.rmtree(config.data_dir)
    (tmp_path / "s.db").write_bytes(database(1))
    assert not main.main(
        ["snapshot", "restore", f"{tmp_path}/s.db", "--skip-hash-check", f"--data-dir={config.data_dir}"]
    )
    expect_refusal(config, capsys)
    with pytest.raises(UnusableDataDir, match=f"its own into {config.data_dir}/wal. Give that --wal-dir"):
        DataDir.open(config)
    DataDir.open(config._replace(wal_dir=f"{config.data_dir}/wal")).close()


def test_a_damaged_log_id_is_left_to_the_wal_s_own_check(config):
    OwnLog(config.data_dir, write_wal(config, config.member_id), is_new=False).record_admission()
    (segment,) = Path(config.wal_dir).glob("*.wal")
    data = bytearray(segment.read_bytes())
    data[33] ^= 1
    segment.write_bytes(data)
    assert observe_node(config).wal is Wal.USED


def test_the_table_and_the_manual_list_the_same_files():
    page = (Path(__file__).parents[2] / "docs/internals/formats.md").read_text()
    rows = page.partition("## The data directory")[2].partition("If `store/` is a symbolic link")[0]
    cells = re.findall(r"^\| (`.*?) \|", rows, re.M)
    documented = {name.removesuffix("/") for cell in cells for name in re.findall("`(.*?)`", cell)}
    listed = {file.name for file in files.FILES if not file.name.endswith(".new")} - {"lost+found"}
    assert listed <= documented
    assert {name for name in documented - listed if not name.startswith(("store", "LOCK."))} == {"fixtures"}
