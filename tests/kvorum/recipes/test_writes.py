"""The recipes of both clients on a real keyspace, behind a network that loses and delays writes and their responses."""

import asyncio
import contextlib
import inspect
import itertools
import math
import time
from types import SimpleNamespace

import pytest

from kvorum import errors, recipes, results
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.core.lease import HeldLease, LeaseHandle
from kvorum.recipes import aio
from kvorum.wire import METHODS
from tests.support.stores import Store
from tests.timing import HANG_SECONDS

OK = "answered"
UNANSWERED = "applied, but the response is lost"
LATE = "lost, or applied by deliver()"
SCHEDULES = list(itertools.product([OK, UNANSWERED, LATE], repeat=4))


class Network:
    """A blocking client and its keeper. `fates` has the fate or the error of each of the next writes, and `meanwhile`
    runs after the first loss."""

    prefix = b""
    timeout = HANG_SECONDS

    def __init__(self):
        self._keeper = self
        self.store = Store()
        self.fates = []
        self.meanwhile = None
        self.delayed = []
        self.cleanups = []
        self._lease_ids = itertools.count(1)

    def apply(self, request):
        message = METHODS[request.method].request.FromString(request.payload)
        response = self.store.read(message) if request.idempotent else self.store.write(message)
        return request.read(response.SerializeToString())

    def call(self, request):
        fate = self.fates.pop(0) if self.fates and not request.idempotent else OK
        if fate == OK:
            return self.apply(request)
        if fate == UNANSWERED:
            with contextlib.suppress(errors.LeaseNotFound):
                self.apply(request)
        elif fate == LATE:
            self.delayed.append(request)
        else:
            raise fate
        if action := self.meanwhile:
            self.meanwhile = None
            action()
        raise errors.ConnectionLost

    def deliver(self):
        """Apply the delayed writes. The renewer has a turn after each."""
        while self.delayed:
            with contextlib.suppress(errors.LeaseNotFound):
                self.apply(self.delayed.pop())
            self.cleanups = [one for one in self.cleanups if not one.done(self.apply(one.request))]

    def values(self):
        return [value for value, _ in self.apply(api.get_all())]

    def lease(self, ttl, timeout=None):
        granted = self.call(api.lease_grant(ttl, next(self._lease_ids)))
        return LeaseHandle(HeldLease(granted.ID, ttl, math.inf), time.monotonic)

    def finish(self, cleanup):
        self.cleanups.append(cleanup)

    def guard(self, *_):
        pass

    on_loss = guard

    def watch_once(self, _, step, deadline):
        """The first put, if there has been one."""
        for revision in range(step.options["start_revision"], self.store.keyspace.revision + 1):
            found = self.apply(api.get_response(step.key, revision=revision, min_mod_revision=revision))
            if found.kvs:
                return results.WatchResponse(found.header, [pb.Event(kv=found.kvs[0])])
        return None


def coroutine(function):
    async def wrapper(*arguments, **options):
        return function(*arguments, **options)

    return wrapper


def done(result):
    return asyncio.run(result) if inspect.iscoroutine(result) else result


@pytest.fixture
def network(monkeypatch):
    network = Network()
    monkeypatch.setattr("kvorum.recipes.writes.PAUSE_SECONDS", 0)
    monkeypatch.setattr("kvorum.recipes.queue._claims", {})  # each network begins with the same lease IDs
    monkeypatch.setattr("kvorum._client.steps._watch_once", network.watch_once)
    monkeypatch.setattr("kvorum._client.aio_steps._watch_once", coroutine(network.watch_once))
    return network


@pytest.fixture(params=["sync", "asyncio"])
def make(request, network):
    """Makes a recipe with the name "r"."""

    def make(kind, **options):
        if request.param == "sync":
            return getattr(recipes, kind)(network, "r", **options)
        calls = {"call": coroutine(network.call), "lease": coroutine(network.lease)}
        return getattr(aio, kind)(SimpleNamespace(_keeper=network, timeout=network.timeout, **calls), "r", **options)

    return make


def schedules(network):
    """Yields a new lease for each schedule of faults. In the end, late writes must leave no key."""
    for schedule in SCHEDULES:
        lease = network.lease(60)
        network.fates = list(schedule)
        yield lease
        network.deliver()
        assert network.values() == [], schedule
        network.fates.clear()
        network.cleanups.clear()
        lease.let_go()


