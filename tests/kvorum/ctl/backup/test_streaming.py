"""`snapshot save -` writes one whole snapshot to standard output, or fails."""

from __future__ import annotations

import hashlib
import itertools
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.ctl.backup import download
from kvorum.wire import Method
from tests.conftest import environment
from tests.kvorum.fake import FakeNode
from tests.support.ctl import Stream, ctl
from tests.timing import HANG_SECONDS

CHUNKS = [bytes([number]) * 100_000 for number in range(4)]
DATA = b"".join(CHUNKS)
SNAPSHOT = DATA + hashlib.sha256(DATA).digest()


class Member:
    """Serves CHUNKS and then `checksum`, and counts the snapshots that are begun."""

    def __init__(self, checksum: bytes = SNAPSHOT[-32:]) -> None:
        self._pieces = [*CHUNKS, checksum]
        self._sent = 0
        self.begun = 0
        self.held = threading.Event()
        self.cancelled = threading.Event()

    def respond(self, frame) -> bytes:
        if frame.method != Method.SNAPSHOT:
            return b""
        request = pb.SnapshotRequest.FromString(frame.payload)
        if request.hold or request.cancel:
            (self.held if request.hold else self.cancelled).set()
            return b""
        if not request.snapshot:
            self.begun += 1
            self._sent = 0
            return pb.SnapshotResponse(snapshot=self.begun).SerializeToString()
        self._sent += 1
        remaining = sum(map(len, CHUNKS[self._sent :]))
        return pb.SnapshotResponse(blob=self._pieces[self._sent - 1], remaining_bytes=remaining).SerializeToString()


def save(member: Member, target: str = "-") -> tuple[int, bytes, bytes]:
    with FakeNode(member.respond) as node:
        return ctl(f"--endpoints={node.address}", "snapshot", "save", target)


def break_connection(monkeypatch: pytest.MonkeyPatch, after_chunks: int) -> None:
    """Make the first download lose its connection."""
    chunks = download.snapshot_chunks

    def failing(*arguments) -> Iterator[bytes]:
        monkeypatch.setattr(download, "snapshot_chunks", chunks)
        yield from itertools.islice(filter(None, chunks(*arguments)), after_chunks)
        raise errors.ConnectionLost

    monkeypatch.setattr(download, "snapshot_chunks", failing)


@contextmanager
def saving(member: Member, output: int, messages: int = subprocess.PIPE) -> Iterator[subprocess.Popen[bytes]]:
    """Run the command in a process, and close the descriptor `output` in this one."""
    with FakeNode(member.respond) as node:
        command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={node.address}", "snapshot", "save", "-"]
        with subprocess.Popen(command, stdout=output, stderr=messages, env=environment()) as process:
            os.close(output)
            try:
                yield process
            finally:
                process.kill()


def test_the_output_is_the_snapshot_alone() -> None:
    assert save(Member()) == (0, SNAPSHOT, b"")


def test_a_file_can_still_be_named_dash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert save(Member(), "./-")[0] == 0
    assert (tmp_path / "-").read_bytes() == SNAPSHOT


def test_a_wrong_checksum_leaves_the_database_incomplete() -> None:
    code, output, message = save(Member(bytes(32)))
    assert (code, output) == (5, b"".join(CHUNKS[:-1]))
    assert b"its checksum is wrong. The output is incomplete after 300000 bytes" in message


@pytest.mark.parametrize("chunks", range(len(CHUNKS) + 1))
def test_two_snapshots_are_never_spliced(monkeypatch: pytest.MonkeyPatch, chunks: int) -> None:
    break_connection(monkeypatch, chunks)
    code, output, _ = save(member := Member())
    if chunks <= 1:  # nothing has been written, so another snapshot can begin
        assert (code, output) == (0, SNAPSHOT)
    else:
        assert (code, output, member.begun) == (5, b"".join(CHUNKS[: chunks - 1]), 1)


def test_a_file_is_begun_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    break_connection(monkeypatch, 3)
    assert save(Member(), str(tmp_path / "file"))[0] == 0
    assert (tmp_path / "file").read_bytes() == SNAPSHOT


def test_the_member_holds_the_snapshot_for_a_slow_reader() -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with saving(member := Member(), writing) as process, open(reading, "rb") as pipe:
        assert member.held.wait(HANG_SECONDS)
        assert pipe.read() == SNAPSHOT
        assert (process.communicate()[1], process.returncode) == (b"", 0)


def test_a_closed_pipe_is_an_error() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with saving(member := Member(), writing) as process:
        assert process.communicate()[1] == b"Error: cannot write the snapshot to standard output: Broken pipe\n"
        assert process.returncode == 6
        assert member.cancelled.wait(HANG_SECONDS)


def test_an_output_that_gets_the_messages_too_is_refused() -> None:
    reading, writing = os.pipe()
    with saving(member := Member(), writing, subprocess.STDOUT) as process, open(reading, "rb") as pipe:
        assert pipe.read().endswith(b"Redirect it with 2>FILE\n")
        assert (process.wait(), member.begun) == (128, 0)


def test_output_and_messages_can_both_be_discarded() -> None:
    with saving(Member(), os.open(os.devnull, os.O_WRONLY), subprocess.STDOUT) as process:
        assert process.wait(HANG_SECONDS) == 0


def test_a_terminal_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stream, "isatty", lambda self: True)
    code, output, message = save(member := Member())
    assert (code, output, member.begun) == (128, b"", 0)
    assert b"not written to a terminal" in message


@pytest.mark.parametrize(
    ("command", "url", "advice"),
    [
        ("save", "s3://bucket/a.db", "snapshot save - | aws s3 cp - s3://bucket/a.db\n"),
        ("save", "S3://bucket/a", "backup run S3://bucket/a\n"),
        ("save", "gs://bucket/a.db", "snapshot save - | gcloud storage cp - gs://bucket/a.db\n"),
        ("save", "https://me:secret@host/a.db", "snapshot save - | PROGRAM\n"),
        ("save", "s3://me:secret@bucket/a.db", "backup run s3://...\n"),
        ("save", "file:///a.db", "leave out file://"),
        ("rotate", "s3://bucket/a", "backup run s3://bucket/a\n"),
        ("status", "s3://bucket/a", "backup list s3://bucket/a\n"),
    ],
)
def test_a_url_gets_the_command_that_was_meant(
    node: FakeNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, url: str, advice: str
) -> None:
    (empty := tmp_path / "empty").mkdir()
    monkeypatch.chdir(empty)
    code, output, message = ctl(f"--endpoints={node.address}", "snapshot", command, url)
    assert (code, output, os.listdir()) == (128, b"", [])
    assert advice.encode() in message
    assert b"secret" not in message
