"""The client of etcd's JSON API takes no missing response for a fact."""

from __future__ import annotations

import json
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.migration import etcd as module
from kvorum.migration.etcd import Etcd
from kvorum.wire import Method
from tests.support.etcds import etcd
from tests.support.stalling_relay import StallingRelay
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.integration

RENEWALS = [pb.LeaseKeepAliveRequest(ID=id) for id in range(10**18, 10**18 + 40)]


@contextmanager
def serving(respond: Callable[[bytes], bytes]) -> Iterator[Etcd]:
    with member(respond) as url:
        yield Etcd([url])


@contextmanager
def member(respond: Callable[[bytes], bytes], status: int = 200) -> Iterator[str]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = respond(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(status)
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

    with serving(respond) as store:
        responses = store.calls(Method.LEASE_KEEP_ALIVE, RENEWALS)
    assert [(one.ID, one.TTL) for one in responses] == [(one.ID, 9) for one in RENEWALS]


@pytest.mark.parametrize("body", [b"", b"{}", b'{"result":{}}', b"[]", b"<html>"])
def test_an_empty_or_foreign_response_is_an_error(body: bytes) -> None:
    with serving(lambda _: body) as store:
        for method, request in (
            (Method.LEASE_KEEP_ALIVE, RENEWALS[0]),
            (Method.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=1)),
            (Method.LEASE_LEASES, pb.LeaseLeasesRequest()),
            (Method.RANGE, pb.RangeRequest(key=b"k")),
        ):
            with pytest.raises((errors.Unavailable, errors.Ambiguous)):
                store.calls(method, [request])


def test_a_real_etcd_responds_to_every_renewal(tmp_path: Path) -> None:
    ids = range(10**18, 10**18 + 1000)
    with etcd(tmp_path) as running:
        store = Etcd(running.endpoints)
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
        store = Etcd([*down, leaderless, working], dial_seconds=2.0)
        responses = store.calls(Method.RANGE, [pb.RangeRequest(key=b"k")] * 4)
    assert [response.header.revision for response in responses] == [7] * 4


def test_requests_leave_stalled_connections(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SILENCE_SECONDS", 0.2)
    requests = [pb.RangeRequest(key=b"k")] * module.CONNECTIONS
    with etcd(tmp_path) as running, StallingRelay(running.endpoints[0]) as relay:
        store = Etcd([relay.address], dial_seconds=HANG_SECONDS)
        expected = store.calls(Method.RANGE, requests)
        store.call(Method.RANGE, requests[0])
        relay.stall()
        assert store.call(Method.RANGE, requests[0]) == expected[0]
        store._patience[("/v3/kv/range", False)] = 10 * HANG_SECONDS  # the other threads' connections are not tried
        assert store.calls(Method.RANGE, requests) == expected


def test_a_slow_request_gets_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SILENCE_SECONDS", 0.05)

    def respond(_: bytes) -> bytes:
        time.sleep(0.15)
        return b'{"header":{"revision":"7"}}'

    with serving(respond) as store:
        assert store.call(Method.RANGE, pb.RangeRequest(key=b"k")).header.revision == 7


def test_a_feed_reports_progress_within_a_large_response(tmp_path: Path) -> None:
    value = bytes(100_000)
    with etcd(tmp_path) as running, StallingRelay(running.endpoints[0]) as relay:
        store = Etcd([relay.address])
        store.call(Method.TXN, pb.TxnRequest(success=[{"request_put": {"key": b"k", "value": value}}]))
        relay.bytes_per_second = 200_000
        with closing(store.feed(1)) as feed:
            empty_responses = 0
            while (response := feed.get(0.01)) is None or not response.events:
                if response is not None:
                    empty_responses += 1
            assert [event.value for event in response.events] == [value]
            assert empty_responses > 0
            assert feed.get(0.01) is None
