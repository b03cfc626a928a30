"""Our own ZeroMQ sockets over TLS: who is let in, what the others are told, and what they can cost."""

from __future__ import annotations

import contextlib
import random
import shutil
import socket
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from native.poller import Dealer, TlsConfig
from tests.conftest import PortBlock
from tests.native.tls_ends import caller, listener, mutual
from tests.support.talks import Lone, Place, is_closed, until
from tests.support.tls_files import TlsFiles
from tests.support.zmtp import GREETING, frame, ready


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> TlsFiles:
    return TlsFiles(tmp_path_factory.mktemp("tls") / "one")


@pytest.fixture(scope="module")
def strangers(tmp_path_factory: pytest.TempPathFactory) -> TlsFiles:
    """Of another CA."""
    return TlsFiles(tmp_path_factory.mktemp("tls") / "other")


@pytest.fixture
def place(ports: PortBlock) -> Place:
    return Place("127.0.0.1", str(ports.base))


def is_served(client: Lone, server: Lone, question: bytes = b"question") -> bool:
    """There and back."""
    assert client.send(question) == 0
    [[name, came]] = server.take(1, client)
    assert server.send(came, to=name) == 0
    return client.take(1, server) == [[question]]


def refusals(client: Lone, server: Lone) -> tuple[str, str]:
    """What the client and the server say about their failed connection. Nothing of the client has arrived.

    Create the server first, or the client may report that nothing listens."""
    assert client.send(b"secret") == 0
    said = ["", ""]

    def both() -> bool:
        for i, end in enumerate((client, server)):
            said[i] = end.refusal() or said[i]
        return all(said)

    until(both, client, server)
    assert server.taken() == []
    return said[0], said[1]


def first_refusal(end: Lone, other: Lone) -> str:
    said = [""]

    def is_said() -> str:
        said[0] = end.refusal()
        return said[0]

    until(is_said, end, other)
    return said[0]


@pytest.mark.parametrize("version", [12, 13])
def test_messages_of_every_size_go_there_and_back(place: Place, files: TlsFiles, version: int) -> None:
    tls = mutual(files)._replace(version_min=version, version_max=version)
    client, server = caller(place, tls), listener(place, tls)
    for size in (0, 1, 255, 16_384, 65_536, 1 << 20, 16 << 20):
        assert is_served(client, server, random.Random(size).randbytes(size))
    assert (client.refusal(), server.refusal()) == ("", "")


def test_thousands_of_messages_in_both_directions_keep_their_order(place: Place, files: TlsFiles) -> None:
    """More than the kernel takes at once, so records are sent in parts, while the other side sends, too."""
    client, server = caller(place, mutual(files)), listener(place, mutual(files))
    assert is_served(client, server)
    sent = [b"%d " % i * (i * 7919 % 4000) for i in range(3000)]
    for message in sent:
        assert client.send(message, body=b"body") == 0
    came = server.take(len(sent), client)
    assert [parts[1:] for parts in came] == [[message, b"body"] for message in sent]
    for name, message, body in came:
        assert server.send(message, to=name, body=body) == 0
        assert client.send(message) == 0
    assert client.take(len(sent), server) == [[message, b"body"] for message in sent]
    assert [message for _, message in server.take(len(sent), client)] == sent


def test_no_plain_text_is_on_the_wire(place: Place, files: TlsFiles, ports: PortBlock) -> None:
    """And what a relay has changed ends the connection."""
    server = listener(place, mutual(files))
    with Place("127.0.0.1", str(ports.base + 1)).listen() as relay:
        client = caller(Place("127.0.0.1", str(ports.base + 1)), mutual(files))
        inside, _ = relay.accept()
    with inside, socket.create_connection((place.host, int(place.port))) as outside:
        inside.setblocking(False)
        outside.setblocking(False)
        seen, change = bytearray(), False

        def pump() -> None:
            for one, other in ((inside, outside), (outside, inside)):
                try:
                    data = one.recv(1 << 16)
                except BlockingIOError:
                    continue
                seen.extend(data)
                other.sendall(data[:-1] + bytes([data[-1] ^ 1]) if change and data else data)

        found: list[list[bytes]] = []
        assert client.send(b"a secret" * 10) == 0
        until(lambda: pump() or found.extend(server.taken()) or found, client, server)
        assert found[0][1] == b"a secret" * 10
        assert b"secret" not in seen
        assert b"READY" not in seen
        change = True
        assert client.send(b"another") == 0
        until(lambda: pump() or server.send(b"", to=found[0][0]), client, server)
        assert server.taken() == []


# ---- who is refused, and what is said