@pytest.mark.parametrize("has_lease", [False, True])
def test_a_lock_is_taken_and_released(network, make, has_lease):
    for lease in schedules(network):
        hold = done(make("Lock", lease=lease if has_lease else None).take(0))
        assert [meta.create_revision for _, meta in network.apply(api.get_all())] == [hold.token]
        assert done(hold.release())
        assert network.values() == []


def test_late_writes_and_their_cleanup_spare_the_next_holder_with_the_lease(network, make):
    for lease in schedules(network):
        lock = make("Lock", lease=lease)
        done(done(lock.take(0)).release())
        hold = done(lock.take(0))
        network.deliver()
        done(hold.check())
        assert done(hold.release())


def test_a_join_does_not_adopt_the_key_of_another_process_with_its_lease(network, make):
    lease = SimpleNamespace(id=network.lease(60).id, ttl=60, lost=False)
    network.fates = [LATE]
    network.meanwhile = lambda: network.apply(api.put(b"r/%x" % lease.id, "other", lease))
    assert not done(make("Lock", lease=lease).acquire(0))
    network.deliver()
    assert network.values() == [b"other"]


@pytest.mark.parametrize("fates", [[LATE], [LATE, errors.DeadlineExceeded()]], ids=["repeated", "given up"])
def test_a_join_in_doubt_leaves_the_plain_key_to_another_process_with_its_lease(network, make, fates):
    lease = network.lease(60)
    network.fates = list(fates)
    network.meanwhile = lambda: network.apply(api.put(b"r/%x" % lease.id, "", lease))
    with contextlib.nullcontext() if fates == [LATE] else pytest.raises(errors.ConnectionLost):
        assert not done(make("Lock", lease=lease).acquire(0))
    network.deliver()
    assert network.values() == [b""]


@pytest.mark.parametrize("fate", [OK, UNANSWERED, LATE])
def test_the_key_is_named_after_the_callers_lease(network, make, fate):
    lease = network.lease(60)
    network.fates = [fate]
    assert done(make("Lock", lease=lease).take(0)).key == b"r/%x" % lease.id


def test_a_late_proclamation_does_not_replace_a_newer_one(network, make):
    for lease in schedules(network):
        election = make("Election", lease=lease)
        assert done(election.campaign("a", 0))
        done(election.proclaim("b"))
        done(election.proclaim("c"))
        network.deliver()
        assert [(value, meta.version) for value, meta in network.apply(api.get_all())] == [(b"c", 3)]
        done(election.resign())


def test_an_instance_is_registered_and_removed(network, make):
    for _ in schedules(network):
        instance = done(make("Service").register("address", metadata="m"))
        assert network.values() == [b"m"]
        done(instance.close())
        assert network.values() == []


def test_late_writes_do_not_open_the_next_round_of_a_double_barrier(network, make):
    for lease in schedules(network):
        barrier = make("DoubleBarrier", count=1, lease=lease)
        assert done(barrier.enter(0))
        assert done(barrier.leave(0))


@pytest.mark.parametrize("fates", [[LATE], [OK, LATE]])
def test_a_late_join_does_not_count_as_a_participant(network, make, fates):
    barrier = make("DoubleBarrier", count=2, lease=network.lease(60))
    network.fates = list(fates)
    assert not done(barrier.enter(0))
    network.apply(network.delayed.pop())
    assert not done(barrier.enter(0))
    assert not done(make("DoubleBarrier", count=2, lease=network.lease(60)).enter(0))


def test_a_participant_enters_without_the_permission_for_a_ticket(network, make):
    network.apply(api.put("r/ready", ""))  # of an earlier round
    barrier = make("DoubleBarrier", count=2, lease=network.lease(60))
    network.fates = [errors.PermissionDenied()]
    assert not done(barrier.enter(0))
    network.apply(api.put("r/waiting/other", ""))
    network.fates = [errors.PermissionDenied()]
    assert done(barrier.enter(0))
    network.apply(api.delete("r/waiting/other"))
    assert done(barrier.leave(0))
    assert network.values() == []
    network.fates = [errors.PermissionDenied()] * 2
    with pytest.raises(errors.PermissionDenied):
        done(barrier.enter(0))


def test_a_participant_whose_key_cannot_be_deleted_does_not_count_twice(network, make):
    barrier = make("DoubleBarrier", count=2, lease=network.lease(60))
    network.apply(api.put("r/waiting/other", ""))
    assert done(barrier.enter(0))
    network.apply(api.delete("r/waiting/other"))
    network.fates = [errors.DeadlineExceeded()]
    with pytest.raises(errors.DeadlineExceeded):
        done(barrier.enter(0))
    assert not done(barrier.enter(0))


