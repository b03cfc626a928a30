"""The audit log has a line for each call that matters, without secrets, and never more files than it may have."""

from __future__ import annotations

import errno
import json
import os
import stat
import time
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from cluster import audit
from cluster.audit import Audit, AuditFile, _Files
from cluster.ipc.origins import Origin
from kvorum import etcd_pb2 as pb
from kvorum.wire import METHODS, Method
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS

ADA = Origin("10.0.0.7", "grpc")
SECRET = "s3cret"
SECRETS = {"value", "password", "hashedPassword", "token", "blob"}


def line_of(method: Method, request: Message, error: str = "", *, reads: bool = False) -> Any:
    lines: list[str] = []
    Audit("n1", reads, lines.append, lambda: 1e9).add(ADA, "ada", method, request.SerializeToString(), error)
    assert len(lines) < 2
    return json.loads(lines[0]) if lines else None


def test_a_line_says_who_did_what_from_where() -> None:
    assert line_of(Method.PUT, pb.PutRequest(key=b"config/color", value=b"red", lease=255)) == {
        "time": "2001-09-09T01:46:40.000Z",
        "member": "n1",
        "user": "ada",
        "address": "10.0.0.7",
        "via": "grpc",
        "method": "Put",
        "request": {"key": "config/color", "lease": "ff"},
        "result": "allowed",
    }


def test_the_keys_of_a_transaction_are_there() -> None:
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a\xff\n", value=b"1"))
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b", range_end=b"c"))
    inner = pb.RequestOp(request_txn=pb.TxnRequest(failure=[delete]))
    compare = pb.Compare(key=b"x", value=SECRET.encode())
    assert line_of(Method.TXN, pb.TxnRequest(compare=[compare], success=[put, inner]))["request"] == {
        "success": [
            {"request_put": {"key": "a\\xff\n"}},
            {"request_txn": {"failure": [{"request_delete_range": {"key": "b", "range_end": "c"}}]}},
        ]
    }


def test_reads_have_lines_if_they_are_refused_or_if_it_is_wanted() -> None:
    get = pb.RangeRequest(key=b"a", range_end=b"b")
    assert line_of(Method.RANGE, get) is None
    assert line_of(Method.RANGE, get, "etcdserver: permission denied")["result"] == "etcdserver: permission denied"
    assert line_of(Method.RANGE, get, reads=True)["request"] == {"key": "a", "range_end": "b"}
    assert line_of(Method.USER_LIST, pb.AuthUserListRequest())
    assert line_of(Method.SNAPSHOT, pb.SnapshotRequest())
    assert line_of(Method.SNAPSHOT, pb.SnapshotRequest(snapshot=1)) is None, "only the first piece counts"


def fill(message: Message, depth: int = 0) -> None:
    """Set every text, those in other messages included."""
    for field in message.DESCRIPTOR.fields:
        several = field.is_repeated
        text: str | bytes = SECRET if field.name in SECRETS else "shown"
        if field.type == field.TYPE_BYTES:
            text = text.encode()  # type: ignore[union-attr]
        if field.message_type is not None and depth < 3:
            part = getattr(message, field.name)
            fill(part.add() if several else part, depth + 1)
        elif field.type in (field.TYPE_BYTES, field.TYPE_STRING):
            if several:
                getattr(message, field.name).append(text)
            else:
                setattr(message, field.name, text)


@pytest.mark.parametrize("method", METHODS)
def test_no_line_has_a_value_or_a_password(method: Method) -> None:
    request = METHODS[method].request()
    fill(request)
    assert SECRET not in json.dumps(line_of(method, request, "refused"))


def test_a_malformed_request_has_a_line_too() -> None:
    lines: list[str] = []
    Audit("n1", False, lines.append).add(ADA, "", Method.PUT, b"\xff", "grpc: error unmarshalling request")
    assert json.loads(lines[0])["request"] == {}


@pytest.fixture(autouse=True)
def patient_close(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "CLOSE_SECONDS", HANG_SECONDS)


def written(path: Path, count: int) -> list[str]:
    deadline = time.monotonic() + HANG_SECONDS
    while path.read_text().count("\n") < count if path.exists() else True:
        assert time.monotonic() < deadline
        time.sleep(0.01)
    return path.read_text().splitlines()


def test_only_the_owner_can_read_the_files_and_the_oldest_is_removed(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    path.touch(0o644)
    files = AuditFile(str(path), pytest.fail, bytes_max=10, files_max=3)
    for number in range(5):
        line = f"line {number}\n"
        files.write(line)
        eventually(lambda line=line: path.read_text() == line)  # during a rotation, the file is missing for a moment
    files.write("last\n")
    files.close()
    found = {one.name: one.read_text() for one in tmp_path.iterdir()}
    assert found == {"audit.log": "last\n", "audit.log.1": "line 4\n", "audit.log.2": "line 3\n"}
    assert {stat.S_IMODE(one.stat().st_mode) for one in tmp_path.iterdir()} == {0o600}


def test_a_full_disk_costs_lines_and_tears_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    class Full:
        """Has room for two bytes more."""

        def __init__(self, file: Any) -> None:
            self.file, self.room = file, 2

        def write(self, data: bytes) -> int:
            if not self.room:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            self.room = 0
            return int(self.file.write(data[:2]))

    lost: list[int] = []
    path = tmp_path / "audit.log"
    files = AuditFile(str(path), lost.append)
    file_for = _Files.file_for
    with monkeypatch.context() as patch:
        patch.setattr(_Files, "file_for", lambda self, size: Full(file_for(self, size)))
        files.write("one\ntwo\n")
        while not lost:
            time.sleep(0.01)
    files.write("three\n")
    files.close()
    assert lost == [2]
    assert path.read_text() == "on\nthree\n"
    assert f"the audit log {path} lacks 2 lines: No space left on device" in capfd.readouterr().err


def test_the_end_of_a_torn_line_does_not_count_as_a_lost_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def file_for(self: _Files, size: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    lost: list[int] = []
    files = AuditFile(str(tmp_path / "audit.log"), lost.append)
    files._torn = True
    monkeypatch.setattr(_Files, "file_for", file_for)
    files.write("one\n")
    files.close()
    assert lost == [1]


def test_what_the_thread_cannot_take_is_dropped_and_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "WAITING_BYTES_MAX", 10)
    monkeypatch.setattr(audit, "PAUSE_SECONDS", 2 * HANG_SECONDS)
    lost: list[int] = []
    files = AuditFile(str(tmp_path / "audit.log"), lost.append)
    for line in ("12345678\n", "2\n3\n", "\n"):
        files.write(line)
    files.close()
    assert lost == [2]
    assert (tmp_path / "audit.log").read_text() == "12345678\n\n"
