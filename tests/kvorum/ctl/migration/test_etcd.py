"""etcd as a Store, by gRPC and by JSON. A missing response is never taken for a fact."""

from __future__ import annotations

import json
import re
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import Mock

import pytest

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import Tls
from kvorum.ctl.migration import etcd as module
from kvorum.ctl.migration.etcd import Etcd
from kvorum.ctl.migration.grpc_api import GrpcApi
from kvorum.ctl.migration.json_api import JsonApi
from kvorum.ctl.migration.urls import Url
from kvorum.wire import Method
from tests.kvorum.ctl.migration.proxies import Proxy
from tests.support.etcds import etcd
from tests.system.harness.commands import kvorumctl
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.integration

RENEWALS = [pb.LeaseKeepAliveRequest(ID=id) for id in range(10**18, 10**18 + 40)]
READ = pb.RangeRequest(key=b"k")


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running.endpoints[0]


@pytest.fixture(params=["grpc", "json"])
def proxy(request: pytest.FixtureRequest, address: str) -> Iterator[Proxy]:
    with Proxy(address, passes_grpc=request.param == "grpc") as proxy:
        yield proxy


@pytest.fixture
def store(proxy: Proxy) -> Iterator[Etcd]:
    with closing(Etcd([proxy.address], dial_seconds=HANG_SECONDS)) as store:
        yield store


@contextmanager
def serving(respond: Callable[[bytes], bytes]) -> Iterator[JsonApi]:
    with member(respond) as url, closing(JsonApi(Url(url, Tls()), None, requires_leader=False)) as api:
        yield api


@contextmanager
def member(respond: Callable[[bytes], bytes], status: int = 200) -> Iterator[str]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = self.rfile.read(int(self.headers["Content-Length"]))
            is_probe = request == b"{}" and self.path == "/v3/kv/range"
            body = b'{"code":3,"message":"etcdserver: key is not provided"}' if is_probe else respond(request)
            self.send_response(400 if is_probe else status)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.parametrize("end", [b"", b'{"result":{"hea', b'{"error":{"code":14,"message":"closing"}}\n'])
def test_renewals_without_a_response_are_sent_again(end: bytes) -> None:
    def respond(body: bytes) -> bytes:
        results = [{"result": {"header": {}, "ID": id, "TTL": "9"}} for id in re.findall(r"\d+", body.decode())[:3]]
        return "".join(f"{json.dumps(result)}\n" for result in results).encode() + end

    with serving(respond) as api:
        responses = api.calls(Method.LEASE_KEEP_ALIVE, RENEWALS, HANG_SECONDS)
    assert [(one.ID, one.TTL) for one in responses] == [(one.ID, 9) for one in RENEWALS]


@pytest.mark.parametrize("body", [b"", b"{}", b'{"result":{}}', b"[]", b"<html>"])
def test_an_empty_or_foreign_response_is_an_error(body: bytes) -> None:
    with serving(lambda _: body) as api:
        for method, request in (
            (Method.LEASE_KEEP_ALIVE, RENEWALS[0]),
            (Method.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=1)),
            (Method.LEASE_LEASES, pb.LeaseLeasesRequest()),
            (Method.RANGE, pb.RangeRequest(key=b"k")),
        ):
            with pytest.raises((errors.Unavailable, errors.Ambiguous)):
                api.calls(method, [request], HANG_SECONDS)


def test_a_feed_asks_for_fragments_once_the_gateway_has_refused_a_large_response() -> None:
    def respond(body: bytes) -> bytes:
        if json.loads(body)["create_request"].get("fragment"):
            return b'{"result":{"header":{"revision":"7"},"events":[{"kv":{"key":"aw==","mod_revision":"7"}}]}}'
        return b'{"error":{"grpc_code":8,"message":"grpc: received message larger than max (4778467 vs. 4194304)"}}'

    with serving(respond) as api:
        with closing(api.feed(7, HANG_SECONDS)) as feed, pytest.raises(errors.Unavailable, match="larger than max"):
            feed.get(HANG_SECONDS)
        with closing(api.feed(7, HANG_SECONDS)) as feed:
            response = feed.get(HANG_SECONDS)
    assert response is not None
    assert [event.key for event in response.events] == [b"k"]


