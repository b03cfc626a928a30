"""The backup agent leaves other programs' files in the archive's location alone."""

import os

import pytest

from kvorum._shared.backup import layout
from kvorum._shared.backup.archive import ArchiveError
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.writer import Writer
from tests.kvorum._shared.backup.archived import Archived
from tests.slips.bystander import Bystander


def test_retention_and_clean_up_remove_only_the_archives_files(tmp_path):
    folders = ("", layout.SNAPSHOTS, layout.CHANGES, layout.HEADS, layout.HASHES)
    bystander = Bystander(*(tmp_path / folder for folder in folders))
    download = tmp_path / ".partial-download"
    download.touch()
    os.utime(download, (0, 0))
    archived = Archived(tmp_path)
    for _ in range(3):
        archived.snapshot()
        archived.put(b"k")
        archived.segments()
    archive = archived.archive()
    assert Retention(archive, 0).run(archived.now + 1e9, pytest.fail) > 0
    assert archive.store.clean_up() == 0
    bystander.assert_unchanged()


def test_another_programs_archive_json_is_refused(tmp_path):
    (tmp_path / layout.MARKER).write_text('{"mails": []}')
    with pytest.raises(ArchiveError, match="not kvorum's"):
        Writer(open_store(str(tmp_path))).marker()
    assert (tmp_path / layout.MARKER).read_text() == '{"mails": []}'


def test_a_damaged_archive_json_is_replaced(tmp_path):
    archived = Archived(tmp_path)
    archived.snapshot()
    (tmp_path / layout.MARKER).write_text("{")
    archived.writer.marker()
    assert archived.archive().encrypted is False
