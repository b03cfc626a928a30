"""Daily snapshots and the backup agent on the disk of a real member, and on another."""

import itertools
import os

import pytest

import kvorum
from kvorum._shared.backup import daily_record
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from tests.support.backup_agents import agent, await_backup
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import kvorumctl
from tests.system.harness.disk import fill, small_disk

MIB = 1 << 20


def test_daily_snapshots_leave_the_member_its_space(tmp_path):
    record, years = tmp_path / "record", itertools.count(1000)
    with small_disk(tmp_path / "other", 5) as other, small_disk(tmp_path / "disk", 600) as disk:
        with Cluster(disk / "cluster", 1) as cluster, kvorum.client(cluster.endpoints[0]) as client:

            def rotate(directory):
                for path in directory.glob("*Z.db"):  # a second run in the same second would wait for the next
                    if not path.name.startswith("1"):
                        path.rename(path.with_name(f"{next(years)}-01-01T000000Z.db"))
                for label in directory.glob(".*"):
                    label.unlink()
                return kvorumctl(cluster.endpoints[0], "snapshot", "rotate", "--record", record, directory)

            client.put("k", os.urandom(MIB))
            assert [rotate(other).code for _ in range(6)] == [0] * 6
            assert len(list(other.glob("*.db"))) == 4

            assert rotate(disk / "backups").code == 0
            ballast = fill(disk, but=120 * MIB)
            refused = rotate(disk / "backups")
            assert (refused.code, "a member on this disk needs" in refused.err) == (6, True)
            assert daily_record.read(record).failed
            (last,) = (disk / "backups").glob("*.db")
            assert kvorumctl(cluster.endpoints[0], "snapshot", "status", last).code == 0
            client.put("k", "still writable")

            ballast.unlink()
            assert rotate(disk / "backups").code == 0
            assert not daily_record.read(record).failed
            cluster.destroy(0)  # its ports stay reserved, so no other test's node can respond
            assert rotate(other).code == 2
        assert (daily_record.read(record).failed, len(list(other.glob("*.db")))) == (True, 4)


@pytest.mark.soak
def test_the_agent_leaves_the_member_its_space(tmp_path, capfd):
    with small_disk(tmp_path / "disk", 600) as disk, Cluster(disk / "cluster", 1) as cluster:
        archive, endpoint, logged = disk / "archive", cluster.endpoints[0], []

        def logs(text):
            logged.append(capfd.readouterr().err)
            return text in "".join(logged)

        with kvorum.client(endpoint) as client, agent(endpoint, archive, "--snapshot-interval=2s", "--retention=30s"):
            client.put("k", "v")
            eventually(lambda: logs("so the archive now begins at"))
            ballast = fill(disk, but=120 * MIB)
            client.put("k", "still writable")
            eventually(lambda: logs("a member on this disk needs"))
            assert Archive(open_store(str(archive))).index().snapshots
            ballast.unlink()
            await_backup(archive, 3)
