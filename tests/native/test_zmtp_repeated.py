"""Hundreds of connections and certificate reloads leave no descriptors, threads or allocated memory behind."""

from __future__ import annotations

import ctypes
import gc
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from zmq.utils import z85

from native.poller import Dealer, Poller, TlsConfig
from tests.conftest import PortBlock
from tests.native import curve_ends as curve
from tests.native import tls_ends as tls
from tests.support.talks import Context, Lone, Place, until
from tests.support.tls_files import TlsFiles


class _MallocInfo(ctypes.Structure):
    _fields_ = (("before", ctypes.c_size_t * 7), ("in_use", ctypes.c_size_t), ("after", ctypes.c_size_t * 2))


def held() -> tuple[int, int, int]:
    """Descriptors, threads, and bytes from malloc."""
    gc.collect()
    info = ctypes.CDLL(None).mallinfo2
    info.restype = _MallocInfo
    return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task")), info().in_use


def expect_flat(operation: Callable[[int], None], server: Lone, count: int = 200, bytes_max: int = 20_000) -> None:
    """A leak shows in every round. Caches and tables that grow once show in one, so the best of three counts."""
    growths = []
    for number in range(4):
        operation(number)
    for _ in range(3):
        before = held()
        for number in range(count):
            operation(number)
        server.turn(10)
        descriptors, threads, size = (after - first for first, after in zip(before, held(), strict=True))
        if descriptors <= 0 and threads <= 0 and size < bytes_max:
            return
        growths.append((descriptors, threads, size))
    raise AssertionError(f"descriptors, threads and bytes grew by {growths}")


def test_sockets_that_are_added_and_removed(tmp_path: Path) -> None:
    path, poller = Place(str(tmp_path / "s")), Poller()
    server = path.listener()

    def connect(number: int) -> None:
        dealer = poller.add(Dealer(*path, queue_offline=True))
        assert dealer == 0
        poller.send(dealer, b"hello")
        until(lambda: poller.wait(1, 0) or server.taken(), server)
        poller.remove(dealer)

    expect_flat(connect, server)


@pytest.mark.parametrize("count", [20, pytest.param(300, marks=pytest.mark.soak)])
def test_tls_connections_with_changing_files(ports: PortBlock, tmp_path: Path, count: int) -> None:
    """Every second one finds unusable files at the listener."""
    place, files = Place("127.0.0.1", str(ports.base)), TlsFiles(tmp_path / "tls")
    crl = files.revoke(files.issue("127.0.0.1", name="revoked")[0])
    server = tls.listener(place, tls.mutual(files)._replace(crl=crl, check_origin=True))
    key, revocations = Path(files.key).read_text(), Path(crl).read_text()
    own = TlsConfig(*files.issue("localhost", name="caller"), files.ca_file)

    def connect(number: int) -> None:
        Path(files.key).write_text("" if number % 2 else key)
        Path(crl).write_text(revocations)
        client = tls.caller(place, own)
        client.send(b"hello")
        assert server.take(1, client)[0][1] == b"hello"
        assert bool(server.refusal()) == bool(number % 2)

    expect_flat(connect, server, count, bytes_max=60_000)  # OpenSSL's small blocks fill malloc's caches with 40 kB


def test_curve_connections_with_changing_keys(context: Context, ports: PortBlock) -> None:
    place = Place("127.0.0.1", str(ports.base))
    server = curve.listener(place)

    def connect(number: int) -> None:
        server.allow([z85.decode(curve.CLIENT[0]), *(os.urandom(32) for _ in range(10))])
        with curve.caller(context, place.url) as client:
            client.send(b"hello")
            assert server.take(1)[0][1] == b"hello"

    expect_flat(connect, server)
