"""A listener reads ahead, so OpenSSL can hold records that epoll does not report. No message may stay there.

The caller is Python's ssl with memory buffers, so a seed decides the sizes of the records and of the TCP segments.
"""

from __future__ import annotations

import contextlib
import random
import socket
import ssl

import pytest

from tests.native.tls_ends import listener, mutual
from tests.seeds import fixed_or_new
from tests.support.talks import Place, until
from tests.support.tls_files import TlsFiles
from tests.support.zmtp import GREETING, frame, ready

RECORD_BYTES = 1 << 14
SIZES = (0, 1, 100, RECORD_BYTES - 9, RECORD_BYTES, 3 * RECORD_BYTES)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("tls") / "one")


@pytest.fixture
def place(ports):
    return Place("127.0.0.1", str(ports.base))


class Caller:
    """A TLS client whose encrypted bytes the test sends by itself."""

    def __init__(self, connection, server, files, version):
        context = ssl.create_default_context(cafile=files.ca_file)
        context.load_cert_chain(files.certificate, files.key)
        context.maximum_version = version
        self._connection, self._server = connection, server
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setblocking(False)
        self.taken = []
        until(self._shake_hands, server)

    def _shake_hands(self):
        with contextlib.suppress(BlockingIOError):
            self._incoming.write(self._connection.recv(1 << 16))
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        finally:
            self.send(self._outgoing.read())
        return True

    def encrypt(self, data):
        self._tls.write(data)
        return self._outgoing.read()

    def close_notify(self):
        with contextlib.suppress(ssl.SSLError):  # the listener's response is not awaited
            self._tls.unwrap()
        return self._outgoing.read()

    def send(self, data):
        while data:
            try:
                data = data[self._connection.send(data) :]
            except BlockingIOError:
                self._server.turn(1)
                self.take()

    def take(self):
        self.taken += [message for _, message in self._server.taken()]
        return len(self.taken)


def check(place, server, files, seed):
    rng = random.Random(seed)
    version = rng.choice([ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
    with socket.create_connection((place.host, int(place.port))) as connection:
        caller = Caller(connection, server, files, version)
        messages = [rng.randbytes(rng.choice(SIZES)) for _ in range(rng.choice([3, 20, 200]))]
        wire = bytearray(caller.encrypt(GREETING + ready()))
        ends = []  # for each message, the end of its last record
        for message in messages:
            plain = frame(message)
            cut = rng.choice([len(plain), rng.randint(1, len(plain))])
            for part in filter(None, (plain[:cut], plain[cut:])):
                wire += caller.encrypt(part)
            ends.append(len(wire))
        if rng.random() < 0.5:
            wire += caller.close_notify()
        sent = 0
        while sent < len(wire):
            next_end = next((end for end in ends if end > sent + 1), len(wire))
            stop = rng.choice([next_end - 1, next_end, next_end + 3, next_end + 7, rng.randint(sent, len(wire))])
            stop = min(max(stop, sent + 1), len(wire))
            caller.send(wire[sent:stop])
            sent = stop
            complete = sum(end <= sent for end in ends)
            until(lambda complete=complete: caller.take() >= complete, server)
        assert caller.taken == messages, f"seed {seed}"


def test_each_message_arrives_once_its_last_record_has(place, files):
    server = listener(place, mutual(files))
    for seed in range(20):
        check(place, server, files, seed)


@fixed_or_new(range(20, 1000))
def test_further_splits(place, files, seeds):
    server = listener(place, mutual(files))
    for seed in seeds():
        check(place, server, files, seed)
