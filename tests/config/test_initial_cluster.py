"""--initial-cluster, read as etcd reads it."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from cluster.config import initial_cluster
from cluster.config.initial_cluster import PEER_URLS_MAX, InitialCluster, Unresolved, member_id
from cluster.config.settings import ConfigError
from cluster.replica.links.peer_route import PeerRoute

A, A2, B = "tcp://10.0.0.1:2380", "tcp://10.1.0.1:2380", "tcp://10.0.0.2:2380"
HOSTS = {"a.test": "10.0.0.1", "alias.test": "10.0.0.1", "b.test": "10.0.0.2"}


@pytest.fixture(autouse=True)
def hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    real = socket.getaddrinfo

    def lookup(host: str, port: None, type: int) -> object:
        return real(HOSTS.get(host, host), port, type=type, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", lookup)


def resolve(text: str, *advertised: str, data_dir: str = "/nonexistent", **more: str) -> InitialCluster:
    values = {"initial-cluster": text} | {name.replace("_", "-"): value for name, value in more.items()}
    return initial_cluster.resolve("a", advertised or [A], data_dir, values)


@pytest.mark.parametrize("text", [f"a={A},b={B},", f",a={A},,b={B}", f" b={B} , a={A}, "])
def test_empty_parts_are_skipped(text: str) -> None:
    assert resolve(text) == resolve(f"a={A},b={B}")


def test_a_repeated_name_is_one_member_with_etcds_id() -> None:
    cluster = resolve(f"a={A2},b={B},a={A}", A, A2)
    own = next(member for member in cluster.members if member.id == cluster.member_id)
    assert own.peer_urls == ["http://10.0.0.1:2380", "http://10.1.0.1:2380"]
    assert (own.id, len(cluster.members)) == (member_id(own.peer_urls, "etcd-cluster"), 2)
    assert resolve("", A2, A).members == (own,)


def test_etcds_default_list_follows_the_name() -> None:
    assert resolve("default=http://localhost:2380") == resolve(f"a={A}")


def test_the_token_and_another_members_name_may_be_empty() -> None:
    assert resolve(f"a={A},={B}", initial_cluster_token="").member_id == member_id(["http://10.0.0.1:2380"], "")


@pytest.mark.parametrize(
    ("listed", "advertised"),
    [("a.test", "10.0.0.1"), ("10.0.0.1", "a.test"), ("a.test", "alias.test"), ("[::1]", "[0::1]"), ("X.y", "x.Y")],
)
def test_urls_match_after_name_resolution(listed: str, advertised: str) -> None:
    """The id follows from the list, which all members share."""
    cluster = resolve(f"a=http://{listed}:1", f"tcp://{advertised}:1")
    assert cluster.member_id == member_id([f"http://{listed}:1"], "etcd-cluster")


INVALID = [
    (f"b={B}", 'find local name "a"'),
    (",", 'find local name "a"'),
    (A, "expected NAME=URL"),
    (f"a={A},a={A}", f"gives {A} to 'a' and to 'a'"),
    (",".join(f"a=http://h:{port + 1}" for port in range(PEER_URLS_MAX + 1)), "a member has at most"),
]
INCONSISTENT = [f"a={B}", f"a={A},a={A2}", "a=http://b.test:2380", "a=https://a.test:2380", "a=http://a.test:1"]


@pytest.mark.parametrize(("text", "reason"), INVALID + [(text, "--initial-cluster says a=") for text in INCONSISTENT])
def test_an_unfit_list_stops_only_a_first_start(tmp_path: Path, text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        resolve(text, data_dir=str(tmp_path))
    (tmp_path / "member.json").touch()
    assert (reason in resolve(text, data_dir=str(tmp_path)).error) == (text not in INCONSISTENT)


def test_a_name_without_an_address_is_reported_as_such() -> None:
    with pytest.raises(Unresolved, match=r"cannot resolve new\.test"):
        resolve("a=http://new.test:2380")


def test_a_peer_is_tried_at_its_next_url_while_sends_fail() -> None:
    route = PeerRoute("http://10.0.0.1:2380,http://10.1.0.1:2380")
    assert [now for now in range(30) if route.switch(now, sent=False, failed=True)] == [2, 4, 8, 12, 20, 28]
    assert route.switch(36, sent=False, failed=True)
    assert not any(route.switch(now, sent=now == 37, failed=now == 37) for now in range(37, 60))
    assert route.address == A2
    single = PeerRoute("http://10.0.0.1:2380")
    assert not any(single.switch(now, sent=False, failed=True) for now in range(30))
