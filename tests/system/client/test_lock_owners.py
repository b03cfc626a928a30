"""A Lock that several threads or tasks share: handles, and the methods of the Lock itself."""

import asyncio
import contextlib
import inspect
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import kvorum
import kvorum.aio
from kvorum import errors
from kvorum.recipes import Lock, LockLost
from kvorum.recipes import aio as aio_recipes
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

TTL = 600


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("owners"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster, request):
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        yield client.namespace(request.node.name)


@pytest.fixture
def other():
    """Runs a function in a second thread, always the same."""
    with ThreadPoolExecutor(1) as thread:
        yield lambda function, *args: thread.submit(function, *args).result(HANG_SECONDS)


def in_loop(cluster, name, program):
    async def main():
        async with kvorum.aio.client(cluster.endpoints, timeout=HANG_SECONDS) as client, asyncio.timeout(HANG_SECONDS):
            await program(client, aio_recipes.Lock(client, name, TTL))

    asyncio.run(main())


def is_taken(client):
    return bool(client.get_prefix("lock/"))


def test_each_hold_has_its_own_guard_and_release(client, other):
    told = []
    lock = Lock(client, "lock", TTL, on_lost=told.append)
    first = lock.take()
    with pytest.raises(TimeoutError, match="not acquired within"):
        lock.take(0.05)
    client.delete(first.key)
    with other(lock.take) as second:
        assert first.wait_lost(HANG_SECONDS)
        eventually(lambda: told == [first])
        assert [client.transaction([hold.held])[0] for hold in (first, second)] == [False, True]
        assert [first.release(), first.release(), lock.is_acquired()] == [False] * 3
        with pytest.raises(LockLost):
            first.check()
        second.check()
        assert second.token > first.token
    assert not any([second.is_acquired(), second.release(), client.transaction([second.held])[0], is_taken(client)])


@pytest.mark.parametrize("before", ["timed out", "released", "lost"])
def test_a_thread_whose_own_attempt_has_ended_cannot_use_the_next_holders(client, other, before):
    lock = Lock(client, "lock", TTL)
    if before != "timed out":
        with lock:
            if before == "lost":
                client.delete(lock.key)
    assert other(lock.acquire)
    if before == "timed out":
        assert not lock.acquire(0)
    assert not lock.is_acquired()
    for use in (lock.release, lock.check, lambda: lock.held, lambda: lock.token):
        with pytest.raises(RuntimeError, match="not held"):
            use()
    assert other(lock.release)


def in_thread(function, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *args).result(HANG_SECONDS)


def test_anyone_else_uses_the_only_acquisition(client, other):
    lock = Lock(client, "lock", TTL)
    for _ in range(2):
        assert lock.acquire()
        assert other(lock.is_acquired)
        assert not in_thread(lock.acquire, 0)
        assert (lock.is_acquired(), other(lock.is_acquired)) == (True, False), "the failed attempt may be the other's"
        assert other(lambda: client.transaction([lock.held])[0])
        assert other(lock.release)


def test_a_thread_that_never_asked_does_not_see_a_contested_lock_as_acquired(client):
    lock = Lock(client, "lock", TTL)
    with ThreadPoolExecutor(1) as second:
        with lock:
            waiting = second.submit(lock.acquire)
            eventually(lambda: len(client.get_prefix("lock/")) == 2)
            assert (lock.is_acquired(), in_thread(lock.is_acquired)) == (True, False)
        assert waiting.result(HANG_SECONDS)
        assert (second.submit(lock.is_acquired).result(HANG_SECONDS), in_thread(lock.is_acquired)) == (True, False)
        assert second.submit(lock.release).result(HANG_SECONDS)
    with lock:
        assert in_thread(lock.is_acquired), "this acquisition has no rival"
    assert not is_taken(client)


def test_a_task_that_never_asked_does_not_release_a_contested_lock(cluster):
    async def program(client, lock):
        async def handle(amount):
            try:
                int(amount)
                await lock.acquire()
                entered.put_nowait(amount)
                await may_leave.acquire()
            finally:
                if lock.is_acquired():
                    await lock.release()

        entered, may_leave = asyncio.Queue(), asyncio.Semaphore(0)
        handlers = [asyncio.create_task(handle(amount)) for amount in "12"]
        while len(await client.get_prefix("bystander/")) < 2:
            await asyncio.sleep(0.01)
        for queued in (2, 1):
            await entered.get()
            with pytest.raises(ValueError, match="three"):
                await asyncio.create_task(handle("three"))
            assert len(await client.get_prefix("bystander/")) == queued
            may_leave.release()
        await asyncio.gather(*handlers)
        assert not await client.get_prefix("bystander/")

    in_loop(cluster, "bystander", program)