def test_a_late_opening_does_not_release_a_participant_that_was_not_counted(network, make):
    network.apply(api.put("r/waiting/counted", ""))
    barrier = make("DoubleBarrier", count=2, lease=network.lease(60))
    network.fates = [OK, OK, LATE]
    assert done(barrier.enter(0))
    network.apply(api.delete("r/waiting/counted"))
    entered = network.apply(api.put("r/waiting/next", "")).header.revision
    network.deliver()
    assert network.store.keyspace.revision == entered


def test_a_participant_counts_again_if_another_enters_before_the_opening(network, make):
    barrier = make("DoubleBarrier", count=1, lease=network.lease(60))
    network.fates = [OK, OK, LATE]
    network.meanwhile = lambda: network.apply(api.put("r/waiting/next", ""))
    assert done(barrier.enter(0))


def test_a_repeated_leave_does_not_wait_for_the_next_round(network, make):
    barrier = make("DoubleBarrier", count=1, lease=network.lease(60))
    assert done(barrier.enter(0))
    network.fates = [UNANSWERED]
    network.meanwhile = lambda: network.apply(api.put("r/waiting/next", ""))
    assert done(barrier.leave(0))


@pytest.mark.parametrize("fate", [UNANSWERED, LATE])
def test_the_release_of_a_barrier_spares_the_next_hold(network, make, fate):
    barrier = make("Barrier")
    network.fates = [OK, fate]
    assert done(barrier.hold())
    assert network.values() == [b""]
    done(barrier.release())
    assert done(barrier.hold())
    network.deliver()
    assert not done(barrier.hold())


def test_a_hold_does_not_take_anothers_for_its_own(network, make):
    network.fates = [LATE]
    network.meanwhile = recipes.Barrier(network, "r").hold
    with pytest.raises(errors.ConnectionLost):
        done(make("Barrier").hold())


@pytest.mark.parametrize(
    ("fate", "other", "is_known", "total"),
    [(LATE, None, True, 11), (LATE, 5, True, 16), (LATE, 1, False, 11), (UNANSWERED, 5, False, 16)],
)
def test_an_addition_counts_once_or_is_ambiguous(network, make, fate, other, is_known, total):
    counter = make("Counter")
    done(counter.add(10))
    network.fates = [fate]
    network.meanwhile = lambda: other and recipes.Counter(network, "r").add(other)
    with contextlib.nullcontext() if is_known else pytest.raises(errors.ConnectionLost):
        assert done(counter.add()) == total
    network.deliver()
    assert network.values() == [b"%d" % total]


@pytest.mark.parametrize("error", [errors.NoSpace(), errors.PermissionDenied(), errors.DeadlineExceeded()])
def test_a_write_stays_ambiguous_if_its_retry_fails(network, make, error):
    hold = done(make("Lock").take(0))
    network.fates = [UNANSWERED, errors.NoLeader(), error]
    with pytest.raises(errors.ConnectionLost) as raised:
        done(hold.release())
    assert raised.value.__cause__ is error


def test_the_clients_timeout_ends_the_retries(network, make):
    network.timeout = 0.01
    network.fates = [LATE] * 100_000
    with pytest.raises(errors.ConnectionLost):
        done(make("Lock").take())


def test_a_cancellation_interrupts_the_write_of_a_hold():
    client = SimpleNamespace(timeout=HANG_SECONDS, call=lambda _: asyncio.Event().wait())
    with pytest.raises(TimeoutError):
        done(asyncio.wait_for(aio.Barrier(client, "r").hold(), 0.01))


@pytest.mark.parametrize("share", [0.9, 1.1])
def test_the_timeout_starts_again_unless_it_has_passed(network, make, monkeypatch, share):
    hold = done(make("Lock").take(0))
    network.fates = [LATE, LATE]
    monkeypatch.setattr("kvorum.recipes.writes.monotonic", lambda: len(network.delayed) * share * network.timeout)
    with contextlib.nullcontext() if share < 1 else pytest.raises(errors.ConnectionLost):
        assert done(hold.release())
    assert len(network.delayed) == (2 if share < 1 else 1)


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_join_beyond_etcds_quota_leaves_no_key_and_no_cleanup(network, make, monkeypatch, is_applied):
    def call(request):
        if request.idempotent or not refusals:
            return network.apply(request)
        if is_applied:
            network.apply(request)
        raise refusals.pop()

    lease = network.lease(60)
    refusals = [errors.also_ambiguous(errors.NoSpace, errors.NoSpace.text, errors.NoSpace.code)]
    monkeypatch.setattr(network, "call", call)
    with pytest.raises(errors.NoSpace):
        done(make("Lock", lease=lease).take(0))
    assert network.values() == []
    assert network.cleanups == []


