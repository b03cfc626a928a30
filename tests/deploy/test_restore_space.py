"""The free space that RESTORE asks for."""

from dataclasses import replace

import pytest

from cluster.deploy import sources
from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import RECOVERY
from tests.datadir.databases import database
from tests.deploy.world import World, refused
from tests.kvorum._shared.backup.archived import Archived


@pytest.mark.parametrize(("ratio", "too_few", "enough"), [(1, 18, 20), (20, 11, 14), (1000, 11, 12)])
def test_the_gibibytes_for_a_backup_of_eight(tmp_path, ratio, too_few, enough):
    file = tmp_path / "a.db"
    file.write_bytes(database(40, value_bytes=100_000, ratio=ratio))
    backup = Backup(str(file))
    small = sources.of_snapshot(backup, str(file))
    scale = (8 << 30) // small.size
    source = replace(small, size=8 << 30, footprint=small.footprint * scale)
    world = World()
    world.change("h2", system=replace(world.facts["h2"].system, free_bytes=too_few << 30))
    refused(world, "but the restore needs", restore=backup, source=source)
    world.change("h2", system=replace(world.facts["h2"].system, free_bytes=enough << 30))
    world.run(restore=backup, source=source)
    assert world.restored
    assert "footprint" not in world.secrets[RECOVERY]


def test_the_changes_of_an_archive_count_uncompressed(tmp_path):
    archived, backup = Archived(tmp_path / "archive"), Backup(str(tmp_path / "archive"))
    archived.snapshot()
    archived.put(b"a", bytes(1_000_000))
    archived.segments()
    source = sources.inspect(backup, backup.location, "/no.key", None, pytest.fail)
    assert 1_000_000 < source.footprint < 1_500_000
