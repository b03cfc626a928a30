"""Which addresses a certificate's names admit (native/src/zmtp/zmtp_origin.h), in kvorum and in etcd.

The cases run in namespaces of their own, with the system's resolver, their own files in /etc, and a name server.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import socket
import socketserver
import ssl
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.reversename
import dns.rrset
import pytest

from native.tls_socket import TlsServer
from tests.conftest import environment
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS

PEER, OTHER, WILDCARD = "m0.peers.test", "m0.clients.test", "*.peers.test"
UNSHARE = ("unshare", "--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child")


class Case(NamedTuple):
    """`hosts` has lines of /etc/hosts, and `forward` the addresses of the certificate's name; {} is the caller's."""

    admitted: bool
    pointers: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    name: str = WILDCARD
    forward: tuple[str, ...] = ()
    is_ipv6: bool = False
    is_delegated: bool = False
    delay_seconds: float = 0
    etcd_differs: bool = False


DEFAULT_ORDER = {
    "first pointer": Case(True, (PEER, OTHER)),
    "second pointer": Case(True, (OTHER, PEER)),
    "other pointers": Case(False, (OTHER, "peers.test", "m0.nopeers.test", f"{PEER}.other.test")),
    "no pointer": Case(False),
    "exact name": Case(True, (OTHER, PEER), name=PEER),
    "deep name": Case(True, (OTHER, f"a.{PEER}")),
    "too many for UDP": Case(True, (*(f"m{number}.clients.test" for number in range(300)), PEER)),
    "after an invalid name": Case(True, (r"a\032b.test", PEER)),
    "invalid names": Case(False, (OTHER, r"a\032b.peers.test", r"m0\.peers.test", "-a.peers.test")),
    "delegated": Case(True, (OTHER, PEER), is_delegated=True),
    "slow": Case(True, (OTHER, PEER), delay_seconds=0.5),
    "IPv6": Case(True, (OTHER, PEER), is_ipv6=True),
    "IPv6, other pointer": Case(False, (OTHER,), is_ipv6=True),
    "letter case": Case(True, (PEER.upper(),), etcd_differs=True),
    "letter case, second": Case(True, (OTHER, PEER.upper()), etcd_differs=True),
    "alias": Case(True, hosts=(f"{{}}\tm0 {OTHER} {PEER} # a comment",)),
    "second line": Case(True, hosts=(f"{{}} {OTHER}", f"  {{}} {PEER}\r")),
    "final dot": Case(True, hosts=(f"{{}} {PEER}.",)),
    "long line": Case(True, hosts=(f"{{}} {'m0 ' * 3000}{PEER}",)),
    "comment": Case(False, hosts=(f"{{}} m0 #{PEER}", f"#{{}} {PEER}")),
    "IPv6 alias": Case(True, hosts=(f"{{}} m0 {PEER}",), is_ipv6=True),
    "hosts hides DNS": Case(False, (PEER,), ("{} m0",)),
    "line without a name": Case(True, (OTHER, PEER), ("{}",)),
    "hosts hides no address": Case(True, hosts=("{} m0",), name="a.test", forward=("{}",)),
    "second address": Case(True, name="b.test", forward=("127.9.9.9", "{}")),
    "second address in hosts": Case(True, hosts=("127.9.9.9 c.test", "{} m0 c.test"), name="c.test"),
    "second family": Case(True, name="d.test", forward=("127.9.9.9", "{}"), is_ipv6=True),
    "mapped address": Case(True, name="e.test", forward=("::ffff:{}",)),
    "other address": Case(False, name="f.test", forward=("127.9.9.9",)),
}
DNS_FIRST = {
    "DNS hides hosts": Case(False, (OTHER,), (f"{{}} {PEER}",)),
    "second pointer": Case(True, (OTHER, PEER), ("{} m0",)),
    "alias": Case(True, hosts=(f"{{}} m0 {PEER}",)),
}
ORDERS = {
    "hosts: files dns": DEFAULT_ORDER,
    "hosts:\tdns files # a comment": DNS_FIRST,
    "hosts: files": {"pointer": Case(False, (PEER,)), "alias": DEFAULT_ORDER["alias"]},
    "hosts: dns": {"alias": Case(False, hosts=(f"{{}} m0 {PEER}",))},
    "hosts: files other [NOTFOUND=return UNAVAIL=continue]": {"pointer": DEFAULT_ORDER["second pointer"]},
    "passwd: files": {name: DEFAULT_ORDER[name] for name in ("second pointer", "alias")},
}
"""The cases for each content of /etc/nsswitch.conf."""

Admits = Callable[[str, str], bool]
"""Whether a certificate for a name is admitted from an address."""


class Zone:
    """The records of a name server on 127.0.0.1."""

    def __init__(self) -> None:
        self._records: dict[tuple[str, str], list[dns.rrset.RRset]] = {}
        self._delays: dict[str, float] = {}

    def add(self, address: str, case: Case) -> None:
        owner = asked = dns.reversename.from_address(address).to_text()
        self._delays[asked] = case.delay_seconds
        records = self._records[asked, "PTR"] = []
        if case.is_delegated:
            owner = "delegated.test."
            records.append(dns.rrset.from_text(asked, 0, "IN", "CNAME", owner))
        records += [dns.rrset.from_text(owner, 0, "IN", "PTR", f"{name}.") for name in case.pointers]
        for text in case.forward:
            kind = "AAAA" if ":" in text.format(address) else "A"
            record = dns.rrset.from_text(f"{case.name}.", 0, "IN", kind, text.format(address))
            self._records.setdefault((f"{case.name}.", kind), []).append(record)

    def respond(self, data: bytes, size_max: int) -> bytes:
        response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
        name, kind = response.question[0].name.to_text(), dns.rdatatype.to_text(response.question[0].rdtype)
        time.sleep(self._delays.get(name, 0))
        response.answer += self._records.get((name, kind), [])
        if not any(records for (owner, _), records in self._records.items() if owner == name):
            response.set_rcode(dns.rcode.NXDOMAIN)
        try:
            return response.to_wire(max_size=size_max)
        except dns.exception.TooBig:
            response.answer.clear()
            response.flags |= dns.flags.TC
            return response.to_wire()

    def serve(self) -> None:
        respond = self.respond

        class Udp(socketserver.DatagramRequestHandler):
            def handle(self) -> None:
                self.wfile.write(respond(self.rfile.read(), 512))

        class Tcp(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                response = respond(self.rfile.read(*struct.unpack(">H", self.rfile.read(2))), 65535)
                self.wfile.write(struct.pack(">H", len(response)) + response)

        for server in (socketserver.UDPServer(("127.0.0.1", 53), Udp), socketserver.TCPServer(("127.0.0.1", 53), Tcp)):
            threading.Thread(target=server.serve_forever, daemon=True).start()


def client_context(files: TlsFiles, name: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(files.ca_file)
    context.load_cert_chain(*files.issue(name, name="caller"))
    return context


@contextlib.contextmanager
def kvorum(files: TlsFiles) -> Iterator[Admits]:
    server = TlsServer({"certificate": files.certificate, "key": files.key, "ca": files.ca_file})

    def admits(name: str, address: str) -> bool:
        near, far = socket.socketpair()
        connection = server.wrap(near)
        assert connection, server.error
        with connection, client_context(files, name).wrap_socket(far, False, False, True, "127.0.0.1") as client:
            threading.Thread(target=client.do_handshake).start()
            connection.settimeout(HANG_SECONDS)
            connection.handshake()
            try:
                connection.check_origin(address)
            except ConnectionAbortedError:
                return False
        return True

    yield admits


@contextlib.contextmanager
def etcd(files: TlsFiles) -> Iterator[Admits]:
    def admits(name: str, address: str) -> bool:
        host = "::1" if ":" in address else "127.0.0.1"
        with (
            socket.create_connection((host, 2380), HANG_SECONDS, (address, 0)) as plain,
            client_context(files, name).wrap_socket(plain, server_hostname="127.0.0.1") as client,
            contextlib.suppress(ConnectionError, ssl.SSLError),
        ):
            client.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return bool(client.recv(1))
        return False

    flags = [f"--peer-cert-file={files.certificate}", f"--peer-key-file={files.key}", "--peer-client-cert-auth"]
    flags += [f"--peer-trusted-ca-file={files.ca_file}", "--listen-peer-urls=https://[::]:2380", "--log-level=fatal"]
    flags += ["--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379"]
    with subprocess.Popen([os.environ["TEST_ETCD"], *flags], env={"GODEBUG": "netdns=go"}) as process:
        try:
            while process.poll() is None:
                with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", 2380)):
                    break
                time.sleep(0.05)
            yield admits
        finally:
            process.kill()


def run_cases(system: str, order: str) -> dict[str, bool]:
    """Call it inside the namespaces."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    cases, zone, hosts, addresses = ORDERS[order], Zone(), "", {}
    for number, (title, case) in enumerate(cases.items(), 1):
        address = addresses[title] = f"fd00::a:{number}" if case.is_ipv6 else f"127.0.1.{number}"
        if case.is_ipv6:
            subprocess.run(["ip", "address", "add", f"{address}/128", "dev", "lo", "nodad"], check=True)
        zone.add(address, case)
        hosts += "".join(f"{line.format(ipaddress.ip_address(address).exploded)}\n" for line in case.hosts)
    texts = {"hosts": hosts, "nsswitch.conf": f"{order}\n", "resolv.conf": "nameserver 127.0.0.1\n", "host.conf": ""}
    for name, text in texts.items():
        Path(name).write_text(text)
        if os.path.exists(f"/etc/{name}"):
            subprocess.run(["mount", "--bind", name, f"/etc/{name}"], check=True)
    zone.serve()
    with {"kvorum": kvorum, "etcd": etcd}[system](TlsFiles(Path("tls").absolute())) as admits:
        found = {title: admits(case.name, addresses[title]) for title, case in cases.items()}
        if cases is DEFAULT_ORDER:
            zone.add(addresses["no pointer"], Case(True, (OTHER, PEER)))
            assert admits(WILDCARD, addresses["no pointer"]), "a record that appears later is not used"
    return found


def results(system: str, order: str, directory: Path, **variables: str) -> dict[str, bool]:
    if subprocess.run([*UNSHARE, "ip", "link"], capture_output=True, check=False).returncode:
        pytest.skip("namespaces cannot be created, or iproute2 is missing")
    done = subprocess.run(
        [*UNSHARE, sys.executable, "-m", "tests.native.origins", system, order, directory],
        env=environment(**variables),
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        check=True,
        timeout=HANG_SECONDS,
    )
    return dict(json.loads(done.stdout))


if __name__ == "__main__":
    os.chdir(sys.argv[3])
    print(json.dumps(run_cases(sys.argv[1], sys.argv[2])))
