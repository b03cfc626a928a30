"""Which files are read and which clients are accepted (native/src/tls/tls_trust.h). All ports share that code."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from cluster.config import etcd_file, peer_tls
from native.poller import Dealer, Router, TlsConfig
from native.tls_socket import TlsServer, own_refusal, survey
from tests.conftest import PortBlock
from tests.native.tls_cases import Case, cases, issue, revocations
from tests.native.tls_chains import GUIDE, OPENSSL, Style, situations
from tests.native.tls_constraints import TABLE
from tests.support.talks import Lone, Place, until

SECONDS = 60


def refusal(server: TlsServer, client: ssl.SSLContext, payload: bytes = b"hello") -> str:
    """Why the server refuses the client; "" if the payload has reached the client."""

    def call(connection: socket.socket) -> bytes:
        connection.settimeout(SECONDS)
        with contextlib.suppress(OSError), client.wrap_socket(connection, suppress_ragged_eofs=False) as secure:
            return b"".join(iter(lambda: secure.recv(1 << 16), b""))
        return b""

    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor(1) as pool, ours, theirs:
        wrapped = server.wrap(ours)
        assert wrapped is not None, server.error
        received = pool.submit(call, theirs)
        with wrapped:
            wrapped.settimeout(SECONDS)
            try:
                wrapped.handshake()
            except ConnectionAbortedError as error:
                return str(error)
            wrapped.sendall(payload)
            wrapped.shutdown(socket.SHUT_WR)
            assert received.result() == payload
    return ""


@pytest.mark.parametrize("name", cases())
def test_the_verdict_is_etcds(name: str, tmp_path: Path) -> None:
    case = cases()[name]
    reason = refusal(TlsServer(case.write(tmp_path)), case.context(tmp_path))
    assert (not reason) == case.accepted, reason


@pytest.mark.parametrize(
    ("name", "style"),
    [
        pytest.param(name, style, id=f"{name}, {style}", marks=() if style in (GUIDE, OPENSSL) else pytest.mark.soak)
        for name, chains in situations().items()
        for style in chains
    ],
)
def test_the_verdict_on_a_chain_is_etcds(name: str, style: Style, tmp_path: Path) -> None:
    chain = situations()[name][style]
    server = TlsServer(cases()["plain"]._replace(ca=chain.ca).write(tmp_path))
    reason = refusal(server, chain.context(tmp_path))
    assert (not reason) == chain.accepted, reason
    assert own_refusal(chain.write(tmp_path), as_server=True) == reason


@pytest.mark.parametrize("name", TABLE)
def test_name_constraints_follow_go(name: str, tmp_path: Path) -> None:
    """Newer versions of OpenSSL may refuse what is marked `openssl_accepts`, so its own verdict is the reference."""
    case = TABLE[name]
    reason = own_refusal(case.chain(name, needs_search=True).write(tmp_path), as_server=False)
    assert (not reason) == case.accepted, reason
    files = case.chain(name).write(tmp_path)
    is_kept = case.openssl_accepts and not own_refusal({**files, "skips_search": True}, as_server=False)
    for as_server in (False, True):
        reason = own_refusal(files, as_server=as_server)
        assert (not reason) == (case.accepted or is_kept), reason


@pytest.mark.parametrize("name", ["critical exclusion of other subjects", "URI without a host"])
def test_constrained_clients_of_earlier_releases_stay_accepted(name: str, tmp_path: Path) -> None:
    chain = TABLE[name].chain(name)
    assert not refusal(TlsServer(cases()["plain"]._replace(ca=chain.ca).write(tmp_path)), chain.context(tmp_path))


def test_ignored_constraints_excuse_no_other_defect(tmp_path: Path) -> None:
    chain = TABLE["common name like a host"].chain("one")
    case = cases()["plain"]._replace(ca=chain.ca)
    for changed, reason in (
        (case, ""),
        (case._replace(ca=TABLE["common name like a host"].chain("one").ca), "unable to get local issuer certificate"),
        (
            case._replace(crl=revocations(chain.presented[1], chain.presented[0].certificate.serial_number)),
            "certificate revoked",
        ),
        (case._replace(hosts="ada.lovelace"), "hostname mismatch"),
    ):
        assert refusal(TlsServer(changed.write(tmp_path)), chain.context(tmp_path)) == reason


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("expired CA", "certificate has expired"),
        ("new key", "unable to get local issuer certificate"),
        ("self-signed", "self-signed certificate"),
        ("path length 0", "path length constraint exceeded"),
        ("other name", "permitted subtree violation"),
        ("SHA-224", "unsupported type of key or signature"),
        ("required policy", "policy constraints"),
        ("many namesakes", "certificate chain too long"),
    ],
)
def test_a_refusal_names_its_cause(name: str, reason: str, tmp_path: Path) -> None:
    for style, chain in situations()[name].items():
        assert reason in own_refusal(chain.write(tmp_path), as_server=False), style


def test_the_expiry_of_a_renewed_ca_is_reported(tmp_path: Path) -> None:
    chain = situations()["expired and renewed CA"][OPENSSL]
    files = chain.write(tmp_path)
    server = TlsServer(files)
    assert not refusal(server, chain.context(tmp_path))
    (anchor,) = (state.anchor for state in survey() if state.ca == files["ca"])
    assert anchor is not None
    assert anchor[1] == chain.trusted[1].certificate.not_valid_after_utc.timestamp()


def test_lists_and_names_apply_to_a_certificate_with_the_subject_of_its_ca(tmp_path: Path) -> None:
    chain = situations()["intermediate"][GUIDE]
    leaf, middle = (one.certificate.serial_number for one in chain.presented)
    case = cases()["plain"]._replace(ca=chain.ca)
    for changed, reason in (
        (case._replace(crl=revocations(chain.trusted[0], 1), name="store"), ""),
        (case._replace(crl=revocations(chain.trusted[0], leaf)), "certificate revoked"),
        (case._replace(crl=revocations(chain.trusted[0], middle)), "certificate revoked"),
        (case._replace(name="other"), "its common name is not the one that is allowed"),
        (case._replace(hosts="other"), "hostname mismatch"),
    ):
        assert refusal(TlsServer(changed.write(tmp_path)), chain.context(tmp_path)) == reason


@pytest.mark.parametrize("name", ["one CA", "new and old key", "cross-signed root", "common name like a host"])
def test_members_that_openssl_alone_refuses_connect(name: str, ports: PortBlock, tmp_path: Path) -> None:
    chain = TABLE[name].chain(name) if name in TABLE else situations()[name][GUIDE]
    files = chain.write(tmp_path)
    tls = TlsConfig(files["certificate"], files["key"], files["ca"])
    place = Place("127.0.0.1", str(ports.base))
    server = Lone(Router([place.listen().detach()], tls=tls))
    client = Lone(Dealer(*place, tls=tls))
    until(lambda: client.send(b"hello") == 0, client, server)
    assert server.take(1, client)[0][1] == b"hello"


@pytest.mark.parametrize(
    ("allowed", "admitted"),
    [
        ('["Acme, Inc", ada]', ["Acme, Inc", "ada"]),
        ('["Acme, Inc"]', ["Acme, Inc"]),
        ('"Acme, Inc"', ["Acme, Inc", "Acme", " Inc"]),
        ("[ada, '', 'A\\B']", ["ada", "A\\B"]),
    ],
)
def test_a_common_name_may_contain_a_comma(allowed: str, admitted: list[str], tmp_path: Path) -> None:
    content = f"peer-transport-security: {{trusted-ca-file: ca, allowed-cn: {allowed}}}".encode()
    settings = defaultdict(str, etcd_file.read("etcd.yml", content, pytest.fail))
    settings |= {"peer-auto-tls": "false", "peer-client-cert-auth": "true", "peer-skip-client-san-verification": "true"}
    names = peer_tls.resolve(settings.__getitem__, listens=False, data_dir="", warn=pytest.fail).name
    root = issue("root", ca=True)
    for name in ("Acme, Inc", "Acme", " Inc", "Acme\\", "ada", "A\\B"):
        case = cases()["plain"]._replace(ca=root.pem, client=[issue(name, root)], name=names)
        assert (not refusal(TlsServer(case.write(tmp_path)), case.context(tmp_path))) == (name in admitted), name


def test_a_large_response_arrives_whole(tmp_path: Path) -> None:
    case = cases()["plain"]
    assert not refusal(TlsServer(case.write(tmp_path)), case.context(tmp_path), bytes(range(256)) * 10_000)


def test_a_replaced_list_counts_at_once_and_a_bad_one_refuses_everybody(tmp_path: Path) -> None:
    case, crl = cases()["CRL: not listed"], tmp_path / "crl"
    server, client = TlsServer(case.write(tmp_path)), case.context(tmp_path)
    assert not refusal(server, client)
    (tmp_path / "key").unlink()  # half a renewal must not hold the list back
    crl.write_bytes(cases()["CRL: listed"].crl)
    assert refusal(server, client) == "certificate revoked"
    pem = revocations(issue("x", ca=True), encoding=Encoding.PEM)
    for content in (b"", case.crl[:-1], case.ca, pem + pem[:-40]):
        crl.write_bytes(content)
        assert refusal(server, client) == "the revocation list is unusable"
        assert server.error.startswith(f"CRL {crl}: it is damaged")
    crl.unlink()
    assert refusal(server, client) == "the revocation list is unusable"
    crl.write_bytes(case.crl)
    assert not refusal(server, client)


def test_each_ca_may_have_its_own_list_in_pem(tmp_path: Path) -> None:
    """Their serial numbers may overlap. A certificate in that file is not trusted."""
    one, two, stranger = (issue(name, ca=True) for name in ("one", "two", "stranger"))
    lists = revocations(one, 7, encoding=Encoding.PEM) + stranger.pem + revocations(two, 8, encoding=Encoding.PEM)
    case = cases()["plain"]._replace(ca=one.pem + two.pem, crl=lists)
    server = TlsServer(case.write(tmp_path))
    for issuer, serial, accepted in ((one, 7, False), (one, 8, True), (two, 8, False), (stranger, 1, False)):
        client = case._replace(client=[issue("x", issuer, serial=serial)]).context(tmp_path)
        assert (not refusal(server, client)) == accepted


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
def test_an_encrypted_key_is_named_as_such(form: PrivateFormat, tmp_path: Path) -> None:
    own = issue("server")
    key = own.key.private_bytes(Encoding.PEM, form, BestAvailableEncryption(b"secret"))
    server = TlsServer(Case(False, own.pem, key, b"", []).write(tmp_path))
    with socket.socket() as connection:
        assert server.wrap(connection) is None
    assert server.error.startswith(f"key {tmp_path}/key: unsupported encryption")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_members_trust_an_intermediate_ca_in_both_directions(host: str, ports: PortBlock, tmp_path: Path) -> None:
    middle = issue("middle", issue("root", ca=True), ca=True)
    own = issue("member", middle, hosts=["localhost"])
    files = Case(True, own.pem, own.key_pem(), middle.pem, [], revocations(middle, 1, days=-1)).write(tmp_path)
    tls, place = TlsConfig(files["certificate"], files["key"], files["ca"], files["crl"]), Place(host, str(ports.base))
    server, client = Lone(Router([place.listen().detach()], tls=tls)), Lone(Dealer(*place, tls=tls))
    until(lambda: client.send(b"hello") == 0, client, server)
    assert server.take(1, client)[0][1] == b"hello"