def test_a_lost_acquisition_counts_until_it_is_released(client, other):
    lock = Lock(client, "lock", TTL)
    with lock:
        client.delete(lock.key)
        assert other(lock.acquire)
        with pytest.warns(RuntimeWarning, match="take"):
            assert not in_thread(lock.is_acquired)
        for use in (lock.release, lock.check, lambda: lock.held):
            with pytest.raises(RuntimeError, match="several unreleased"):
                in_thread(use)
    assert in_thread(lock.release)


def test_a_holder_uses_what_its_on_lost_has_acquired_again(client):
    again = threading.Semaphore(0)
    lock = Lock(client, "lock", TTL, on_lost=lambda lock: (lock.release(), lock.acquire(), again.release()))
    lock.acquire()
    for _ in range(3):
        client.delete(lock.key)
        assert again.acquire(timeout=HANG_SECONDS)
        assert lock.is_acquired()
    assert lock.release()


def test_a_holder_whose_on_lost_has_released_cannot_use_the_next_holders(client):
    released = threading.Event()
    lock = Lock(client, "lock", TTL, on_lost=lambda lock: (lock.release(), released.set()))
    lock.acquire()
    client.delete(lock.key)
    assert released.wait(HANG_SECONDS)
    assert in_thread(lock.acquire)
    with pytest.raises(RuntimeError, match="not held"):
        lock.release()


def test_an_on_lost_that_close_has_caused_finds_the_client_closed(cluster, client, monkeypatch):
    """Otherwise its release is sent, and can fail with ConnectionLost when close() goes on."""
    outcomes = []
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as closing:
        lock = Lock(closing, client._keeper.prefix + b"lock", TTL, on_lost=lambda lock: outcomes.append(lock.release()))
        assert lock.acquire()
        monkeypatch.setattr(closing._keeper.renewer, "join", lambda: eventually(lambda: outcomes))
    assert outcomes == [False]
    assert is_taken(client), "the release was not sent, so the key stays until its lease expires"


def test_pool_workers_that_have_once_held_the_lock_can_use_anothers(client):
    lock, both = Lock(client, "lock", TTL), threading.Barrier(2)

    def hold(_):
        both.wait(HANG_SECONDS)
        with lock:
            pass

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(hold, range(2)))
        with lock:
            assert list(pool.map(lambda _: lock.token, range(4))) == [lock.token] * 4


def test_helpers_acquire_for_tasks_that_contend(cluster):
    async def program(client, lock):
        async def enter():
            await lock.acquire()

        async def work():
            for _ in range(2):
                await asyncio.create_task(enter())
                assert await lock.release()

        async with lock:
            pass
        await asyncio.gather(work(), work(), work())

    in_loop(cluster, "helpers", program)


def test_frameworks_and_mocks_see_coroutine_functions(cluster):
    async def program(client, lock):
        for name in ("acquire", "release", "check", "wait_lost"):
            assert inspect.iscoroutinefunction(getattr(lock, name))
            await getattr(mock.create_autospec(type(lock), instance=True), name)()
        release = lock.release()
        await lock.acquire()
        assert await release, "as with `async def`, it acts when it is awaited"

    in_loop(cluster, "frameworks", program)


def test_a_lock_with_one_user_can_move_between_threads(client, other):
    lock = Lock(client, "lock", TTL)
    for _ in range(2):
        assert lock.acquire()
        assert other(lock.release)
        assert other(lock.acquire)
        assert lock.release()

    async def with_a_pool():
        for _ in range(20):
            assert await asyncio.to_thread(lock.acquire)
            assert lock.is_acquired()
            assert await asyncio.to_thread(lock.release)

    asyncio.run(with_a_pool())


def test_a_former_holder_cannot_use_what_an_ended_thread_has_acquired(client):
    lock = Lock(client, "lock", TTL)
    with lock:
        client.delete(lock.key)
        assert lock.wait_lost(HANG_SECONDS)
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()
    assert not lock.is_acquired()
    assert lock.release(), "but it may clean up after that thread"


def test_a_refresh_reports_a_loss(client):
    with Lock(client, "lock", TTL) as lock:
        lock.refresh()
        client.delete(lock.key)
        with pytest.raises(kvorum.recipes.LockLost):
            lock.refresh()