def test_a_cancelled_release_does_not_start_the_timeout_again(network):
    async def release():
        task = asyncio.current_task()
        network.meanwhile = task.cancel
        client = SimpleNamespace(timeout=network.timeout, call=coroutine(network.call))
        await aio.Barrier(client, "r").release()

    assert recipes.Barrier(network, "r").hold()
    network.fates = [LATE, LATE]
    with pytest.raises(asyncio.CancelledError):
        done(release())
    assert len(network.delayed) == 1


async def cancel_at_every_turn(task):
    """Cancel as anyio does, and return the message of the CancelledError that the task ends with."""
    async with asyncio.timeout(HANG_SECONDS / 2):
        while task.cancel("scope"):
            await asyncio.sleep(0)
    with pytest.raises(asyncio.CancelledError) as raised:
        task.result()
    return raised.value.args


@pytest.mark.parametrize("answered", range(4))
@pytest.mark.parametrize("kind", ["lock", "lock on a lease", "election", "double barrier", "service"])
def test_repeated_cancellations_do_not_prolong_a_cleanup_in_an_outage(network, monkeypatch, kind, answered):
    """After `answered` requests, the cluster applies one more, and responds no longer. The renewer removes the key."""
    monkeypatch.setattr("kvorum._client.cancellation.CANCEL_SECONDS", 0.002)
    requests = itertools.count()
    stalled = asyncio.Event()

    async def stall():
        stalled.set()
        await asyncio.Event().wait()

    async def send(function, *arguments):
        number = next(requests)
        response = function(*arguments) if number <= answered else None
        return response if number < answered else await stall()

    async def use():
        client = SimpleNamespace(
            _keeper=network,
            timeout=network.timeout,
            call=lambda request: send(network.call, request),
            lease=lambda ttl, timeout: send(network.lease, ttl),
        )
        if kind == "service":
            context = await aio.Service(client, "r").register("a")
        elif kind == "election":
            context = aio.Election(client, "r")
            await context.campaign("a")
        elif kind == "double barrier":
            await aio.DoubleBarrier(client, "r", 2, network.lease(60)).enter()
        else:
            context = await aio.Lock(client, "r", lease=None if kind == "lock" else network.lease(60)).take()
        async with context:
            await stall()

    async def main():
        task = asyncio.create_task(use())
        await stalled.wait()
        assert await cancel_at_every_turn(task) == ("scope",), "anyio knows its cancellation by the message"

    monkeypatch.setattr("kvorum._client.aio_steps._watch_once", lambda *_: stall())
    done(main())
    for cleanup in network.cleanups:
        with contextlib.suppress(errors.LeaseNotFound):
            network.apply(cleanup.request)
    assert network.values() == []


def test_a_cancelled_release_opens_the_barrier_after_an_outage(network, monkeypatch):
    monkeypatch.setattr("kvorum._client.cancellation.CANCEL_SECONDS", 0)

    async def call(request):
        await asyncio.sleep(0.001)
        return network.call(request)

    async def main():
        task = asyncio.create_task(aio.Barrier(SimpleNamespace(timeout=network.timeout, call=call), "r").release())
        await asyncio.sleep(0)
        await cancel_at_every_turn(task)

    assert recipes.Barrier(network, "r").hold()
    done(main())
    assert network.values() == []


@pytest.mark.parametrize("left", [3, 2 * HANG_SECONDS])
def test_a_waiters_read_does_not_outlast_its_lease(network, make, monkeypatch, left):
    def call(request):
        if not request.idempotent or not network.values():
            return network.apply(request)
        timeouts.append(request.timeout)
        lease.end()
        raise errors.DeadlineExceeded

    timeouts = []
    lease = network.lease(60)
    lease._held.deadline = time.monotonic() + left
    monkeypatch.setattr("kvorum.recipes.queue.PAUSE_SECONDS", 0)
    monkeypatch.setattr(network, "call", call)
    with pytest.raises(recipes.LockLost):
        done(make("Lock", lease=lease).take())
    (timeout,) = timeouts
    assert timeout < min(left, network.timeout) + 0.01