def test_a_certificate_of_another_ca_is_refused(place: Place, files: TlsFiles, strangers: TlsFiles) -> None:
    """Each side checks the other's."""
    ours, theirs = mutual(files), mutual(strangers)
    client, server = refusals(server=listener(place, ours), client=caller(place, theirs))
    assert "unable to get local issuer certificate" in client or "self-signed" in client
    assert server.startswith("127.0.0.1: ")
    server = refusals(server=listener(place, ours), client=caller(place, theirs._replace(ca=files.ca_file)))[1]
    assert "unable to get local issuer certificate" in server


def test_an_expired_certificate_is_refused(place: Place, files: TlsFiles) -> None:
    past = datetime.now(UTC) - timedelta(1)
    leaf = files.ca.issue_cert("127.0.0.1", common_name="old", not_before=past - timedelta(1), not_after=past)
    certificate, key = files.directory / "old.pem", files.directory / "old.key"
    leaf.cert_chain_pems[0].write_to_path(certificate)
    leaf.private_key_pem.write_to_path(key)
    old = TlsConfig(str(certificate), str(key), files.ca_file)
    assert (
        refusals(server=listener(place, mutual(files)), client=caller(place, old))[1]
        == "127.0.0.1: certificate has expired"
    )


def test_a_caller_accepts_only_a_certificate_for_the_called_host(place: Place, files: TlsFiles) -> None:
    certificate, key = files.issue("127.0.0.2", "other.example", name="elsewhere")
    tls = TlsConfig(certificate, key, files.ca_file)
    assert "IP address mismatch" in refusals(server=listener(place, tls), client=caller(place, mutual(files)))[0]


def test_only_the_allowed_names_are_let_in(place: Place, files: TlsFiles) -> None:
    ours = mutual(files)
    server = listener(place, ours._replace(name="member"))
    assert refusals(caller(place, ours), server)[1] == "127.0.0.1: its common name is not the one that is allowed"
    assert is_served(caller(place, TlsConfig(*files.issue("a", name="member"), files.ca_file)), server)
    del server
    server = listener(place, ours._replace(hosts="x.example,10.0.0.9"))
    assert refusals(caller(place, ours), server)[1] == "127.0.0.1: hostname mismatch"
    assert is_served(caller(place, TlsConfig(*files.issue("10.0.0.9", name="b"), files.ca_file)), server)


def test_a_caller_must_connect_from_a_host_that_its_certificate_names(place: Place, files: TlsFiles) -> None:
    """Its address is compared, and then what DNS says about its names."""
    server = listener(place, mutual(files)._replace(check_origin=True))
    for identities in (("127.0.0.1",), ("10.0.0.9", "localhost")):
        assert is_served(caller(place, TlsConfig(*files.issue(*identities, name="good"), files.ca_file)), server)
    for identities in (("127.0.0.2",), ("127.0.0.2", "nowhere.invalid")):
        stranger = caller(place, TlsConfig(*files.issue(*identities, name="bad"), files.ca_file))
        assert first_refusal(server, stranger) == "127.0.0.1: its certificate is for other hosts than this"
        assert server.taken() == []


@pytest.mark.parametrize("days_ago", [0, 30, -30])
def test_a_revoked_certificate_is_refused(place: Place, files: TlsFiles, days_ago: int) -> None:
    """The dates of the list do not matter, as in etcd: members must be able to reconnect after its nextUpdate."""
    certificate, key = files.issue("127.0.0.1", name="revoked")
    server = listener(place, mutual(files)._replace(crl=files.revoke(certificate, days_ago)))
    assert refusals(caller(place, TlsConfig(certificate, key, files.ca_file)), server)[1] == (
        "127.0.0.1: certificate revoked"
    )
    assert is_served(caller(place, mutual(files)), server)


def test_a_caller_without_a_certificate_is_refused(place: Place, files: TlsFiles) -> None:
    server = listener(place, mutual(files))
    assert refusals(caller(place, TlsConfig(ca=files.ca_file)), server)[1] == (
        "127.0.0.1: peer did not return a certificate"
    )


def test_who_listens_without_a_ca_asks_for_no_certificate(place: Place, files: TlsFiles, strangers: TlsFiles) -> None:
    server = listener(place, TlsConfig(files.certificate, files.key))
    assert is_served(caller(place, TlsConfig(ca=files.ca_file)), server)
    assert is_served(caller(place, TlsConfig(unchecked=True)), server)
    assert "certificate" in refusals(caller(place, TlsConfig(ca=strangers.ca_file)), server)[0]


def test_one_side_without_tls_is_noticed(place: Place, files: TlsFiles) -> None:
    assert first_refusal(listener(place, mutual(files)), caller(place, None)) == (
        "127.0.0.1: wrong version number (does it use TLS?)"
    )
    client, server = refusals(server=listener(place, None), client=caller(place, mutual(files)))
    assert client == "wrong version number (does it use TLS?)"
    assert server == "127.0.0.1: it uses TLS, but this side does not"


# ---- renewal


