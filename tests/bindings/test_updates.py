"""The atomic update of several keys. test_transfers.py runs it under faults, and test_security.py as a user."""

from __future__ import annotations

import itertools
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import errors
from kvorum.errors import Code
from tests.bindings.driver import Client, Connect, Handle
from tests.bindings.locks import PUT, LosingRelay, await_queue
from tests.bindings.routes import Route
from tests.bindings.updates import Run, Update
from tests.support.relay import Connection, Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS, slowness

OPS_MAX = 128


@pytest.fixture
def client(connect: Connect, cluster: Cluster, language: str, prefix: bytes) -> Client:
    return connect(language, cluster.endpoints, namespace=prefix)


@pytest.fixture
def relay(cluster: Cluster) -> Iterator[LosingRelay]:
    with LosingRelay(cluster.endpoint(0)) as running:
        yield running


def contents(client: Client, prefix: bytes = b"") -> dict[bytes, bytes]:
    return {pair["key"]: pair["value"] for pair in client("get", key=prefix, prefix=True)["pairs"]}


def increment(run: Run, key: bytes = b"count") -> None:
    run("put", key=key, value=b"%d" % (int(run.value(key) or 0) + 1))


def test_the_function_sees_its_own_writes_and_they_are_committed_together(client: Client) -> None:
    client("put", key=b"old", value=b"1")
    lease = client("grant", ttl=600)["lease"]
    update = Update(client)
    run = update.next_run()
    assert [run("get", key=b"old")["pair"]] == client("get", key=b"old")["pairs"]
    assert run.value(b"new") is None
    run("put", key=b"old", value=b"2")
    run("delete", key=b"old")
    run("delete", key=b"new")
    run("put", key=b"new", value=b"", lease=lease)
    run("put", key=b"\xff", value=b"x")
    run("put", key=b"\xfe", value=b"y")
    assert run.value(b"old") is None
    uncommitted = {"key": b"new", "value": b"", "lease": lease, "create": 0, "mod": 0, "version": 0}
    assert run("get", key=b"new")["pair"] == uncommitted
    assert contents(client) == {b"old": b"1"}
    run("return", value=b"result")
    assert update.outcome.answer() == {"value": b"result"}
    pairs = client("get", key=b"", prefix=True)["pairs"]
    assert [(pair["key"], pair["lease"]) for pair in pairs] == [(b"new", lease), (b"\xfe", 0), (b"\xff", 0)]
    assert len({pair["mod"] for pair in pairs}) == 1


def test_the_function_runs_again_if_a_key_that_it_has_read_was_created_changed_or_deleted(client: Client) -> None:
    update = Update(client)
    for op, seen in ("put", None), ("put", b"v"), ("delete", b"v"):
        run = update.next_run()
        assert run.value(b"read") == seen
        run("put", key=b"stale", value=b"")
        client(op, key=b"read", value=b"v")
        run("return", value=b"stale")
    run = update.next_run()
    assert run.value(b"read") is None
    run("put", key=b"written", value=b"by the update")
    # Neither is a conflict: the update takes effect at its commit, when its reads are true again.
    client("put", key=b"written", value=b"by another")
    client("put", key=b"read", value=b"")
    client("delete", key=b"read")
    run("return", value=b"fresh")
    assert update.outcome.answer() == {"value": b"fresh"}
    assert contents(client) == {b"written": b"by the update"}


def put_all(client: Client, keys: list[bytes], value: bytes) -> None:
    client("txn", then=[{"op": "put", "key": key, "value": value} for key in keys])


def test_a_run_reads_at_one_revision_and_needs_no_commit_without_writes(client: Client) -> None:
    put_all(client, [b"a", b"b"], b"1")
    update = Update(client)
    run = update.next_run()
    assert run.value(b"missing") is None
    put_all(client, [b"a", b"b", b"c", b"missing"], b"2")
    assert [run.value(key) for key in (b"a", b"b", b"c", b"missing")] == [b"1", b"1", None, None]
    run("return")
    update.outcome.answer()
    assert update.runs == 1


def test_a_run_after_a_conflict_has_the_keys_of_the_last_run_and_compares_those_that_it_reads(client: Client) -> None:
    """With a round trip for each key, a run with many keys would always lose against a frequent writer."""
    put_all(client, [b"a", b"b"], b"1")
    update = Update(client)
    run = update.next_run()
    assert [run.value(key) for key in (b"a", b"missing", b"b")] == [b"1", None, b"1"]
    run("put", key=b"stale", value=b"")
    put_all(client, [b"a", b"c"], b"2")
    run("return")

    run = update.next_run()
    put_all(client, [b"a"], b"3")
    assert [run.value(key) for key in (b"missing", b"b", b"c", b"a")] == [None, b"1", b"2", b"2"]
    run("put", key=b"stale", value=b"")
    run("return")

    run = update.next_run()
    put_all(client, [b"b", b"d"], b"4")
    assert run.value(b"d") is None
    client("delete", key=b"d")
    assert [run("get", key=b"a")["pair"]] == client("get", key=b"a")["pairs"]
    increment(run, b"a")
    run("return")
    update.outcome.answer()
    assert contents(client) == {b"a": b"4", b"b": b"4", b"c": b"2"}


