"""The recipes on a real cluster, with clients at all nodes at once. test_aiorecipes.py has the tests that use
both Python clients."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

import kvorum
from kvorum import errors, txn
from kvorum.recipes import (
    Barrier,
    Counter,
    DoubleBarrier,
    Election,
    Lock,
    LockLost,
    NotLeading,
)
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS


@pytest.fixture(scope="module", params=[1, pytest.param(3, marks=pytest.mark.soak)])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("recipes"), nodes=request.param, shared=True) as cluster:
        yield cluster


@pytest.fixture
def clients(cluster: Cluster) -> Iterator[list[kvorum.Client]]:
    """Three clients, spread over the nodes, as in separate processes."""
    cluster.await_ready()
    made = [kvorum.client(endpoint, discover=False, timeout=30) for endpoint in (cluster.endpoints * 3)[:3]]
    yield made
    for client in made:
        client.close()


def together(*works: object) -> None:
    """Run all functions in threads. Raises their exceptions."""
    wrong: list[BaseException] = []

    def run(work: object) -> None:
        try:
            work()  # type: ignore[operator]
        except BaseException as error:
            wrong.append(error)

    threads = [threading.Thread(target=run, args=(work,)) for work in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(HANG_SECONDS)
        assert not thread.is_alive(), "a thread hangs"
    if wrong:
        raise wrong[0]


# ---- lock


def test_one_holder_at_a_time_and_rising_fencing_tokens(clients: list[kvorum.Client]) -> None:
    inside: list[int] = []
    tokens: list[int] = []

    def work(client: kvorum.Client) -> None:
        for _ in range(4):
            with Lock(client, "locks/one", ttl=10) as lock:
                inside.append(1)
                assert len(inside) == 1
                tokens.append(lock.token)
                time.sleep(0.01)
                inside.pop()

    together(*(lambda client=client: work(client) for client in clients))
    assert len(tokens) == 12
    assert tokens == sorted(set(tokens))
    assert not clients[0].get_prefix("locks/one/")
    assert not clients[0].leases()


def test_the_next_client_gets_the_lock_of_a_dead_one_after_its_ttl(
    clients: list[kvorum.Client], cluster: Cluster
) -> None:
    dying = kvorum.client(cluster.endpoints[0], discover=False, timeout=30)
    assert Lock(dying, "locks/dead", ttl=2).acquire()
    dying.close()
    with Lock(clients[1], "locks/dead", ttl=10) as lock:
        assert lock.is_acquired()


def test_a_holder_whose_lease_ended_is_fenced_off(clients: list[kvorum.Client]) -> None:
    """A lock cannot stop a paused holder. The condition in its write does."""
    first = clients[0].lease(2)
    paused = Lock(clients[0], "locks/fenced", lease=first)
    paused.acquire()
    first.let_go()  # as if the process were paused
    with Lock(clients[1], "locks/fenced", ttl=10) as second:
        assert second.token > paused.token
        wrote, _ = clients[1].transaction([second.held], [txn.put("report", "of the second")])
        assert wrote
        wrote, _ = clients[0].transaction([paused.held], [txn.put("report", "of the first")])
        assert not wrote
        with pytest.raises(LockLost):
            paused.check()
    assert not paused.release()
    assert clients[0].get("report")[0] == b"of the second"


def test_a_waiter_whose_lease_ends_does_not_get_the_lock(clients: list[kvorum.Client]) -> None:
    """Jepsen found that etcd 3.4.3 gave such a client the lock."""
    lease = clients[1].lease(2)
    with Lock(clients[0], "locks/late", ttl=10):
        lease.let_go()
        with pytest.raises(LockLost):
            Lock(clients[1], "locks/late", lease=lease).acquire(timeout=HANG_SECONDS)


# ---- election


def test_there_is_one_leader_at_a_time_and_all_observers_see_it(clients: list[kvorum.Client]) -> None:
    seen: list[bytes] = []
    watched = threading.Event()

    def watch() -> None:
        for leader in Election(clients[2], "elections/one").observe():
            seen.append(leader.value)
            watched.set()
            if leader.value == b"last":
                return

    observer = threading.Thread(target=watch, daemon=True)
    observer.start()
    with (
        Election(clients[0], "elections/one", ttl=10) as first,
        Election(clients[1], "elections/one", ttl=10) as second,
    ):
        assert first.campaign("ada")
        assert watched.wait(HANG_SECONDS)
        assert not second.campaign("bob", timeout=0.3)
        leader = second.leader()
        assert leader is not None
        assert (leader.value, leader.token) == (b"ada", first.token)
        first.proclaim("ada!")
        winner = threading.Thread(target=second.campaign, args=("bob",))
        winner.start()
        first.resign()
        winner.join(HANG_SECONDS)
        assert second.leads
        assert not first.leads
        with pytest.raises(NotLeading):
            first.proclaim("still me")
        done, _ = clients[1].transaction([second.mandate], [txn.put("decree", "by bob")])
        assert done
        eventually(lambda: b"bob" in seen, what="bob was seen to lead")
        second.proclaim("last")
        observer.join(HANG_SECONDS)
    assert seen[0] == b"ada"
    assert seen[-1] == b"last"
    assert Election(clients[0], "elections/one").leader() is None


def test_the_next_candidate_follows_a_dead_leader(clients: list[kvorum.Client], cluster: Cluster) -> None:
    dying = kvorum.client(cluster.endpoints[0], discover=False, timeout=30)
    Election(dying, "elections/dead", ttl=2).campaign("gone")
    dying.close()
    with Election(clients[1], "elections/dead", ttl=10) as election:
        assert election.campaign("next", timeout=HANG_SECONDS)


# ---- the others


def test_a_barrier_lets_all_go_at_once(clients: list[kvorum.Client]) -> None:
    barrier = Barrier(clients[0], "barriers/one")
    assert barrier.wait(timeout=HANG_SECONDS), "the barrier is free"
    assert barrier.hold()
    assert not barrier.hold()
    assert not Barrier(clients[1], "barriers/one").wait(timeout=0.2)
    through: list[bool] = []
    waiters = [
        threading.Thread(
            target=lambda client=client: through.append(Barrier(client, "barriers/one").wait(HANG_SECONDS))
        )
        for client in clients
    ]
    for waiter in waiters:
        waiter.start()
    time.sleep(0.1)
    assert not through
    barrier.release()
    for waiter in waiters:
        waiter.join(HANG_SECONDS)
    assert through == [True] * 3


def test_a_double_barrier_begins_and_ends_together(clients: list[kvorum.Client]) -> None:
    entered: list[int] = []
    left: list[int] = []

    def work(number: int, client: kvorum.Client) -> None:
        with client.lease(10) as lease:
            barrier = DoubleBarrier(client, "barriers/two", 3, lease)
            time.sleep(0.1 * number)
            entered.append(number)
            assert barrier.enter(HANG_SECONDS)
            assert len(entered) == 3
            time.sleep(0.1 * number)
            left.append(number)
            assert barrier.leave(HANG_SECONDS)
            assert len(left) == 3

    together(*(lambda n=n, client=client: work(n, client) for n, client in enumerate(clients)))


def test_too_few_do_not_begin(clients: list[kvorum.Client]) -> None:
    with clients[0].lease(10) as lease:
        assert not DoubleBarrier(clients[0], "barriers/few", 2, lease).enter(timeout=0.3)


def test_what_is_refused_stays_refused(clients: list[kvorum.Client]) -> None:
    lock = Lock(clients[0], "locks/misused")
    for use in (lock.release, lock.check, lambda: lock.token):
        with pytest.raises(RuntimeError):
            use()
    with pytest.raises(NotLeading):
        Election(clients[0], "elections/misused").proclaim("x")
    clients[0].put("text", "abc")
    with pytest.raises(ValueError, match="invalid literal"):
        Counter(clients[0], "text").add()
    assert issubclass(errors.LeaseNotFound, kvorum.Refused)
