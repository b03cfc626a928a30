"""Locks in programs that are interrupted, and namespaces. tests/bindings/test_contract.py has the faults of links."""

from __future__ import annotations

import asyncio
import itertools
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import kvorum
import kvorum.aio
from kvorum import errors, txn
from kvorum.recipes import DoubleBarrier, Election, Lock, Service, View
from kvorum.recipes import aio as aio_recipes
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

TTL = 600
OWN_FILES = ("/kvorum/recipes/", "/lease.py", "/renewer.py", "/ending.py")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("holders"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[kvorum.Client]:
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        yield client


def at_line(number: int, action: Callable[[], object], work: Callable[[], object]) -> bool:
    """Run `work`, and `action` before that line of the recipes' code, as a signal handler. False if it has fewer."""
    lines = itertools.count()

    def trace(frame: Any, event: str, _: object) -> Any:
        if not any(part in frame.f_code.co_filename for part in OWN_FILES):
            return None
        if event == "line" and next(lines) == number:
            action()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(before)
    return next(lines) > number


def interrupt() -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("step", [19, pytest.param(1, marks=pytest.mark.soak)])
@pytest.mark.parametrize("shares", [False, True])
@pytest.mark.parametrize("recipe", [Lock, Election])
def test_an_interrupt_at_any_line_leaves_a_holder_or_nothing(
    client: kvorum.Client, recipe: Any, shares: bool, step: int
) -> None:
    lease, holders = client.lease(TTL) if shares else None, {}
    for number in itertools.count(0, step):
        name = b"interrupted/%d" % number
        one = recipe(client, name, TTL, lease=lease)

        def work(one: Any = one) -> None:
            one.acquire() if recipe is Lock else one.campaign("v")
            one.release() if recipe is Lock else one.resign()

        if not at_line(number, interrupt, work):
            break
        if one.is_acquired() if recipe is Lock else one.leads:
            holders[(one.held if recipe is Lock else one.mandate).key] = one
    assert number > 100
    assert len(holders) <= 12, "only between the two calls, and before a release has begun"
    eventually(lambda: {meta.key for _, meta in client.get_prefix("interrupted/")} == set(holders))
    client.delete_prefix("interrupted/")


def test_a_signal_handler_can_release_a_lock_during_another_acquisition(client: kvorum.Client) -> None:
    def work() -> None:
        with client.lock("handler/other"):
            pass

    for number in itertools.count(0, 41):
        held = client.lock("handler/held")
        assert held.acquire(0)
        if not at_line(number, held.release, work):
            break
    assert held.release()
    assert not client.get_prefix("handler/")


def test_a_holder_is_told_of_a_deletion_after_a_compaction(client: kvorum.Client) -> None:
    told: list[Lock] = []
    lock = Lock(client, "compacted", TTL, on_lost=told.append)
    assert lock.acquire()
    client.delete(lock.key)
    client.compact([client.put("other", "").header.revision for _ in range(2)][-1])
    assert lock.wait_lost(HANG_SECONDS)
    eventually(lambda: told == [lock])
    assert not lock.release()
    assert lock.acquire(0)
    assert lock.release()
    assert not lock.wait_lost()


def test_a_waiter_wakes_when_its_lease_ends_and_holders_when_the_client_closes(client: kvorum.Client) -> None:
    holder, lease = client.lock("woken", TTL), client.lease(TTL)
    assert holder.acquire()
    threading.Timer(0.05, lease.let_go).start()
    with pytest.raises(kvorum.recipes.LockLost):
        Lock(client, "woken", lease=lease).acquire(HANG_SECONDS)
    client.close()
    assert holder.wait_lost(0)


def test_participants_that_share_a_lease_count_separately(client: kvorum.Client) -> None:
    lease = client.lease(TTL)
    first, second = (DoubleBarrier(client, "double", 2, lease) for _ in range(2))
    thread = threading.Thread(target=first.enter, args=(HANG_SECONDS,))
    thread.start()
    assert second.enter(HANG_SECONDS)
    thread.join()
    assert not first.leave(0)
    assert second.leave(0)


def test_a_registration_that_failed_is_not_repeated(client: kvorum.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[object] = []

    def put(key: bytes, value: bytes, lease: Any) -> None:
        lease.end()
        raise errors.DeadlineExceeded

    monkeypatch.setattr("kvorum.core.api.put", put)
    monkeypatch.setattr("kvorum._client.workers.Workers.submit", lambda _, job: told.append(job))
    with pytest.raises(errors.DeadlineExceeded):
        Service(client, "failed").register("address")
    assert not told, "an instance that nobody can close would be registered"


def test_a_closed_event_loop_ends_the_renewals(cluster: Cluster) -> None:
    async def forget_to_close() -> kvorum.aio.Lease:
        return await kvorum.aio.client(cluster.endpoints).lease(2)

    lease = asyncio.run(forget_to_close())
    eventually(lambda: not lease._keeper.renewer.running and lease._ending.happened)


def test_every_method_of_a_nested_namespace_translates_keys(client: kvorum.Client) -> None:
    client.put("n/b0", "outside")
    with client.namespace("n/").namespace("b/") as view:
        revision = view.put("dir/k", "1").header.revision
        with view.pipeline() as pipe:
            assert pipe.get("dir/k").result()[1].key == b"dir/k"
        assert view.watch_prefix_once("", HANG_SECONDS, start_revision=revision).key == b"dir/k"
        assert list(view.ls()) == [b"dir/"]
        assert [usage.name for usage in view.du().children] == [b"dir/"]
        assert view.history("dir/k").versions[0].value == b"1"
        with View(view, "dir/") as mapping:
            mapping.wait(view.put("dir/k", "2").header.revision, HANG_SECONDS)
            assert dict(mapping) == {b"k": b"2"}
        assert view.undo("", to_revision=revision) == {"update": 1}
        with pytest.raises(errors.EmptyKey):
            view.put("", "")
        lock = Lock(view, "lock", lease=client.lease(TTL))
        assert lock.acquire()
        assert client.delete(b"n/b/" + lock.key)
        assert lock.wait_lost(HANG_SECONDS)
    assert [value for value, _ in client.get_prefix("n/")] == [b"1", b"outside"]


def test_an_asyncio_holder_in_a_namespace_can_await_its_loss(cluster: Cluster) -> None:
    async def main() -> None:
        async with kvorum.aio.client(cluster.endpoints) as client, asyncio.timeout(HANG_SECONDS):
            election = aio_recipes.Election(client.namespace("a/"), "e")
            await election.campaign("ada")
            assert await client.delete(b"a/" + election.mandate.key)
            assert await election.wait_lost()
            assert not election.leads

    asyncio.run(main())


def test_the_responses_of_a_transaction_are_typed(client: kvorum.Client) -> None:
    result = client.transaction([], [txn.put("t", "1"), txn.txn([], [txn.get("t")]), txn.delete("u")])
    responses = result.responses
    assert result == (True, list(responses))
    assert responses.put(0).header.revision == responses.revision
    assert responses.txn(1).responses.get(0)[0][0] == b"1"
    assert responses.delete(2).deleted == 0
    with pytest.raises(TypeError, match="operation 0 is not a get"):
        responses.get(0)


def test_a_thread_that_lost_a_shared_lock_does_not_release_the_next_holder(client: kvorum.Client) -> None:
    lock = Lock(client, "shared", TTL)
    with ThreadPoolExecutor(1) as other:
        with lock:
            waiting = other.submit(lock.acquire)
            client.delete(lock.key)
            assert waiting.result(HANG_SECONDS)
            assert lock.wait_lost(HANG_SECONDS)
            assert not lock.is_acquired()
            assert not client.transaction([lock.held])[0]
        assert not client.lock("shared").acquire(0)
        assert other.submit(lock.is_acquired).result()
        assert other.submit(lock.release).result()


def test_a_failed_repeat_of_a_campaign_keeps_the_leadership(client: kvorum.Client) -> None:
    with Election(client, "repeated", TTL) as election:
        assert election.campaign("v")
        with pytest.raises(errors.KvorumError):
            election.campaign(b"v" * (3 << 20))
        assert election.leads
        assert client.transaction([election.mandate])[0]


def test_a_cancelled_campaign_does_not_end_the_next(cluster: Cluster) -> None:
    async def main() -> None:
        async with kvorum.aio.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
            leader, election = (aio_recipes.Election(client, "again", TTL) for _ in range(2))
            await leader.campaign("leader")
            first = asyncio.create_task(election.campaign("first"))
            while len(await client.get_prefix("again/")) < 2:
                await asyncio.sleep(0.01)
            first.cancel()
            second = asyncio.create_task(election.campaign("second"))
            await asyncio.wait([first])
            await leader.resign()
            assert await second
            assert election.leads

    asyncio.run(main())


def test_async_callbacks_are_awaited(cluster: Cluster) -> None:
    async def main() -> None:
        told: asyncio.Queue[Any] = asyncio.Queue()
        async with kvorum.aio.client(cluster.endpoints, timeout=HANG_SECONDS) as client, asyncio.timeout(HANG_SECONDS):
            async with aio_recipes.Lock(client, "awaited", TTL, on_lost=told.put) as lock:
                await client.delete(lock.key)
                assert await told.get() is lock
            async with aio_recipes.View(client, "awaited/", on_change=told.put) as view:
                assert await view.wait((await client.put("awaited/k", "v")).header.revision)
                assert told.get_nowait() == {b"k": b"v"}

    asyncio.run(main())


def test_a_forked_child_is_told_that_it_holds_nothing(client: kvorum.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    lease = client.lease(TTL)
    with client.lock("forked") as lock, monkeypatch.context() as child:
        child.setattr("kvorum.core.ending.Ending.process", object())
        for ask in (lock.is_acquired, lock.wait_lost, lease.wait_lost):
            with pytest.raises(RuntimeError, match="forked"):
                ask()


def test_closing_the_client_inside_a_block_does_not_replace_the_exception(client: kvorum.Client) -> None:
    def program() -> None:
        with client.lease(TTL), client.lock("closed/lock"), Election(client, "closed/election") as election:
            election.campaign("v")
            with Service(client, "closed").register("here"):
                client.close()
                sys.exit(0)

    with pytest.raises(SystemExit):
        program()


def test_the_renewer_ends_when_idle_and_starts_again(client: kvorum.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum._client.renewer.IDLE_SECONDS", 0.01)
    for _ in range(3):
        with client.lock("idle") as lock:
            client.delete(lock.key)
            assert lock.wait_lost(HANG_SECONDS)
        eventually(lambda: not client._keeper.renewer.running)
