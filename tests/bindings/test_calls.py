"""Scripted programs for each binding: keys, leases, watches, errors, deadlines and cancellation."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import pytest

from kvorum import errors
from tests.bindings.driver import Client, Connect, Failed, Handle, Json
from tests.bindings.routes import Route
from tests.conftest import PortBlock
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import slowness


def pair(key: bytes, value: bytes, create: int, mod: int, version: int, lease: int = 0) -> Json:
    return {"key": key, "value": value, "create": create, "mod": mod, "version": version, "lease": lease}


def assert_refused(failed: Failed, error: type[errors.Refused]) -> None:
    assert (failed.kind, failed.code, failed.text) == ("refused", error.code, error.text)


def test_put_get_and_delete(client: Client, prefix: bytes) -> None:
    key = prefix + b"\0\xff"
    created = client("put", key=key, value=b"", prev_kv=True)
    first = created["revision"]
    assert created["prev"] is None
    changed = client("put", key=key, value=b"\x80", prev_kv=True)
    assert changed["prev"] == pair(key, b"", first, first, 1)
    latest = pair(key, b"\x80", first, changed["revision"], 2)
    assert client("get", key=key)["pairs"] == [latest]
    assert client("get", key=key, revision=first)["pairs"] == [changed["prev"]]
    assert client("stream", key=prefix, prefix=True, revision=first)["pairs"] == [changed["prev"]]
    assert latest in client("get", key=prefix, end=b"\0", limit=1)["pairs"]
    assert client("get", key=b"", prefix=True, count_only=True)["count"] >= 1
    deleted = client("delete", key=prefix, prefix=True, prev_kv=True)
    assert (deleted["deleted"], deleted["prev"]) == (1, [latest])
    assert client("stream", key=prefix, prefix=True)["pairs"] == []


def test_concurrent_calls_get_their_own_results(client: Client, prefix: bytes) -> None:
    keys = [prefix + b"%d" % number for number in range(500)]
    puts = [client.start("put", key=key, value=key) for key in keys]
    refused = client.start("put", key=prefix, value=b"", lease=1)
    revisions = [put.answer()["revision"] for put in puts]
    assert_refused(refused.failure(), errors.LeaseNotFound)
    gets = [client.start("get", key=key) for key in keys]
    for key, revision, get in zip(keys, revisions, gets, strict=True):
        assert get.answer()["pairs"] == [pair(key, key, revision, revision, 1)]


@pytest.mark.soak(except_for=["node", "java"])
def test_large_requests_and_responses(client: Client, prefix: bytes) -> None:
    """Together the puts exceed the limit of a batch."""
    values = {prefix + b"%d" % number: bytes([number]) * 1_000_003 for number in range(9)}
    puts = [client.start("put", key=key, value=value) for key, value in values.items()]
    first = min(put.answer()["revision"] for put in puts)
    watch = client.create("watch", key=prefix, prefix=True, revision=first)
    watched = [event["pair"] for event in watch.events(len(values))]
    watch.end()
    for pairs in watched, *(client(op, key=prefix, prefix=True)["pairs"] for op in ("get", "stream")):
        intact = [values[found["key"]] == found["value"] for found in pairs]
        assert intact == [True] * len(values)
    client("delete", key=prefix, prefix=True)


@pytest.mark.parametrize("size", [2 << 20, pytest.param(9 << 20, marks=pytest.mark.soak)])
def test_a_request_that_is_too_large_is_refused(client: Client, prefix: bytes, size: int) -> None:
    large, small = client.start("put", key=prefix, value=bytes(size)), client.start("put", key=prefix, value=b"v")
    assert_refused(large.failure(), errors.RequestTooLarge)
    revision = small.answer()["revision"]
    assert client("get", key=prefix)["pairs"] == [pair(prefix, b"v", revision, revision, 1)]


def test_refused_requests(client: Client, prefix: bytes) -> None:
    put = {"op": "put", "key": prefix, "value": b""}
    assert_refused(client.start("put", key=b"", value=b"").failure(), errors.EmptyKey)
    assert_refused(client.start("txn", then=[put, put]).failure(), errors.DuplicateKey)
    assert_refused(client.start("revoke", lease=2**63 - 1).failure(), errors.LeaseNotFound)
    assert_refused(client.start("grant", ttl=9_000_000_001).failure(), errors.LeaseTTLTooLarge)
    for op in "get", "stream":
        assert_refused(client.start(op, key=prefix, revision=2**62).failure(), errors.FutureRevision)


def test_compaction(client: Client, prefix: bytes) -> None:
    old, _, kept = (client("put", key=prefix, value=b"%d" % number)["revision"] for number in range(3))
    client("compact", revision=kept)
    for op in "get", "stream":
        assert_refused(client.start(op, key=prefix, revision=old).failure(), errors.Compacted)
    assert_refused(client.start("compact", revision=old).failure(), errors.Compacted)

    def watch_fails() -> Json | None:
        """The watch process learns of a compaction a moment after the client."""
        watch = client.create("watch", key=prefix, revision=old)
        return eventually(lambda: watch.notices)[0].get("error")

    error = eventually(watch_fails)
    assert (error["class"], error["compact_revision"]) == ("refused", kept)
    assert client.create("watch", key=prefix, revision=kept).events(1)[0]["pair"]["value"] == b"2"


def test_watches(client: Client, prefix: bytes) -> None:
    a, b = prefix + b"a", prefix + b"b"
    first = client("put", key=a, value=b"1")["revision"]
    from_now = client.create("watch", key=prefix, prefix=True, prev_kv=True)
    history = client.create("watch", key=a, revision=first)
    puts, deletes = (client.create("watch", key=a, end=b, filter=name) for name in ("nodelete", "noput"))
    ended = client.create("watch", key=a, revision=first + 1)
    ended.end()
    both = client("txn", then=[{"op": "put", "key": key, "value": b"2"} for key in (b, a)])["revision"]
    last = client("delete", key=a)["revision"]

    a1, a2, b2 = pair(a, b"1", first, first, 1), pair(a, b"2", first, both, 2), pair(b, b"2", both, both, 1)
    gone = pair(a, b"", 0, last, 0)
    expected: dict[Handle, list[tuple[str, Json, Json | None]]] = {
        from_now: [("put", b2, None), ("put", a2, a1), ("delete", gone, a2)],
        history: [("put", a1, None), ("put", a2, None), ("delete", gone, None)],
        puts: [("put", a2, None)],
        deletes: [("delete", gone, None)],
        ended: [],
    }
    for watch, events in expected.items():
        assert [(event["type"], event["pair"], event["prev"]) for event in watch.events(len(events))] == events


def test_grant_and_revoke(client: Client, prefix: bytes) -> None:
    granted = client("grant", ttl=600)
    lease = granted["lease"]
    client("put", key=prefix, value=b"", lease=lease)
    assert client("get", key=prefix)["pairs"][0]["lease"] == lease
    info = client("time_to_live", lease=lease)
    assert (granted["ttl"], info["granted"], info["keys"]) == (600, 600, [prefix])
    assert 0 < info["ttl"] <= 600
    client("revoke", lease=lease)
    assert client("get", key=prefix)["pairs"] == []
    assert client("time_to_live", lease=lease)["ttl"] == -1


def test_leases_are_kept_alive_until_they_end(route: Route, connect: Connect, cluster: Cluster, prefix: bytes) -> None:
    ttl = round(2 * slowness())
    clients = [connect(language, cluster.endpoints) for language in route.languages]
    kept, revoked = ([client.create("lease", ttl=ttl) for client in clients] for _ in "12")
    for number, lease in enumerate(kept):
        lease.client("put", key=prefix + b"%d" % number, value=b"", lease=lease["lease"])
    for lease in revoked:
        clients[0]("revoke", lease=lease["lease"])
    clients[0]("put", key=prefix + b"unrenewed", value=b"", lease=clients[0]("grant", ttl=ttl + 1)["lease"])
    eventually(lambda: not clients[0]("get", key=prefix + b"unrenewed")["pairs"], what="the expiry")
    assert clients[0]("get", key=prefix, prefix=True)["count"] == len(kept)
    for lease in revoked:
        assert lease.notice("lost")
    for lease in kept:
        lease.end()
        assert lease.notices == []
    assert clients[0]("get", key=prefix, prefix=True)["count"] == 0


def test_calls_without_a_reachable_member_are_unavailable(connect: Connect, language: str, ports: PortBlock) -> None:
    client = connect(language, [f"127.0.0.1:{ports.base}"], timeout_ms=200)
    calls = [client.start("put", key=b"k", value=b""), client.start("get", key=b"k"), client.start("grant", ttl=5)]
    assert [call.failure().kind for call in calls] == ["unavailable"] * 3


def test_a_dead_endpoint_is_skipped(connect: Connect, cluster: Cluster, language: str, ports: PortBlock) -> None:
    client = connect(language, [f"127.0.0.1:{ports.base}", cluster.endpoint(0)])
    assert client("put", key=b"skipped", value=b"")["revision"] > 1


@contextlib.contextmanager
def paused(cluster: Cluster, node: int) -> Iterator[None]:
    cluster.pause(node, "raft")
    try:
        yield
    finally:
        cluster.resume()
    cluster.await_ready()


def test_deadlines_and_cancellation(connect: Connect, cluster: Cluster, language: str, prefix: bytes) -> None:
    follower = (cluster.leader() + 1) % 3
    client = connect(language, [cluster.endpoint(follower)], discover=False)
    client("put", key=prefix, value=b"opens the session")
    with paused(cluster, follower):
        cancelled = client.start("put", key=prefix + b"cancelled", value=b"")
        late = client.start("put", key=prefix + b"late", value=b"", timeout_ms=round(200 * slowness()))
        patient = client.start("put", key=prefix + b"patient", value=b"")
        assert late.failure().kind == "ambiguous"
        client.cancel(cancelled)
        assert cancelled.failure().kind == "cancelled"
        assert not patient.done()
    patient.answer()
    versions = {found["key"]: found["version"] for found in client("get", key=prefix, prefix=True)["pairs"]}
    assert prefix + b"patient" in versions
    assert set(versions.values()) == {1}


def test_closing_ends_the_running_calls(connect: Connect, language: str, ports: PortBlock) -> None:
    client = connect(language, [f"127.0.0.1:{ports.base}"], timeout_ms=3_600_000)
    call = client.start("put", key=b"k", value=b"")
    time.sleep(0.05)
    client.close()
    assert call.failure().kind != "ambiguous", "it was never sent"
