"""The client libraries with a real cluster whose processes die, stop and restart.

The results of all calls are compared with the contents of the cluster: acknowledged writes are there, refused and
unavailable ones are not, ambiguous ones are there at most once. A watch gets every change once and in order.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Iterator

import pytest

import kvorum
import kvorum.aio
from kvorum import errors
from kvorum.core import api, hello
from kvorum.core.call import Call
from kvorum.recipes import Lock
from kvorum.results import Event, WatchResponse
from kvorum.txn import create, get, prefix_range, put, value
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("client"), nodes=3, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[kvorum.Client]:
    with kvorum.client(cluster.endpoints) as client:
        client.delete_prefix("")
        yield client


def at(cluster: Cluster, node: int, **options: object) -> kvorum.Client:
    """A client that uses only one node."""
    return kvorum.client(cluster.endpoint(node), discover=False, **options)  # type: ignore[arg-type]


class Writer:
    """Puts /w/0, /w/1, ... one after another until it is stopped, and keeps all results."""

    def __init__(self, client: kvorum.Client, prefix: str) -> None:
        self.client, self.prefix = client, prefix
        self.acknowledged: set[int] = set()
        self.refuted: set[int] = set()
        self.ambiguous: set[int] = set()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        number = 0
        while not self._stop.is_set():
            try:
                self.client.put(f"{self.prefix}{number:06}", str(number), timeout=5)
                self.acknowledged.add(number)
            except kvorum.Ambiguous:
                self.ambiguous.add(number)
            except kvorum.Unavailable:
                self.refuted.add(number)
            number += 1

    def __enter__(self) -> Writer:
        self._thread.start()
        self.more()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def more(self, count: int = 20) -> None:
        """Wait until `count` more writes are acknowledged."""
        enough = len(self.acknowledged) + count
        eventually(lambda: len(self.acknowledged) >= enough, timeout=80, what="the next acknowledged put")

    def judge(self, client: kvorum.Client, seen: list[Event]) -> None:
        """Compare the results with the store and with a watch from the beginning."""
        stored = {int(found) for found, _ in client.get_prefix(self.prefix)}
        assert self.acknowledged <= stored
        assert stored.isdisjoint(self.refuted)
        assert stored <= self.acknowledged | self.ambiguous
        eventually(lambda: {int(event.value) for event in seen} >= stored, timeout=40, what="the watch at the head")
        numbers = [int(event.value) for event in seen]
        assert sorted(numbers) == sorted(stored), "an event came twice, or one that never was"
        revisions = [event.mod_revision for event in seen]
        assert revisions == sorted(revisions)


@contextlib.contextmanager
def watched(client: kvorum.Client, prefix: str) -> Iterator[list[Event]]:
    """The events under `prefix`, as they arrive."""
    seen: list[Event] = []

    def take(response: WatchResponse | errors.KvorumError) -> None:
        if isinstance(response, errors.KvorumError):
            raise response
        seen.extend(response.events)

    number = client.add_watch_prefix_callback(prefix, take)
    yield seen
    client.cancel_watch(number)


# ---- a healthy cluster


def test_a_put_on_one_node_is_read_on_every_other(cluster: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(at(cluster, node)) for node in range(3)]
        for round in range(10):
            clients[round % 3].put("k", str(round))
            assert [client.get("k")[0] for client in clients] == [str(round).encode()] * 3


def test_transactions_compare_and_swap(client: kvorum.Client) -> None:
    assert client.put_if_not_exists("seat", "free")
    assert not client.put_if_not_exists("seat", "taken")
    ok, answers = client.txn().if_(value("seat") == "free").then(put("seat", "ada"), get("seat")).commit()
    assert ok
    assert answers[1][0][0] == b"ada"  # type: ignore[index]
    ok, answers = client.txn().if_(create("seat") == 0).then(put("seat", "bob")).else_(get("seat")).commit()
    assert not ok
    assert answers[0][0][0] == b"ada"  # type: ignore[index]
    assert client.replace("seat", "ada", "eve")


@pytest.mark.parametrize(
    ("ask", "error"),
    [
        (lambda c: c.put("", "v"), errors.EmptyKey),
        (lambda c: c.put("k", "v", lease=99), errors.LeaseNotFound),
        (lambda c: c.put("none", "", ignore_value=True), errors.KeyNotFound),
        (lambda c: c.put("k", "v", ignore_value=True), errors.ValueProvided),
        (lambda c: c.put("k", "v", lease=9, ignore_lease=True), errors.LeaseProvided),
        (lambda c: c.put("k", b"x" * (2 << 20)), errors.RequestTooLarge),
        (lambda c: c.get("k", revision=1 << 40), errors.FutureRevision),
        (lambda c: c.compact(1 << 40), errors.FutureRevision),
        (lambda c: c.transaction(success=[put("k", "1"), put("k", "2")]), errors.DuplicateKey),
        (lambda c: c.transaction(success=[put(f"k{i}", "") for i in range(129)]), errors.TooManyOps),
        (lambda c: c.move_leader(12345), (errors.BadLeaderTransferee, errors.NotLeader)),
        (lambda c: c.call(api.Request(99, b"", bytes, True, None)), kvorum.Refused),
        (lambda c: c.call(api.Request(Method.PUT, b"\xff\xff", bytes, False, None)), errors.Malformed),
    ],
)
def test_a_refusal_raises_the_right_exception(
    client: kvorum.Client, ask: Callable[[kvorum.Client], object], error: type[Exception]
) -> None:
    with pytest.raises(error):
        ask(client)
    assert client.get_all() == []


def test_thousands_of_calls_in_flight_are_each_answered(client: kvorum.Client) -> None:
    with client.pipeline() as pipe:
        puts = [pipe.put(f"k{i:05}", str(i)) for i in range(5000)]
        gets = [pipe.get_prefix("k0000", serializable=True) for _ in range(100)]
    revisions = {answer.result().header.revision for answer in puts}
    assert len(revisions) == 5000
    assert all(len(answer.result()) <= 10 for answer in gets)
    assert client.get_prefix_response("k", count_only=True).count == 5000


def test_the_asyncio_client_is_served_alike(cluster: Cluster, client: kvorum.Client) -> None:
    async def main() -> list[bytes]:
        async with kvorum.aio.client(cluster.endpoints) as other, other.watch_prefix("a") as events:
            await asyncio.gather(*(other.put(f"a{i}", str(i)) for i in range(500)))
            return [(await anext(events)).value for _ in range(500)]

    assert sorted(map(int, asyncio.run(main()))) == list(range(500))
    assert client.get_prefix_response("a", count_only=True).count == 500


def test_a_watch_below_the_compaction_ends_with_the_compact_revision(client: kvorum.Client) -> None:
    revisions = [client.put("k", str(i)).header.revision for i in range(5)]
    client.compact(revisions[3], physical=True)
    with pytest.raises(errors.Compacted):
        client.get("k", revision=revisions[1])
    events, _ = client.watch("k", start_revision=revisions[0])
    with pytest.raises(errors.Compacted) as raised:
        next(events)
    assert raised.value.compact_revision == revisions[3]
    events, cancel = client.watch("k", start_revision=revisions[3])
    assert [next(events).mod_revision, next(events).mod_revision] == revisions[3:]
    cancel()


def test_a_client_of_another_version_is_told_so(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """It gets a clear error and not only a closed connection."""
    monkeypatch.setattr(hello, "PROTOCOL", 99)
    with at(cluster, 0) as client, pytest.raises(kvorum.Refused, match="protocol version not supported: 99"):
        client.get("k")


# ---- faults


@pytest.mark.soak
def test_a_client_continues_when_whole_nodes_stop_and_restart(cluster: Cluster, client: kvorum.Client) -> None:
    with watched(client, "n/") as seen:
        with Writer(client, "n/") as writer:
            for node in (cluster.leader(), (cluster.leader() + 1) % 3):
                cluster.kill(node, "supervisor")
                writer.more()
                cluster.start(node)
                writer.more()
        writer.judge(client, seen)


def test_a_client_leaves_a_node_that_stands_still(cluster: Cluster) -> None:
    """SIGSTOP closes no connection. The client notices missing heartbeats and sends a read to another node."""
    first, *others = cluster.endpoints
    with kvorum.client([first, *others], spread=False) as client:
        client.put("k", "v")
        cluster.pause(0, "apply")
        try:
            assert client.get("k", timeout=10)[0] == b"v"
            assert client.hello().name != cluster.places[0].name
        finally:
            cluster.resume()


@pytest.mark.soak
def test_without_a_majority_only_serializable_reads_succeed(cluster: Cluster) -> None:
    leader = cluster.leader()
    others = [node for node in range(3) if node != leader]
    with at(cluster, leader, timeout=2.0) as client:
        client.put("k", "before")
        for node in others:
            cluster.kill(node, "supervisor")
        try:
            with pytest.raises((errors.Ambiguous, errors.Unavailable)):
                client.put("k", "after")
            with pytest.raises((errors.Ambiguous, errors.Unavailable)):
                client.get("k", timeout=0.5)
            assert client.get("k", serializable=True)[0] == b"before"
        finally:
            for node in others:
                cluster.start(node, wait=False)
        cluster.await_ready()
        assert client.get("k", timeout=10)[0] in (b"before", b"after")


def test_a_windowed_benchmark_loses_no_call_over_a_kill(cluster: Cluster, client: kvorum.Client) -> None:
    """submit() and drive(): every put is applied exactly once, also when a process dies."""
    request = api.put("bench", "x" * 256).payload
    counts = {"ok": 0, "submitted": 0}
    stop = time.monotonic() + 1.5

    def done(call: Call) -> None:
        counts["ok"] += call.error is None
        if time.monotonic() < stop:
            submit()

    def submit() -> None:
        counts["submitted"] += 1
        client.submit(Method.PUT, request, done, timeout=60)

    killer = threading.Timer(0.3, cluster.kill, (cluster.leader(), "apply"))
    killer.start()
    for _ in range(64):
        submit()
    while client.inflight:
        client.drive(1.0)
    killer.join()
    assert counts["ok"] == counts["submitted"] == client.get("bench")[1].version  # type: ignore[union-attr]
    assert counts["ok"] > 100
    cluster.await_ready()


# ---- with authentication


@pytest.fixture
def root(cluster: Cluster) -> Iterator[kvorum.Client]:
    """The user root, while authentication is enabled. The user ada may do everything below ada/."""
    with kvorum.client(cluster.endpoints, user="root", password="secret") as root:
        root.add_user("root", "secret")
        root.add_user("ada", "pw")
        for role in ("root", "ada"):
            root.add_role(role)
            root.grant_role(role, role)
        root.grant_permission("ada", "readwrite", *prefix_range("ada/"))
        root.enable_auth()
        try:
            yield root
        finally:
            root.disable_auth()
            for name in ("root", "ada"):
                root.remove_user(name)
                root.remove_role(name)


def test_a_user_goes_on_when_its_tokens_have_ended(cluster: Cluster, root: kvorum.Client) -> None:
    """A change of its password ends the tokens of a user."""
    with kvorum.client(cluster.endpoints, user="ada", password="pw") as ada, ada.lease(9) as lease:
        lock = Lock(ada, "ada/lock", ttl=9)
        assert lock.acquire()
        events, cancel = ada.watch("ada/k")
        ada.put("ada/k", "1", lease=lease)
        root.change_password("ada", "pw")
        renewed = lease.deadline
        eventually(lambda: lease.deadline > renewed, what="the lease renewed")
        ada.put("ada/k", "2", lease=lease)
        assert [next(events).value for _ in range(2)] == [b"1", b"2"]
        cancel()
        lock.check()
        lock.release()
        with pytest.raises(errors.PermissionDenied):
            ada.get("other")
        with pytest.raises(errors.PermissionDenied):
            ada.watch("other")


def test_without_the_password_nothing_is_done(cluster: Cluster, root: kvorum.Client) -> None:
    with at(cluster, 0, user="ada", password="wrong") as ada, pytest.raises(errors.AuthFailed):
        ada.put("ada/k", "1")
    with at(cluster, 1) as nobody, pytest.raises(errors.UserEmpty):
        nobody.put("ada/k", "1")
    assert root.get("ada/k") == (None, None)


def test_an_asyncio_client_logs_in(cluster: Cluster, root: kvorum.Client) -> None:
    async def main() -> None:
        client = kvorum.aio.client(cluster.endpoints, user="ada", password="pw")
        async with client as ada, ada.watch("ada/k") as events:
            root.change_password("ada", "pw")
            await ada.put("ada/k", "1")
            assert (await anext(events)).value == b"1"

    asyncio.run(main())
