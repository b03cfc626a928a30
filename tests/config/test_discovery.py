"""--discovery-srv, with a DNS server in a thread."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.rcode
import dns.resolver
import dns.rrset
import pytest

from cluster.config.discovery import find_members
from cluster.config.node import resolve
from cluster.config.settings import ConfigError
from cluster.datadir import places
from cluster.datadir.data_dir import DataDir
from cluster.startup import configuration

RECORDS = {
    "_etcd-server._tcp.example.com.": ["0 0 2380 infra0.example.com.", "0 0 2380 localhost."],
    "_etcd-server-x._tcp.example.com.": ["0 0 2380 infra0.example.com."],
    "_etcd-server-ssl._tcp.secure.example.": ["0 0 2380 infra0.example.com.", "0 0 2380 localhost."],
}


@pytest.fixture(autouse=True)
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Answers with RECORDS."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", 0))

        def serve() -> None:
            while True:
                data, client = listener.recvfrom(4096)
                if not data:
                    return
                query = dns.message.from_wire(data)
                name = query.question[0].name.to_text()
                answer = dns.message.make_response(query)
                if name in RECORDS:
                    answer.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *RECORDS[name]))
                else:
                    answer.set_rcode(dns.rcode.NXDOMAIN)
                listener.sendto(answer.to_wire(), client)

        thread = threading.Thread(target=serve)
        thread.start()
        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], listener.getsockname()[1]
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)
        yield
        listener.sendto(b"", listener.getsockname())
        thread.join()


def settings(tmp_path: Path, **more: str) -> dict[str, str]:
    values = {"name": "n2", "data-dir": str(tmp_path / "data"), "discovery-srv": "example.com"}
    return values | {name.replace("_", "-"): text for name, text in more.items()}


@pytest.mark.parametrize("peer", ["http://localhost:2380", "http://127.0.0.1:2380"])
def test_the_members_of_a_new_cluster_stand_in_dns(tmp_path: Path, peer: str) -> None:
    """A member finds itself by name or by address. All members compute the same ids, from the names in DNS."""
    config = resolve(find_members(settings(tmp_path, initial_advertise_peer_urls=peer)))
    assert {member.name: member.peer_url for member in config.members} == {
        "infra0.example.com:2380": "http://infra0.example.com:2380",
        "n2": "http://localhost:2380",
    }
    assert config.member_id == next(member.id for member in config.members if member.name == "n2")


def test_members_with_tls_have_records_of_their_own(tmp_path: Path) -> None:
    own = "https://localhost:2380"
    found = find_members(settings(tmp_path, discovery_srv="secure.example", initial_advertise_peer_urls=own))
    assert found["initial-cluster"] == f"infra0.example.com:2380=https://infra0.example.com:2380,n2={own}"
    assert found["initial-advertise-peer-urls"] == own


def test_dns_is_not_asked_once_the_member_has_its_data(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/member.json").touch()
    assert "initial-cluster" not in find_members(settings(tmp_path, discovery_srv="missing.example"))


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        ({"discovery_srv": "missing.example"}, "DNS has no SRV records _etcd-server._tcp.missing.example or _etcd-"),
        (
            {"discovery_srv_name": "x"},
            "0 of the records .infra0.example.com:2380. are for this member, http://localhost",
        ),
        ({"initial_cluster": "a=http://a:1"}, "both name the members"),
        ({"discovery_srv": "", "discovery_srv_name": "x"}, "needs --discovery-srv"),
    ],
)
def test_what_dns_does_not_tell_is_refused(tmp_path: Path, more: dict[str, str], reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        find_members(settings(tmp_path, **more))


def test_only_a_new_member_needs_the_discovery_service(tmp_path: Path) -> None:
    values = {"data-dir": str(tmp_path), "discovery-endpoints": "http://127.0.0.1:1", "discovery-token": "t"}
    with pytest.raises(ConfigError, match="name the members in --initial-cluster"):
        find_members(values)
    (tmp_path / "member.json").touch()
    assert find_members(values) == values


@pytest.mark.parametrize("source", [{"discovery-srv": "missing.example"}, {"discovery-token": "t"}])
@pytest.mark.parametrize("file", ["member.json", "member/snap/db"])
@pytest.mark.parametrize(
    ("given", "place"),
    [("", "volume/n2.kvorum"), ("", "volume/n2.etcd"), ("", "n2.kvorum"), ("", "n2.etcd"), ("data", "data")],
)
def test_data_in_any_place_makes_discovery_needless(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: dict[str, str], file: str, given: str, place: str
) -> None:
    monkeypatch.setattr(places, "_homes", lambda: (tmp_path / "volume", tmp_path))  # as in the image
    values = {"name": "n2", "data-dir": given, **source}
    with pytest.raises(ConfigError, match="--discovery-"):
        configuration.configuration(values)
    (tmp_path / place / file).parent.mkdir(parents=True)
    if file == "member.json":
        DataDir.open(resolve({"name": "n2", "data-dir": str(tmp_path / place)})).close()
    else:
        (tmp_path / place / file).write_text("etcd's database")
    assert configuration.configuration(values).data_dir == str(tmp_path / place)