class Gate(Relay):
    """Holds back the response that has the key `early`, until a request has the key `late`."""

    def __init__(self, target: str) -> None:
        self.holds = threading.Event()
        self._opened = threading.Event()
        super().__init__(target)

    def _passes(self, connection: Connection, direction: str, data: bytes) -> bool:
        if direction == "requests" and b"late" in data:
            self._opened.set()
        if direction == "responses" and b"early" in data:
            self.holds.set()
            self._opened.wait(HANG_SECONDS)
        return True


@pytest.mark.soak
def test_concurrent_first_reads_have_one_revision(
    connect: Connect, cluster: Cluster, client: Client, language: str, prefix: bytes
) -> None:
    put_all(client, [b"early", b"late"], b"1")
    with Gate(cluster.endpoint(0)) as gate:
        run = Update(connect(language, [gate.address], namespace=prefix, discover=False)).next_run()
        early = run.start("get", key=b"early")
        eventually(gate.holds.is_set, what="the first response")
        put_all(client, [b"early", b"late"], b"2")
        assert run.value(b"late") == early.answer()["pair"]["value"]
        run("return")


@pytest.mark.soak
def test_a_compaction_repeats_the_run_whatever_the_function_makes_of_the_error(client: Client) -> None:
    update = Update(client)
    for ending in "raise", "return":
        run = update.next_run()
        run.value(b"a")
        run("put", key=b"stale", value=b"")
        client("compact", revision=client("put", key=b"other", value=b"")["revision"])
        assert run.start("get", key=b"b").failure().text == errors.Compacted.text
        run(ending)
    update.play(increment).answer()
    assert contents(client) == {b"other": b"", b"count": b"1"}


def test_an_exception_writes_nothing_and_ends_the_run(client: Client) -> None:
    update = Update(client)
    run = update.next_run()
    increment(run)
    run("raise")
    assert "the function fails" in update.outcome.failure().text
    for do in "get", "put", "delete":
        assert "has ended" in run.start(do, key=b"count", value=b"").failure().text
    assert (update.runs, contents(client)) == (1, {})


def test_a_failed_read_fails_the_update_even_if_the_function_returns(client: Client) -> None:
    update = Update(client)
    run = update.next_run()
    run("put", key=b"k", value=b"")
    assert run.start("get", key=b"").failure().text == errors.EmptyKey.text
    run("return")
    assert update.outcome.failure().text == errors.EmptyKey.text
    assert contents(client) == {}


@pytest.mark.soak
def test_a_function_that_returns_during_a_read_writes_nothing(
    connect: Connect, client: Client, language: str, relay: LosingRelay, prefix: bytes
) -> None:
    """It has forgotten to wait, and the writes that depend on the read would be missing."""
    update = Update(connect(language, [relay.address], namespace=prefix, discover=False))
    run = update.next_run()
    run("put", key=b"half", value=b"")
    relay.lose("message", re.escape(prefix))
    read = run.start("get", key=b"slow")
    eventually(relay.has_struck.is_set, what="the read")
    run("return")
    assert "without waiting" in update.outcome.failure().text
    relay.reset()
    assert "has ended" in read.failure().text
    assert contents(client) == {}


@pytest.mark.soak
def test_too_many_keys_are_refused_with_their_number(client: Client) -> None:
    def write(run: Run, keys: int) -> None:
        run.value(b"read")
        for put in [run.start("put", key=b"%d" % number, value=b"") for number in range(keys)]:
            put.answer()

    failed = Update(client).play(lambda run: write(run, OPS_MAX + 1)).failure()
    assert (failed.kind, failed.code) == ("refused", Code.INVALID_ARGUMENT)
    assert re.match(f"{errors.TooManyOps.text}: .* reads 1 keys and writes 129, .* max-txn-ops", failed.text)
    assert contents(client) == {}
    Update(client).play(lambda run: write(run, OPS_MAX)).answer()


def read_until_the_deadline(run: Run) -> None:
    for number in itertools.count():
        run.value(b"%d" % number)