def test_renewed_files_are_used_for_the_next_connection(
    place: Place, files: TlsFiles, strangers: TlsFiles, tmp_path: Path
) -> None:
    """While they don't fit each other, the old ones stay in use. An open connection doesn't notice."""
    names = [str(tmp_path / name) for name in ("certificate", "key", "ca")]

    def install(*sources: str) -> None:
        for source, name in zip(sources, names, strict=False):
            shutil.copy(source, name)

    install(files.certificate, files.key, files.ca_file)
    server = listener(place, TlsConfig(*names))
    old = caller(place, mutual(files))
    assert is_served(old, server)
    install(strangers.certificate)
    assert is_served(caller(place, mutual(files)), server)
    assert "key values mismatch; until that is fixed, the previous files are used" in server.refusal()
    install(strangers.certificate, strangers.key, strangers.ca_file)
    assert is_served(caller(place, mutual(strangers)), server)
    assert is_served(old, server)
    assert refusals(caller(place, mutual(files)), server)[0]


def test_missing_files_are_used_when_they_come(place: Place, files: TlsFiles, tmp_path: Path) -> None:
    late = str(tmp_path / "late.pem")
    client, server = caller(place, mutual(files)), listener(place, mutual(files)._replace(certificate=late))
    said = first_refusal(server, client)
    assert said.endswith("late.pem: No such file or directory; until that is fixed, there are no connections")
    shutil.copy(files.certificate, late)
    assert is_served(client, server)


def test_one_round_reads_unusable_files_only_a_few_times(place: Place, files: TlsFiles) -> None:
    """Each new connection has them read again, which takes milliseconds in which the owner serves nobody."""
    server = listener(place, mutual(files)._replace(key=files.ca_file))
    callers = [place.connect(b"") for _ in range(50)]
    server.turn()
    assert 0 < server.refusals() <= 8
    until(lambda: server.refusals() == len(callers), server)
    for connection in callers:
        connection.close()


@pytest.mark.integration
def test_a_caller_reports_a_peer_that_never_answers(place: Place, files: TlsFiles) -> None:
    with place.listen():
        client = caller(place, mutual(files))
        assert first_refusal(client, client) == "it did not finish the handshake in time"


# ---- those who mean harm


@pytest.mark.integration
def test_before_the_handshake_a_connection_ends_in_time_and_costs_little(place: Place, files: TlsFiles) -> None:
    """The silent, the slow, garbage, and ZMTP without TLS. Others are served meanwhile. ZMTP's handshake has only the
    rest of the time."""
    server, good = listener(place, mutual(files)), caller(place, mutual(files))
    assert is_served(good, server)
    hello = client_hello()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    openings = b"\0" * 600, GREETING + ready() + frame(b"x"), b"GET / HTTP/1.1\r\n\r\n"
    wrong = [place.connect(first) for first in openings]
    slow = [only_secured(place, files, server)]
    for first in [b"", hello[:50], hello] * 30:
        slow.append(place.connect(first))
        server.turn()
    until(lambda: all(map(is_closed, wrong)), server)
    assert is_served(good, server)
    bytes_each = (int(Path("/proc/self/statm").read_text().split()[1]) - pages) * 4096 / len(slow)
    assert bytes_each < 300_000, "it is 53,000, and three times as much with gcc's sanitizers"
    until(lambda: all(map(is_closed, slow)), server)
    assert is_served(good, server)
    assert server.taken() == []
    for connection in wrong + slow:
        connection.close()


def only_secured(place: Place, files: TlsFiles, server: Lone) -> socket.socket:
    """A connection that is silent after the TLS handshake."""
    came, to = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.create_default_context(cafile=files.ca_file)
    context.load_cert_chain(files.certificate, files.key)
    tls = context.wrap_bio(came, to, server_hostname=place.host)
    connection = place.connect(b"")
    connection.setblocking(False)

    def is_done() -> bool:
        with contextlib.suppress(BlockingIOError):
            came.write(connection.recv(1 << 16))
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
            connection.sendall(to.read())
            return True
        connection.sendall(to.read())
        return False

    until(is_done, server)
    return connection


def client_hello() -> bytes:
    to = ssl.MemoryBIO()
    context = ssl.create_default_context()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), to, server_hostname="localhost").do_handshake()
    return to.read()


def test_a_message_beyond_the_limit_ends_the_connection(place: Place, files: TlsFiles) -> None:
    server = listener(place, mutual(files), message_max=100_000)
    client = Lone(Dealer(*place, notify_disconnect=True, tls=mutual(files)))
    until(lambda: client.send(b"small") == 0, client, server)
    assert client.send(b"x" * 200_000) == 0
    until(client.disconnected, client, server)
    assert [message for _, message in server.taken()] == [b"small"]
    assert server.refusal() == "127.0.0.1: it sent a message of more than 100000 bytes"
