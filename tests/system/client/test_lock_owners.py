"""The ownership of a shared Lock's acquisitions (kvorum/recipes/owners.py), in ordinary programs and at random."""

import asyncio
import contextlib
import contextvars
import inspect
import queue
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import greenlet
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
ANOTHERS = "acquired by another thread or task"
NOT_HELD = "not held by this thread or task"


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


def in_thread(function, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *args).result(HANG_SECONDS)


def refused(cause):
    return pytest.raises(RuntimeError, match=rf"{cause}.*Lock\.take\(\)")


def uses(lock):
    """The calls that need an acquisition."""
    return [lock.release, lock.check, lock.refresh, lambda: lock.held, lambda: lock.token, lambda: lock.key]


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
    assert not lock.wait_lost()
    for use in uses(lock):
        with refused(NOT_HELD):
            use()
    assert other(lock.release)


def test_python_etcd3s_calls_work_in_one_thread(client):
    lock = Lock(client, "lock", TTL)
    for _ in range(2):
        assert not lock.is_acquired()
        assert lock.acquire(0)
        with refused("held already"):
            lock.acquire(0)
        lock.refresh()
        assert lock.is_acquired()
        assert lock.release()
        assert not is_taken(client)


def test_a_worker_thread_cannot_use_its_parents_acquisition(client, other):
    lock = Lock(client, "lock", TTL)
    assert not other(lock.is_acquired)
    with lock:
        for use in (*uses(lock), lock.is_acquired, lambda: lock.wait_lost(0)):
            with refused(ANOTHERS):
                other(use)
            with refused(ANOTHERS):
                other(contextvars.copy_context().run, use)
        lock.check()
    assert not other(lock.is_acquired)


def test_a_child_task_cannot_use_its_parents_acquisition(cluster):
    async def program(client, lock):
        async def child(name):
            use = getattr(lock, name)
            await use()

        async with lock:
            for name in ("token", "key", "held", "is_acquired", "check", "wait_lost", "release"):
                with refused(ANOTHERS):
                    await asyncio.create_task(child(name))
            with refused(ANOTHERS):
                await asyncio.to_thread(lock.is_acquired)
            await lock.check()

    in_loop(cluster, "child", program)


def test_a_task_owns_its_calls_whichever_task_awaits_them(cluster):
    async def program(client, lock):
        assert await asyncio.create_task(lock.acquire())
        losing = asyncio.create_task(lock.wait_lost())
        await asyncio.gather(lock.check(), lock.check())
        await client.delete(lock.key)
        assert await losing
        async with asyncio.timeout(HANG_SECONDS):
            assert await lock.acquire()
        assert await asyncio.shield(lock.release())
        assert not await client.get_prefix("awaited/")

    in_loop(cluster, "awaited", program)


def test_the_acquisition_of_an_ended_thread_stays_held_and_is_not_inherited(client):
    """The system usually gives the next thread the same identifier."""
    lock = Lock(client, "lock", TTL)
    assert in_thread(lock.acquire)
    for use in (lock.release, lock.is_acquired):
        with refused(ANOTHERS):
            in_thread(use)
    assert not in_thread(lock.acquire, 0)
    assert is_taken(client)


def test_jobs_of_to_thread_do_not_share_their_workers_acquisition(client):
    lock = Lock(client, "lock", TTL)

    async def program():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        hold = await asyncio.to_thread(lock.take)
        assert await asyncio.to_thread(hold.release)
        assert await asyncio.to_thread(lock.acquire)
        assert not await asyncio.to_thread(lock.acquire, 0)
        with refused(ANOTHERS):
            await asyncio.to_thread(lock.release)

    asyncio.run(program())


def test_a_thread_keeps_its_acquisition_inside_an_event_loop(client):
    async def token():
        return lock.token

    with Lock(client, "lock", TTL) as lock:
        assert asyncio.run(token()) == lock.token


def test_each_greenlet_is_an_owner(client):
    with Lock(client, "lock", TTL) as lock:
        assert not greenlet.greenlet(lock.acquire).switch(0)
        with refused(ANOTHERS):
            greenlet.greenlet(lock.release).switch()
        lock.check()


def test_a_signal_handler_acts_for_the_main_thread(client, other):
    lock = Lock(client, "lock", TTL)
    before = signal.signal(signal.SIGUSR1, lambda *_: lock.release())
    try:
        with lock:
            signal.raise_signal(signal.SIGUSR1)
            assert other(lock.acquire, 0)
        with refused(NOT_HELD):
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert other(lock.release)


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


def test_frameworks_and_mocks_see_coroutine_functions(cluster):
    async def program(client, lock):
        for name in ("acquire", "release", "check", "wait_lost"):
            assert inspect.iscoroutinefunction(getattr(lock, name))
            await getattr(mock.create_autospec(type(lock), instance=True), name)()
        release = lock.release()
        await lock.acquire()
        assert await release, "as with `async def`, it acts when it is awaited"

    in_loop(cluster, "frameworks", program)


