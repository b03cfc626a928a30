"""What a member logs about a peer of an earlier release. test_mixed_releases.py runs real ones."""

import threading

import pytest

from cluster.config.node import resolve
from cluster.ipc import sockets
from cluster.ipc.peer_protocol import RECENT_RELEASE, WANTS_CLOCKS
from cluster.replica.links.peer_codec import Ping
from cluster.replica.links.peer_releases import ASK_SECONDS, PeerReleases
from cluster.runtime import log
from native.poller import Poller
from tests.support.tls_files import TlsFiles

CONFIG = resolve({})
STEP = "upgrade to 0.8.0 first, or stop all members"


class Peer:
    """The peer port of member 2, and the member that it pings. With `files`, the port requires a certificate."""

    def __init__(self, port, files):
        self.now = 0.0
        self.address = f"{'tls' if files else 'tcp'}://127.0.0.1:{port}"
        tls = CONFIG.peer_tls
        if files:
            certificate, key = files.issue("127.0.0.1", name="peer")
            tls = tls._replace(certificate=certificate, key=key, ca=files.ca_file)
            tls = tls._replace(client_certificate=certificate, client_key=key)
        self._poller = Poller()
        self._listener = self._poller.add(sockets.peer_listener(self.address, tls))
        self._releases = PeerReleases(tls, CONFIG.peer_network, lambda: self.now)

    def ping(self, flags, page):
        """Returns when the member has read `page`, if it asks for it."""
        self._poller.serve_version(self._listener, page)
        self._releases.on_timed_ping(Ping(2, 9 | flags), self.address)
        while any(thread.name == "peer release" for thread in threading.enumerate()):
            self._poller.wait(1 << self._listener, 1)
        self.now += 1


@pytest.fixture(params=["plain", "tls"])
def peer(request, ports, tmp_path):
    return Peer(ports.base, TlsFiles(tmp_path / "tls") if request.param == "tls" else None)


@pytest.fixture
def lines(monkeypatch):
    written = []
    monkeypatch.setattr(log, "warn", written.append)
    monkeypatch.setattr(log, "info", written.append)
    return written


@pytest.mark.parametrize(("flags", "release"), [(WANTS_CLOCKS, "0.7.0"), (0, "0.2.0 or earlier")])
def test_an_old_peer_is_logged_once(peer, lines, flags, release):
    for _ in range(3):
        peer.ping(flags, b'{"kvorum":"0.7.0"}')
        peer.now += ASK_SECONDS
    (line,) = lines
    assert line.startswith(f"member 2 at {peer.address} runs kvorum {release}, ")
    assert STEP in line


def test_a_peer_of_the_oldest_allowed_release_is_logged_only_if_it_goes_back(peer, lines):
    peer.ping(WANTS_CLOCKS, b'{"kvorum":"0.8.0"}')
    peer.ping(WANTS_CLOCKS, b'{"kvorum":"0.7.0"}')
    assert lines == []
    peer.now += ASK_SECONDS
    peer.ping(WANTS_CLOCKS, b'{"kvorum":"0.7.0"}')
    (line,) = lines
    assert STEP in line


def test_a_recent_peer_is_not_asked(peer, lines):
    peer.ping(WANTS_CLOCKS | RECENT_RELEASE, b'{"kvorum":"0.7.0"}')
    assert lines == []


@pytest.mark.parametrize("page", [b"no JSON", b"[]", b'{"kvorum":7}', b'{"kvorum":"next"}'])
def test_an_unusable_page_is_logged_once_and_requested_again(peer, lines, page):
    for _ in range(2):
        peer.ping(WANTS_CLOCKS, page)
        peer.now += ASK_SECONDS
    (line,) = lines
    assert "must be at least 0.8.0" in line
    peer.ping(WANTS_CLOCKS, b'{"kvorum":"0.3.0"}')
    assert STEP in lines[1]


def test_a_thread_that_cannot_start_only_postpones_the_request(peer, lines, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as at_the_limit:
        at_the_limit.setattr(threading.Thread, "start", refuse)
        peer.ping(WANTS_CLOCKS, b'{"kvorum":"0.7.0"}')
    peer.now += ASK_SECONDS
    peer.ping(WANTS_CLOCKS, b'{"kvorum":"0.7.0"}')
    (line,) = lines
    assert STEP in line