def test_jobs_of_one_pool_pass_a_lock_on_whichever_threads_run_them(client):
    lock, resume = Lock(client, "lock", TTL), threading.Event()

    def former_holder():
        with lock:
            pass
        released.set()
        resume.wait(HANG_SECONDS)
        return lock.is_acquired()

    def holder():
        with lock:
            resume.set()
            return former.result(HANG_SECONDS)

    with ThreadPoolExecutor(2) as pool:
        released = threading.Event()
        former = pool.submit(former_holder)
        released.wait(HANG_SECONDS)
        assert not pool.submit(holder).result(HANG_SECONDS), "the holder's job is still running"
        for calls in range(20):
            for call in (lock.acquire, *[lock.is_acquired] * (calls % 3), lock.release):
                assert pool.submit(call).result(HANG_SECONDS)


def test_on_lost_acts_for_the_holder_of_a_shared_lock(client, other):
    tokens = []
    lock = Lock(client, "lock", TTL, on_lost=lambda lost: tokens.append(lost.token))
    with lock:
        assert not other(lock.acquire, 0)
        client.delete(lock.key)
        eventually(lambda: tokens == [lock.token])


def test_a_task_acts_for_the_holder_that_has_started_it(cluster):
    async def program(client, lock):
        async def write(after=None):
            if after is not None:
                await after.wait()
            return (await client.transaction([lock.held]))[0]

        async def user():
            async with lock:
                late.append(asyncio.create_task(write(taken)))
                return await asyncio.gather(write(), write())

        late, taken = [], asyncio.Event()
        assert await asyncio.gather(user(), user()) == [[True, True]] * 2
        async with lock:
            taken.set()
            assert [type(each) for each in await asyncio.gather(*late, return_exceptions=True)] == [RuntimeError] * 2

    in_loop(cluster, "subtasks", program)


def test_blocks_of_a_shared_lock_that_end_in_another_thread_release_in_order(client, other):
    lock = Lock(client, "lock", TTL)
    lock.__enter__()
    client.delete(lock.key)
    other(lock.__enter__)
    with ThreadPoolExecutor(1) as third:
        third.submit(lock.__exit__).result()
        assert other(lock.is_acquired)
        third.submit(lock.__exit__).result()
    assert not is_taken(client)


def test_a_task_owns_what_it_acquires_through_wait_for(cluster):
    async def program(client, lock):
        async def impatient():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(lock.acquire(), 0.05)
            return lock.is_acquired()

        async def successor():
            await asyncio.wait_for(lock.acquire(), HANG_SECONDS)
            entered.set()
            await done.wait()
            return await asyncio.shield(lock.release())

        entered, done = asyncio.Event(), asyncio.Event()
        await asyncio.wait_for(lock.acquire(), HANG_SECONDS)
        assert not await asyncio.create_task(impatient())
        task = asyncio.create_task(successor())
        await client.delete(lock.key)
        await entered.wait()
        assert not (await client.transaction([lock.held]))[0]
        assert not await lock.release()
        done.set()
        assert await task

    in_loop(cluster, "wait_for", program)


def test_an_asyncio_hold_can_be_passed_to_other_tasks(cluster):
    async def program(client, lock):
        async with await lock.take() as first:
            waiting = asyncio.create_task(lock.take())
            await asyncio.create_task(first.check())
            await client.delete(first.key)
            second = await waiting
            assert await first.wait_lost()
        assert second.is_acquired()
        assert await second.release()

    in_loop(cluster, "passed", program)


class ForeignLease:
    """A lease that another process renews."""

    lost = False

    def __init__(self, granted):
        self.id, self.ttl = granted.ID, granted.TTL


def test_a_join_in_doubt_deletes_neither_its_retry_nor_another_holder_with_its_lease(cluster, client, monkeypatch):
    lease, call = ForeignLease(client.lease_grant(TTL)), client._root.call
    client.put(b"shared/%x" % lease.id, "", lease.id)

    def lose_the_join(request):
        if not request.idempotent:
            raise errors.DeadlineExceeded
        return call(request)

    for name in ("shared", "retried"):
        with monkeypatch.context() as patch:
            patch.setattr(client._root, "call", lose_the_join)
            with pytest.raises(errors.DeadlineExceeded):
                Lock(client, name, lease=lease).take()
    with Lock(client, "retried", lease=lease).take() as hold:
        assert not hold.wait_lost(0.5)
    assert len(client.get_prefix("shared/")) == 1


def test_a_release_that_has_failed_can_be_repeated(cluster):
    with (
        Relay(cluster.endpoint(0)) as relay,
        kvorum.client(relay.address, discover=False, timeout=HANG_SECONDS) as client,
    ):
        lock = client.lock("repeated")
        assert lock.acquire()
        client.timeout = 0.05
        with relay.outage(), pytest.raises(errors.KvorumError):
            lock.release()
        client.timeout = HANG_SECONDS
        lock.release()
        assert not client.get_prefix("repeated/")