def test_a_refresh_reports_a_loss(client):
    with Lock(client, "lock", TTL) as lock:
        lock.refresh()
        client.delete(lock.key)
        with pytest.raises(kvorum.recipes.LockLost):
            lock.refresh()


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


# ---- on_lost


def test_a_late_on_lost_uses_the_lost_acquisition_and_not_its_owners_next(client):
    may_run = threading.Event()
    seen = queue.Queue()

    def on_lost(lost):
        may_run.wait(HANG_SECONDS)
        seen.put((lost, lost.token, lost.is_acquired(), lost.release()))

    lock = Lock(client, "lock", TTL, on_lost=on_lost)
    with lock:
        first = lock.token
        client.delete(lock.key)
        assert lock.wait_lost(HANG_SECONDS)
    with lock:
        may_run.set()
        assert seen.get(timeout=HANG_SECONDS) == (lock, first, False, False)
        lock.check()


def test_a_holder_whose_on_lost_has_released_does_not_release_the_next_holder(client, other):
    released = threading.Event()
    lock = Lock(client, "lock", TTL, on_lost=lambda lock: (lock.release(), released.set()))
    lock.acquire()
    client.delete(lock.key)
    assert released.wait(HANG_SECONDS)
    assert other(lock.acquire)
    assert not lock.release()
    assert other(lock.release)


def test_an_on_lost_that_keeps_a_new_acquisition_is_reported(client, monkeypatch):
    reports = queue.Queue()
    monkeypatch.setattr(threading, "excepthook", reports.put)
    callbacks = iter([Lock.acquire, Lock.release])  # the second loss comes when the client is closed
    lock = Lock(client, "lock", TTL, on_lost=lambda lock: next(callbacks)(lock))
    with lock:
        client.delete(lock.key)
        with refused("on_lost has acquired"):
            raise reports.get(timeout=HANG_SECONDS).exc_value
        assert not lock.is_acquired()


@pytest.mark.parametrize("is_async", [False, True])
def test_on_lost_in_an_event_loop_uses_the_lost_acquisition(cluster, is_async):
    async def program(client, _):
        def note(lost):
            seen.put_nowait((lost.token, asyncio.create_task(lost.release())))

        async def note_later(lost):
            async with asyncio.timeout(HANG_SECONDS):
                await lost.wait_lost()
            note(lost)

        seen = asyncio.Queue()
        async with aio_recipes.Lock(client, "noted", TTL, on_lost=note_later if is_async else note) as lock:
            token = lock.token
            await client.delete(lock.key)
            noted, releasing = await seen.get()
            assert (noted, await releasing) == (token, False)

    in_loop(cluster, "noted", program)


def test_an_async_on_lost_may_hold_the_lock_but_not_keep_it(cluster):
    async def program(client, _):
        async def on_lost(lost):
            if lost.token == token:  # the second loss comes when the client is closed
                async with lost:
                    await lost.check()
                await lost.acquire()

        reports = asyncio.Queue()
        asyncio.get_running_loop().set_exception_handler(lambda _, report: reports.put_nowait(report))
        async with aio_recipes.Lock(client, "kept", TTL, on_lost=on_lost) as lock:
            token = lock.token
            await client.delete(lock.key)
            with refused("on_lost has acquired"):
                raise (await reports.get())["exception"]

    in_loop(cluster, "kept", program)


def test_an_on_lost_that_close_has_caused_finds_the_client_closed(cluster, client, monkeypatch):
    """Otherwise its release is sent, and can fail with ConnectionLost when close() goes on."""
    outcomes = []
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as closing:
        lock = Lock(closing, client._keeper.prefix + b"lock", TTL, on_lost=lambda lock: outcomes.append(lock.release()))
        assert lock.acquire()
        monkeypatch.setattr(closing._keeper.renewer, "join", lambda: eventually(lambda: outcomes))
    assert outcomes == [False]
    assert is_taken(client), "the release was not sent, so the key stays until its lease expires"


# ---- `with` blocks


def block(lock):
    """A dependency, as in FastAPI. One next() enters the block, and another ends it."""
    with lock:
        yield lock.key
    yield None


def test_blocks_of_requests_begin_and_end_in_any_job_of_a_pool(client):
    lock = Lock(client, "lock", TTL)
    inside = []

    async def request():
        dependency = block(lock)
        inside.append(await asyncio.to_thread(next, dependency))
        assert [found.key for _, found in client.get_prefix("lock/", sort_target="create")][:1] == inside
        inside.pop()
        await asyncio.to_thread(next, dependency)

    async def program():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(5))
        for _ in range(3):
            await asyncio.gather(*(request() for _ in range(4)))

    asyncio.run(program())
    assert not is_taken(client)