def test_users_that_keep_changing_count_as_an_outage(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    url = Url(address, Tls())
    monkeypatch.setattr("kvorum.ctl.migration.grpc_api.call_all", Mock(return_value=[errors.AuthOldRevision()]))
    monkeypatch.setattr(JsonApi, "_exchange", Mock(side_effect=errors.AuthOldRevision))
    for api in (GrpcApi([url], None, HANG_SECONDS), JsonApi(url, None, requires_leader=False)):
        with closing(api), pytest.raises(errors.Unavailable, match=errors.AuthOldRevision.text):
            api.calls(Method.RANGE, [READ], 0.01)


def test_a_real_etcd_responds_to_every_renewal(store: Etcd) -> None:
    ids = range(10**18, 10**18 + 1000)
    store.calls(Method.LEASE_GRANT, [pb.LeaseGrantRequest(ID=id, TTL=600) for id in ids[::10]])
    responses = store.calls(Method.LEASE_KEEP_ALIVE, [pb.LeaseKeepAliveRequest(ID=id) for id in ids])
    assert [(one.ID, one.TTL) for one in responses] == [(id, 0 if id % 10 else 600) for id in ids]


def test_members_that_refuse_hang_or_have_no_leader_are_skipped() -> None:
    with (
        socket.socket() as refusing,
        socket.create_server(("127.0.0.1", 0)) as silent,
        member(lambda _: b'{"code":14,"message":"etcdserver: no leader"}', 503) as leaderless,
        member(lambda _: b'{"header":{"revision":"7"}}') as working,
    ):
        refusing.bind(("127.0.0.1", 0))
        down = [f"127.0.0.1:{one.getsockname()[1]}" for one in (refusing, silent)]
        with closing(Etcd([*down, leaderless, working], dial_seconds=2.0)) as store:
            responses = store.calls(Method.RANGE, [READ] * 4)
    assert [response.header.revision for response in responses] == [7] * 4


def test_requests_leave_stalled_connections(proxy: Proxy, store: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SECONDS", 0.2)
    monkeypatch.setattr(module, "ATTEMPTS_MIN", 10)
    expected = store.calls(Method.RANGE, [READ] * 8)
    proxy.stall()
    assert store.calls(Method.RANGE, [READ] * 8) == expected


def test_a_slow_request_gets_more_time(proxy: Proxy, store: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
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


@pytest.mark.parametrize("proxy", ["json"], indirect=True)
def test_a_feed_reports_progress_within_a_large_response(proxy: Proxy, store: Etcd) -> None:
    value = bytes(100_000)
    revision = store.call(Method.TXN, pb.TxnRequest(success=[txn.put(b"large", value)])).header.revision
    proxy.bytes_per_second = 200_000
    with closing(store.feed(revision)) as feed:
        empty_responses = 0
        while (response := feed.get(0.01)) is None or not response.events:
            if response is not None:
                empty_responses += 1
        assert [event.value for event in response.events] == [value]
        assert empty_responses > 0
        assert feed.get(0.01) is None


@pytest.mark.parametrize("proxy", ["grpc"], indirect=True)
def test_a_url_that_has_served_grpc_never_gets_json(proxy: Proxy, store: Etcd) -> None:
    expected = store.call(Method.RANGE, READ)
    proxy.passes_grpc = False
    store.close()
    with pytest.raises(errors.Unavailable, match="has stopped serving gRPC"):
        store.call(Method.RANGE, READ)
    proxy.passes_grpc = True
    assert store.call(Method.RANGE, READ) == expected
    assert proxy.json_connections == 0


@pytest.mark.parametrize("proxy", ["json"], indirect=True)
def test_json_is_left_after_a_failure_if_grpc_has_appeared(proxy: Proxy, store: Etcd) -> None:
    expected = store.call(Method.RANGE, READ)
    proxy.passes_grpc = True
    proxy.reset()
    json_connections = proxy.json_connections
    assert store.call(Method.RANGE, READ) == expected
    assert proxy.json_connections == json_connections


def test_failover_crosses_protocols(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SECONDS", 0.2)
    monkeypatch.setattr(module, "ATTEMPTS_MIN", 10)
    with (
        Proxy(address, passes_grpc=True) as direct,
        Proxy(address, passes_grpc=False) as only_json,
        closing(Etcd([direct.address, only_json.address], dial_seconds=HANG_SECONDS)) as store,
    ):
        expected = store.call(Method.RANGE, READ)
        for failing in (direct, only_json, direct):
            with failing.outage():
                assert store.call(Method.RANGE, READ) == expected


def test_failover_never_continues_with_another_cluster(address: str) -> None:
    with (
        Proxy(address, passes_grpc=False) as proxy,
        member(lambda _: b'{"header":{"cluster_id":"7"}}') as other,
        closing(Etcd([proxy.address, other], dial_seconds=HANG_SECONDS)) as store,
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
