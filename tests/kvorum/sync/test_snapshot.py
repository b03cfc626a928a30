"""Reading a snapshot from a node, and from a file (`kvorumctl snapshot status`)."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import random
import struct
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import kvorum.aio
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged, Database
from kvorum.core.api import Request
from kvorum.core.snapshot import SnapshotReader
from native._wal import lib
from tests.kvorum.fake import FakeNode
from tests.kvorum.snapshot_files import PAGE, SAMPLE, Content, written
from tests.support.ctl import ctl


def asked(ask: Request[pb.SnapshotResponse] | None) -> pb.SnapshotRequest:
    assert ask is not None
    return pb.SnapshotRequest.FromString(ask.payload)


def test_pieces_are_requested_until_the_checksum_has_come() -> None:
    reader = SnapshotReader()
    assert asked(reader.next_request()) == pb.SnapshotRequest()
    assert reader.read(pb.SnapshotResponse(snapshot=5)) == b""
    data = bytes(3000)
    pieces = [pb.SnapshotResponse()]  # nothing yet
    pieces += [pb.SnapshotResponse(blob=data[at : at + 1000], remaining_bytes=2000 - at) for at in (0, 1000, 2000)]
    pieces += [pb.SnapshotResponse(), pb.SnapshotResponse(blob=hashlib.sha256(data).digest())]
    found = b""
    for piece in pieces:
        assert not reader.done
        assert asked(reader.next_request()) == pb.SnapshotRequest(snapshot=5)
        found += reader.read(piece)
    assert reader.done
    assert found == data + hashlib.sha256(data).digest()
    assert reader.bytes == 3032
    assert reader.cancel_request() is None


def test_a_wrong_checksum_is_an_error() -> None:
    reader = SnapshotReader()
    reader.read(pb.SnapshotResponse(snapshot=5))
    reader.read(pb.SnapshotResponse(blob=b"data"))
    with pytest.raises(errors.Unavailable, match="checksum is wrong"):
        reader.read(pb.SnapshotResponse(blob=hashlib.sha256(b"dota").digest()))
    assert not reader.done
    assert asked(reader.cancel_request()) == pb.SnapshotRequest(snapshot=5, cancel=True)


@pytest.mark.parametrize(("id", "chunks", "limit"), [(0, 0, 3), (5, 0, 20), (5, 4, 3)])
def test_responses_without_progress_end_at_the_time_limit(id: int, chunks: int, limit: int) -> None:
    reader = SnapshotReader(timeout=3, prepare_timeout=20)
    reader.read(pb.SnapshotResponse(snapshot=id))
    for _ in range(chunks):
        reader.read(pb.SnapshotResponse(), 2)
        reader.read(pb.SnapshotResponse(blob=b"data", remaining_bytes=9), 2)
    for _ in range(limit):
        reader.read(pb.SnapshotResponse(), 1)
    with pytest.raises(errors.DeadlineExceeded, match=f"no progress for {limit} s"):
        reader.read(pb.SnapshotResponse(), 1)


def test_both_clients_give_up_a_snapshot_without_progress() -> None:
    async def save() -> None:
        async with kvorum.aio.client(node.address) as client:
            await client.snapshot(io.BytesIO(), prepare_timeout=0.02)

    with FakeNode(lambda _: pb.SnapshotResponse(snapshot=5).SerializeToString()) as node:
        with kvorum.client(node.address) as client, pytest.raises(errors.DeadlineExceeded, match="no progress"):
            client.snapshot(io.BytesIO(), prepare_timeout=0.02)
        with pytest.raises(errors.DeadlineExceeded, match="no progress"):
            asyncio.run(save())


def test_a_snapshot_that_was_not_begun_needs_no_cancel() -> None:
    assert SnapshotReader().cancel_request() is None


def read(data: bytes) -> Content:
    database = Database.from_bytes(data)
    return {name: list(database.entries(name)) for name in database.buckets}


def test_a_database_is_read_whatever_the_size_of_its_trees() -> None:
    content: Content = {
        b"empty": [],
        b"large": [(b"%d" % number + bytes(2 * PAGE), b"v") for number in range(9)],
        b"many": [(b"%06d" % number, bytes(number % 60)) for number in range(40_000)],
    }
    assert read(written(content)) == content


def test_an_inline_bucket_is_read() -> None:
    """bbolt writes such buckets; storage.snapshot.bolt does not."""
    entry = struct.pack("<IIII", 0, 16, 1, 2) + b"k" + b"vv"
    inline = struct.pack("<QQ", 0, 0) + struct.pack("<QHHI", 0, 2, 1, 0) + entry
    root = struct.pack("<QHHI", 3, 2, 1, 0) + struct.pack("<IIII", 1, 16, 4, len(inline)) + b"name" + inline
    data = bytearray(written({}))
    data[3 * PAGE : 4 * PAGE] = root.ljust(PAGE, b"\0")
    assert read(bytes(data)) == {b"name": [(b"k", b"vv")]}


@settings(max_examples=300, deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, len(SAMPLE) - 1), st.integers(0, 255)), max_size=6), st.integers(0, len(SAMPLE))
)
@example([(3 * PAGE + 8, 1)], len(SAMPLE))
def test_a_damaged_file_only_raises_damaged(changes: list[tuple[int, int]], length: int) -> None:
    data = bytearray(SAMPLE)
    for at, byte in changes:
        data[at] = byte
    with contextlib.suppress(Damaged):
        read(bytes(data[:length]))


def test_pages_in_a_circle_are_damage() -> None:
    data = bytearray(written({b"many": [(b"%06d" % number, b"") for number in range(2000)]}))
    _, _, _, _, root, _, _, _, _ = struct.unpack_from("<IIIIQQQQQ", data, PAGE + 16)
    (branch,) = [page for page in range(3, root) if struct.unpack_from("<H", data, page * PAGE + 8)[0] == 1]
    struct.pack_into("<Q", data, branch * PAGE + 16 + 8, branch)
    with pytest.raises(Damaged, match="more than once"):
        read(bytes(data))


def test_the_hash_is_the_crc_32c_of_bucket_names_keys_and_values(tmp_path: Path) -> None:
    content = {b"empty": [], b"many": [(b"%06d" % number, b"v" * (number % 50)) for number in range(2000)]}
    (tmp_path / "file").write_bytes(written(content))
    hashed = b"".join(name + b"".join(map(b"".join, entries)) for name, entries in content.items())
    code, out, _ = ctl("snapshot", "status", str(tmp_path / "file"))
    assert (code, int(out.split(b",")[0], 16)) == (0, lib.crc32c(0, hashed, len(hashed)))


def test_status_refuses_an_incomplete_snapshot(tmp_path: Path) -> None:
    rng = random.Random(7)
    whole = SAMPLE + hashlib.sha256(SAMPLE).digest()
    flipped = bytearray(whole)
    flipped[rng.randrange(4 * PAGE, len(SAMPLE))] ^= 1
    for name, data, said in [
        ("whole", whole, ""),
        ("no-checksum", SAMPLE, ""),
        ("flipped", bytes(flipped), "the checksum at its end is wrong"),
        ("short", SAMPLE[:-PAGE], "file size too small"),
        ("cut", whole[:-5], "cut off"),
        ("empty", b"", "is empty"),
        ("other", b"something else", "invalid database"),
    ]:
        (tmp_path / name).write_bytes(data)
        code, _, err = ctl("snapshot", "status", str(tmp_path / name))
        assert (f"{name} is damaged: " in err.decode()) == bool(said)
        assert (bool(code), said in err.decode()) == (bool(said), True), (name, err)