def test_an_async_generator_that_another_task_closes_releases_the_lock(cluster):
    async def program(client, lock):
        async def items():
            async with lock:
                yield

        generator = items()
        await anext(generator)
        await asyncio.create_task(generator.aclose())
        assert not lock.is_acquired()
        assert not await client.get_prefix("generator/")

    in_loop(cluster, "generator", program)


@pytest.mark.parametrize("order", [list, reversed])
def test_a_moved_block_that_may_have_lost_the_lock_does_not_release_the_holders(client, order):
    lock = Lock(client, "lock", TTL)
    lost, holding = block(lock), block(lock)
    client.delete(in_thread(next, lost))
    in_thread(next, holding)
    first, last = order([lost, holding])
    with refused("one of several `with` blocks"):
        in_thread(next, first)
    assert is_taken(client)
    in_thread(next, last)
    assert not is_taken(client)


def test_a_former_holder_cannot_end_anothers_block(client, other):
    lock = Lock(client, "lock", TTL)
    with lock:
        pass
    moved = block(lock)
    other(next, moved)
    with refused(ANOTHERS):
        next(moved)
    assert other(lock.release)


def test_a_thread_cannot_open_a_second_block_after_a_loss(client):
    with Lock(client, "lock", TTL) as lock:
        client.delete(lock.key)
        assert lock.wait_lost(HANG_SECONDS)
        with refused("held already"):
            next(block(lock))
        assert lock.acquire(0), "but it may acquire again for the open block"
    assert not is_taken(client)


def test_an_exit_stack_releases_what_was_entered_or_pushed(client, other):
    lock = Lock(client, "lock", TTL)
    with contextlib.ExitStack() as stack:
        stack.enter_context(lock)
        other(stack.pop_all().close)
        assert not is_taken(client)
        assert lock.acquire(0)
        stack.push(lock)
    assert not is_taken(client)
    assert other(lock.acquire, 0)
    stack.push(lock)
    with refused(ANOTHERS):
        in_thread(stack.close)
    assert other(lock.release)


# ---- at random


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", ["threads", "tasks"])
def test_each_owner_sees_and_releases_only_its_own_acquisition(cluster, client, kind, seed):
    """Three owners make random calls, and now and then the key is deleted. The cluster's keys give the true tokens."""
    name = f"random/{kind}/{seed}"
    chance = random.Random(seed)

    async def serve(calls):
        while True:
            function, outcome = await calls.get()
            try:
                result = function()
                outcome.set_result(await result if inspect.isawaitable(result) else result)
            except RuntimeError as error:
                outcome.set_exception(error)

    async def call(owner, function):
        if kind == "threads":
            return await asyncio.wrap_future(owner.submit(function))
        outcome = asyncio.get_running_loop().create_future()
        owner.put_nowait((function, outcome))
        return await outcome

    async def play(root, lock, owners):
        tokens = {}  # of the unreleased acquisitions, by owner
        holder = None
        for owner in owners:
            assert await call(owner, lambda: lock.acquire(0))
            assert await call(owner, lock.release)
        for _ in range(80):
            owner = chance.choice(owners)
            action = chance.choice(["acquire", "acquire", "release", "lose"])
            if action == "acquire" and owner is holder:
                with refused("held already"):
                    await call(owner, lambda: lock.acquire(0))
            elif action == "acquire":
                tokens.pop(owner, None)
                assert await call(owner, lambda: lock.acquire(0)) == (holder is None)
                if holder is None:
                    holder = owner
                    ((_, found),) = await root.get_prefix(f"{name}/")
                    tokens[owner] = found.create_revision
            elif action == "release" and owner in tokens:
                assert await call(owner, lock.release) == (owner is holder)
                del tokens[owner]
                holder = None if owner is holder else holder
            elif action == "release":
                with refused(NOT_HELD):
                    await call(owner, lock.release)
            elif holder is not None:
                await root.delete_prefix(f"{name}/")
                assert await call(holder, lock.wait_lost)
                holder = None
            stored = [found.create_revision for _, found in await root.get_prefix(f"{name}/")]
            assert stored == ([] if holder is None else [tokens[holder]])
            for each in owners:
                assert await call(each, lock.is_acquired) == (each is holder)
                with contextlib.nullcontext() if each in tokens else refused(NOT_HELD):
                    assert await call(each, lambda: lock.token) == tokens[each]

    async def program(root, aio_lock):
        async with contextlib.AsyncExitStack() as stack:
            if kind == "threads":
                threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
                await play(root, Lock(client._root, name, TTL), threads)
            else:
                queues = [asyncio.Queue() for _ in range(3)]
                for calls in queues:
                    stack.callback(asyncio.create_task(serve(calls)).cancel)
                await play(root, aio_lock, queues)

    in_loop(cluster, name, program)
