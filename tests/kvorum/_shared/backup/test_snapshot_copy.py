"""The disk space that the copy of an archive's snapshot takes."""

import os
import tempfile
from contextlib import closing

import pytest

from kvorum._shared.backup import snapshot_copy
from kvorum._shared.backup.snapshot_copy import Blocks, SnapshotCopy
from kvorum._shared.bbolt import Damaged, Database
from storage.snapshot import bolt
from tests.datadir.databases import value


@pytest.mark.parametrize(("ratio", "compresses"), [(1, False), (1, True), (4, True), (50, True)])
def test_it_is_compressed_and_shrinks_in_the_last_pass(tmp_path, monkeypatch, ratio, compresses):
    files = []
    create = tempfile.TemporaryFile

    def recorded(**options):
        files.append(create(**options))
        return files[-1]

    def used():
        return sum(os.fstat(file.fileno()).st_size for file in files if not file.closed)

    monkeypatch.setattr(tempfile, "TemporaryFile", recorded)
    monkeypatch.setattr(snapshot_copy, "_BLOCK_BYTES", 10_000)
    rows = [(b"%03d" % number, value(number, 8000, ratio)) for number in range(200)]
    buckets = {b"key": lambda: rows, b"other": lambda: rows[:20]}
    data = b"".join(bolt.pages(buckets, bolt.plan(buckets)))
    with closing(Blocks(tmp_path, len(data), compresses=compresses)) as blocks:
        for at in range(0, len(data), 33_333):
            blocks.write(data[at : at + 33_333])
        blocks.finish()
        copy = SnapshotCopy(blocks)
        whole = used()
        assert whole < len(data) * (1 / ratio + 0.03)
        assert list(copy.entries(b"key")) == list(Database.from_bytes(data).entries(b"key"))
        assert used() == whole

        copy.begin_last_pass()
        for number, row in enumerate(copy.entries(b"key")):
            assert row == rows[number]
            if number % 50 == 49:
                assert list(copy.entries(b"other")) == rows[:20]
                assert used() < whole * (1.2 - number / len(rows))
        with pytest.raises(Damaged):
            list(copy.entries(b"key"))
    assert not used()
