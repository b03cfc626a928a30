"""Snapshot files that are compressed with gzip or zip."""

from __future__ import annotations

import bz2
import errno
import gzip
import io
import lzma
import os
import random
import shutil
import tarfile
import tempfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum._shared.backup import past, point, unpacking
from storage.snapshot import export
from tests.support.ctl import ctl
from tests.support.filled_stores import random_writes
from tests.support.stores import Store

Pack = Callable[[bytes], bytes]


@pytest.fixture(scope="module")
def snapshot() -> bytes:
    store = Store()
    random_writes(store, 1)
    return b"".join(export.snapshot(store.keyspace)[1])


def zipped(files: dict[str, bytes], method: int = zipfile.ZIP_DEFLATED) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", method) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return packed.getvalue()


def tarred(content: bytes) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        entry = tarfile.TarInfo("snapshot.db")
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def with_password(content: bytes) -> bytes:
    packed = bytearray(zipped({"snapshot.db": content}))
    packed[packed.rindex(b"PK\x01\x02") + 8] |= 1
    return bytes(packed)


def unpacked(path: Path, packed: bytes) -> bytes:
    path.write_bytes(packed)
    with unpacking.opened(path) as file:
        return file.read()


PACKINGS: dict[str, Pack] = {
    "plain": bytes,
    "gzip": gzip.compress,
    "gzip in parts": lambda data: gzip.compress(data[:100]) + gzip.compress(data[100:]),
    "k3s": lambda data: zipped({"on-demand-server-1-1798286400": data}),
    "RKE": lambda data: zipped({"/etc/kubernetes/daily.rkestate": b"{}", "/backup/daily": data}),
    "a folder": lambda data: zipped({"backup/": b"", "backup/daily": data}, zipfile.ZIP_STORED),
}


@pytest.mark.parametrize("packing", PACKINGS)
def test_the_content_decides_how_a_file_is_read(snapshot: bytes, tmp_path: Path, packing: str) -> None:
    plain, packed = tmp_path / "plain.gz", tmp_path / "packed.db"
    plain.write_bytes(snapshot)
    assert unpacked(packed, PACKINGS[packing](snapshot)) == snapshot
    status = ctl("snapshot", "status", str(packed))
    assert (status[0], status) == (0, ctl("snapshot", "status", str(plain)))
    with past.from_snapshot(plain, b"", None) as expected, past.from_snapshot(packed, b"", None) as state:
        assert list(state.kvs()) == list(expected.kvs()) != []


FAULTS: list[tuple[Pack, str]] = [
    (lambda data: gzip.compress(data)[:-20], "is cut off"),
    (lambda data: zipped({"a": data})[:-30], "is cut off"),
    (lambda data: gzip.compress(data)[:-8] + bytes(8), "corrupt compressed data: CRC check failed"),
    (lambda data: gzip.compress(b""), "is empty when unpacked"),
    (lambda data: zipped({}), "is an empty zip file"),
    (lambda data: gzip.compress(bytes(1 << 20)), "contains no snapshot"),
    (lambda data: zipped({"a.rkestate": b"{}", "b": b""}), "contains no snapshot, only 'a.rkestate', 'b'"),
    (lambda data: zipped({"a": data, "b": data}), "contains 2 snapshots: 'a', 'b'"),
    (with_password, "is encrypted with a password"),
    (lambda data: zipped({"a": data}, zipfile.ZIP_BZIP2), "a compression method other than deflate"),
    (lambda data: b"\x28\xb5\x2f\xfd" + data, "is compressed with zstd"),
    (lambda data: lzma.compress(data, preset=0), "is compressed with xz"),
    (bz2.compress, "is compressed with bzip2"),
    (tarred, "is a tar archive"),
    (lambda data: gzip.compress(tarred(data)), "is a tar archive"),
    (lambda data: gzip.compress(gzip.compress(data)), "is a gzip file"),
    (lambda data: b"age-encryption.org/v1\n" + data, "is encrypted with age"),
]


@pytest.mark.parametrize(("pack", "cause"), FAULTS, ids=[cause for _, cause in FAULTS])
def test_the_error_names_the_cause(snapshot: bytes, tmp_path: Path, pack: Pack, cause: str) -> None:
    path = tmp_path / "file"
    path.write_bytes(pack(snapshot))
    code, output, errors = ctl("snapshot", "status", str(path))
    assert (code, output) == (1, b"")
    assert cause.encode() in errors
    assert b"damaged" not in errors
    with pytest.raises(point.Unavailable, match=cause):
        past.from_snapshot(path, b"", None).__enter__()


@pytest.mark.parametrize("packing", ["gzip", "RKE"])
def test_a_changed_file_is_refused_or_gives_the_same_snapshot(snapshot: bytes, tmp_path: Path, packing: str) -> None:
    chance = random.Random(1)
    packed = PACKINGS[packing](snapshot)
    for _ in range(200):
        changed = bytearray(packed)
        at = chance.choice([chance.randrange(4, 150), chance.randrange(4, len(packed)), -chance.randrange(2, 200)])
        changed[at : at + 1] = chance.randbytes(chance.choice([0, 1, 1]))
        try:
            content = unpacked(tmp_path / "file", bytes(changed))
        except unpacking.CannotUnpack:
            continue
        assert content == snapshot


def test_the_unpacked_size_is_limited(snapshot: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unpacking, "TRAILING_BYTES_MAX", 32)
    monkeypatch.setattr(unpacking, "UNPACKED_BYTES_MAX", len(snapshot) - 32)
    assert unpacked(tmp_path / "file", gzip.compress(snapshot)) == snapshot
    with pytest.raises(unpacking.CannotUnpack, match="after the end of its database"):
        unpacked(tmp_path / "file", gzip.compress(snapshot + b"\0"))
    monkeypatch.setattr(unpacking, "UNPACKED_BYTES_MAX", len(snapshot) - 33)
    with pytest.raises(unpacking.CannotUnpack, match="the limit for a compressed snapshot"):
        unpacked(tmp_path / "file", gzip.compress(snapshot))
    assert unpacked(tmp_path / "file", snapshot) == snapshot


def test_the_copy_must_fit(snapshot: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = shutil.disk_usage(tmp_path)._replace(free=len(snapshot) // 2)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: disk)
    with pytest.raises(OSError, match=r"needs 1 MiB when unpacked, but .* has 0 MiB free.*TMPDIR") as raised:
        unpacked(tmp_path / "file", gzip.compress(snapshot))
    assert raised.value.errno == errno.ENOSPC


def test_the_copy_is_private_and_has_no_name(snapshot: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "file").write_bytes(gzip.compress(snapshot))
    with unpacking.opened(tmp_path / "file") as file:
        found = os.fstat(file.fileno())
        assert (found.st_nlink, found.st_mode & 0o077) == (0, 0)
        assert os.listdir(tmp_path) == ["file"]


def test_a_device_is_not_called_damaged() -> None:
    assert b"is a pipe or a device" in ctl("snapshot", "status", os.devnull)[2]