@pytest.mark.soak
def test_a_function_that_outlasts_the_deadline_is_not_committed(client: Client) -> None:
    update = Update(client, timeout_ms=int(300 * slowness()))
    run = update.next_run()
    run.start("put", key=b"late", value=b"").exception()  # on a stalled machine, the run may have ended already
    later = Update(client, timeout_ms=int(300 * slowness()))
    assert later.play(read_until_the_deadline).failure().kind == "unavailable"
    run("return")
    failed = update.outcome.failure()
    assert (failed.kind, failed.code) == ("unavailable", Code.DEADLINE_EXCEEDED)
    assert contents(client) == {}


@pytest.mark.soak
def test_endless_conflicts_end_at_the_deadline(client: Client) -> None:
    def conflict(run: Run) -> None:
        increment(run)
        client("put", key=b"count", value=b"0")

    update = Update(client, timeout_ms=int(1000 * slowness()))
    failed = update.play(conflict).failure()
    assert (failed.kind, failed.code) == ("unavailable", Code.DEADLINE_EXCEEDED)
    assert update.runs > 1
    assert contents(client) == {b"count": b"0"}


@pytest.mark.soak
def test_a_read_without_a_response_is_not_ambiguous(
    connect: Connect, language: str, relay: LosingRelay, prefix: bytes
) -> None:
    client = connect(language, [relay.address], namespace=prefix, discover=False)
    client("get", key=b"connected")
    relay.lose("response", re.escape(prefix) + b"count")
    assert Update(client, timeout_ms=300).play(increment).failure().kind == "unavailable"


@pytest.mark.parametrize("commit", ["resent", "once", pytest.param("late", marks=pytest.mark.soak)])
def test_the_function_never_runs_again_after_a_commit_whose_response_is_lost(
    route: Route, connect: Connect, client: Client, language: str, commit: str, relay: LosingRelay, prefix: bytes
) -> None:
    options = {"namespace": prefix, "discover": False, "exactly_once": commit != "once"}
    timeout_ms = int(1300 * slowness()) if commit == "late" else 60_000
    update = Update(connect(language, [relay.address], **options), timeout_ms=timeout_ms)
    run = update.next_run()
    increment(run)
    relay.lose("response", PUT + re.escape(prefix))
    run("return")
    eventually(lambda: contents(client), what="the commit")
    if commit == "late":
        with relay.outage():
            update.outcome.failure()
    relay.reset()
    if commit == "resent" and route.is_native:
        update.outcome.answer()
    else:
        assert update.outcome.failure().kind == "ambiguous"
    assert (update.runs, contents(client)) == (1, {b"count": b"1"})


def test_a_cancelled_function_writes_nothing(client: Client) -> None:
    update = Update(client)
    run = update.next_run()
    increment(run)
    client.cancel(update.outcome)
    assert update.outcome.failure().kind == "cancelled"
    run("return")
    assert (update.runs, contents(client)) == (1, {})


@pytest.mark.soak
@pytest.mark.routes("native")
def test_a_cancellation_does_not_wait_for_the_commit(
    connect: Connect, language: str, relay: LosingRelay, prefix: bytes
) -> None:
    client = connect(language, [relay.address], namespace=prefix, discover=False)
    update = Update(client)
    run = update.next_run()
    increment(run)
    relay.lose("message", PUT + re.escape(prefix))
    run("return")
    eventually(relay.has_struck.is_set, what="the commit")
    with relay.outage():
        client.cancel(update.outcome)
        assert update.outcome.failure().kind == "cancelled"
    assert update.runs == 1


@pytest.mark.soak
def test_reading_the_key_of_a_lock_guards_the_update(client: Client) -> None:
    """On a shared lease the next holder can have the same key, so the function compares the token."""
    fields = {"name": b"lock", "lease_handle": client.create("lease", ttl=600).name}
    lock = client.create("lock", **fields)
    update = Update(client)
    run = update.next_run()
    assert run("get", key=lock["key"])["pair"]["create"] == lock["token"]
    run("put", key=b"job", value=b"claimed")
    lock.end()
    await_queue(client, b"lock", 0)
    Handle(client, "lock", **fields).created.answer()
    run("return")
    run = update.next_run()
    pair = run("get", key=lock["key"])["pair"]
    assert pair is None or pair["create"] != lock["token"]
    run("return")
    update.outcome.answer()
    assert contents(client, b"job") == {}


@pytest.mark.soak
def test_contenders_of_all_languages_finish(route: Route, connect: Connect, cluster: Cluster, prefix: bytes) -> None:
    clients = [connect(language, cluster.endpoints, namespace=prefix) for language in route.languages] * 25
    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(lambda client: Update(client).play(increment).answer(), clients))
    assert contents(clients[0]) == {b"count": b"%d" % len(clients)}
