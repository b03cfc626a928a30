"""etcd as a Store. A missing response is never taken for a fact."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import Tls
from kvorum.ctl.migration import etcd as module
from kvorum.ctl.migration.etcd import Etcd
from kvorum.ctl.migration.grpc_api import GrpcApi
from kvorum.ctl.migration.urls import Url
from kvorum.wire import Method
from tests.kvorum.client_port import client_port
from tests.support.etcds import etcd
from tests.support.relay import Relay
from tests.system.harness.commands import kvorumctl
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.integration

READ = pb.RangeRequest(key=b"k")


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running.endpoints[0]


@pytest.fixture
def proxy(address: str) -> Iterator[Relay]:
    with Relay(address) as proxy:
        yield proxy


@pytest.fixture
def store(proxy: Relay) -> Iterator[Etcd]:
    with closing(Etcd([proxy.address], dial_seconds=HANG_SECONDS)) as store:
        yield store


def test_users_that_keep_changing_count_as_an_outage(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    url = Url(address, Tls())
    monkeypatch.setattr("kvorum.ctl.migration.grpc_api.call_all", Mock(return_value=[errors.AuthOldRevision()]))
    api = GrpcApi([url], None, HANG_SECONDS)
    with closing(api), pytest.raises(errors.Unavailable, match=errors.AuthOldRevision.text):
        api.calls(Method.RANGE, [READ], 0.01)


def test_a_real_etcd_responds_to_every_renewal(store: Etcd) -> None:
    ids = range(10**18, 10**18 + 1000)
    store.calls(Method.LEASE_GRANT, [pb.LeaseGrantRequest(ID=id, TTL=600) for id in ids[::10]])
    responses = store.calls(Method.LEASE_KEEP_ALIVE, [pb.LeaseKeepAliveRequest(ID=id) for id in ids])
    assert [(one.ID, one.TTL) for one in responses] == [(id, 0 if id % 10 else 600) for id in ids]


def test_members_that_refuse_hang_or_lack_grpc_are_skipped(address: str, store: Etcd) -> None:
    with socket.socket() as refusing, socket.create_server(("127.0.0.1", 0)) as silent, client_port() as only_http:
        refusing.bind(("127.0.0.1", 0))
        down = [f"127.0.0.1:{one.getsockname()[1]}" for one in (refusing, silent)]
        with closing(Etcd([*down, only_http.authority, address], dial_seconds=2.0)) as several:
            assert several.calls(Method.RANGE, [READ] * 4) == store.calls(Method.RANGE, [READ] * 4)


def test_requests_leave_stalled_connections(proxy: Relay, store: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SECONDS", 0.2)
    monkeypatch.setattr(module, "ATTEMPTS_MIN", 10)
    expected = store.calls(Method.RANGE, [READ] * 8)
    proxy.stall()
    assert store.calls(Method.RANGE, [READ] * 8) == expected


def test_a_slow_request_gets_more_time(proxy: Relay, store: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SECONDS", 0.1)
    monkeypatch.setattr(module, "ATTEMPTS_MIN", 10)
    proxy.bytes_per_second = 400_000
    store.call(Method.TXN, pb.TxnRequest(success=[txn.put(b"slow", bytes(100_000))]))
    assert store.call(Method.RANGE, pb.RangeRequest(key=b"slow", limit=1)).kvs[0].value == bytes(100_000)


def test_a_write_beyond_the_limit_of_grpc_is_too_large(store: Etcd) -> None:
    with pytest.raises(errors.RequestTooLarge):
        store.call(Method.TXN, pb.TxnRequest(success=[txn.put(b"huge", bytes(2_200_000))]))


def test_a_feed_reports_a_compaction(store: Etcd, address: str) -> None:
    for _ in range(2):
        revision = store.call(Method.TXN, pb.TxnRequest(success=[txn.put(b"old", b"")])).header.revision
    assert kvorumctl(f"http://{address}", "compaction", str(revision)).code == 0
    with pytest.raises(errors.Compacted), closing(store.feed(revision - 1)) as feed:
        feed.get(HANG_SECONDS)


def test_an_outage_of_a_proxy_is_not_final(proxy: Relay, store: Etcd) -> None:
    expected = store.call(Method.RANGE, READ)
    store.close()
    with proxy.outage(), pytest.raises(errors.Unavailable):
        store.call(Method.RANGE, READ)
    assert store.call(Method.RANGE, READ) == expected


def test_failover_goes_back_and_forth(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SECONDS", 0.2)
    monkeypatch.setattr(module, "ATTEMPTS_MIN", 10)
    with (
        Relay(address) as first,
        Relay(address) as second,
        closing(Etcd([first.address, second.address], dial_seconds=HANG_SECONDS)) as store,
    ):
        expected = store.call(Method.RANGE, READ)
        for failing in (first, second, first):
            with failing.outage():
                assert store.call(Method.RANGE, READ) == expected


def test_failover_never_continues_with_another_cluster(proxy: Relay, tmp_path: Path) -> None:
    with (
        etcd(tmp_path) as other,
        closing(Etcd([proxy.address, *other.endpoints], dial_seconds=HANG_SECONDS)) as store,
    ):
        store.call(Method.RANGE, READ)
        with proxy.outage(), pytest.raises(errors.Refused, match="has led to two clusters"):
            store.call(Method.RANGE, READ)


@pytest.mark.parametrize(
    ("text", "tls", "expected"),
    [
        ("etcd", Tls(), "http://etcd:2379"),
        ("etcd:1", Tls(verify=False), "https://etcd:1"),
        ("http://etcd:1/", Tls(verify=False), "http://etcd:1"),
        ("HTTPS://[::1]", Tls(), "https://[::1]:2379"),
    ],
)
def test_the_defaults_of_a_url(text: str, tls: Tls, expected: str) -> None:
    url = Url(text, tls)
    assert f"{url.scheme}://{url.address}" == expected


def test_an_error_without_a_text_is_named_by_its_class() -> None:
    url = Url("http://127.0.0.1:2379", Tls())
    assert "127.0.0.1:2379: ConnectionResetError" in str(url.failure(ConnectionResetError()))


def test_messages_do_not_show_the_password_of_a_url() -> None:
    assert Etcd(["http://me:secret@10.0.0.1:2379", "10.0.0.2:2379"]).name == "http://10.0.0.1:2379,10.0.0.2:2379"
