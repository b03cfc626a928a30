"""What the Python clients promise through a client URL, beyond the cases that they share with the other bindings."""

from __future__ import annotations

import asyncio
import re
import time
from concurrent.futures import ThreadPoolExecutor

import bcrypt
import pytest

import kvorum
import kvorum.aio
from kvorum import errors, recipes, txn, undo
from kvorum.recipes import aio as aio_recipes
from tests.bindings.driver import Handle
from tests.bindings.faults import await_other_leader, member
from tests.bindings.locks import DELETE, PUT, LosingRelay, await_queue, is_held
from tests.bindings.python_driver import grpc_only
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS, slowness

pytestmark = pytest.mark.routes("grpc", "etcd")

LONG_TTL = 600


@pytest.fixture
def relay(cluster):
    with LosingRelay(cluster.endpoint(member(cluster, "leader"))) as running:
        yield running


@pytest.fixture
def witness(connect, cluster):
    return connect("python", cluster.endpoints)


def lease_fields(client, shares_lease):
    return {"lease_handle": client.create("lease", ttl=LONG_TTL).name} if shares_lease else {"ttl": LONG_TTL}


def test_a_write_with_a_lost_response_is_ambiguous_and_applied_once(connect, language, relay, witness, prefix):
    client = connect(language, [relay.address])
    relay.lose("response", re.escape(prefix))
    put = client.start("put", key=prefix, value=b"")
    eventually(lambda: witness("get", key=prefix)["count"], what="the put")
    relay.reset()
    assert put.failure().kind == "ambiguous"
    assert client("put", key=prefix, value=b"", prev_kv=True)["prev"]["version"] == 1


@pytest.mark.parametrize("lost", ["message", "response"])
@pytest.mark.parametrize(("op", "shares_lease"), [("lock", False), ("lock", True), ("campaign", True)])
def test_a_lost_join_is_resolved_and_takes_one_place_in_the_queue(
    connect, language, relay, witness, prefix, lost, op, shares_lease
):
    client = connect(language, [relay.address])
    fields = {"name": prefix, "value": b"v", **lease_fields(client, shares_lease)}
    relay.lose(lost, PUT + re.escape(prefix))
    first = Handle(client, op, **fields)
    eventually(relay.has_struck.is_set, what="the join")
    await_queue(witness, prefix, int(lost == "response"))
    rival = Handle(witness, op, name=prefix, value=b"v", ttl=LONG_TTL)
    await_queue(witness, prefix, 1 + (lost == "response"))
    relay.reset()
    holder, waiter = (first, rival) if lost == "response" else (rival, first)
    holder.created.answer()
    await_queue(witness, prefix, 2)
    assert is_held(holder)
    assert not waiter.created.done()
    holder.end()
    assert waiter["token"] > holder["token"]
    assert is_held(waiter)
    await_queue(witness, prefix, 1)


@pytest.mark.parametrize("lost", ["message", "response"])
@pytest.mark.parametrize(("op", "shares_lease"), [("lock", False), ("lock", True), ("campaign", True)])
def test_a_lost_release_is_finished_and_ends_no_later_turn(
    connect, language, relay, witness, prefix, lost, op, shares_lease
):
    """With a shared lease, the later turn has the same key."""
    client = connect(language, [relay.address])
    fields = {"name": prefix, "value": b"v", **lease_fields(client, shares_lease)}
    first = client.create(op, **fields)
    rival = Handle(witness, op, name=prefix, value=b"v", ttl=LONG_TTL)
    await_queue(witness, prefix, 2)
    relay.lose(lost, DELETE + re.escape(prefix))
    release = client.start("end", handle=first.name)
    eventually(relay.has_struck.is_set, what="the release")
    await_queue(witness, prefix, 1 + (lost == "message"))
    relay.reset()
    release.answer()
    second = Handle(client, op, **fields)
    rival.created.answer()
    await_queue(witness, prefix, 2)
    assert is_held(rival)
    assert not second.created.done()
    rival.end()
    assert second["token"] > rival["token"]
    assert is_held(second)


def test_a_watch_resumes_between_the_fragments_of_a_revision(connect, language, cluster, witness, prefix):
    """The deletion with its previous values has 6 MB, and a response at most 2."""
    keys = [prefix + b"%d" % number for number in range(6)]
    for key in keys:
        witness("put", key=key, value=bytes(1_000_000))
    with LosingRelay(cluster.endpoint(0)) as relay:
        watch = connect(language, [relay.address]).create("watch", key=prefix, prefix=True, prev_kv=True)
        relay.lose("message", re.escape(keys[4]) + rb"\x18")  # the fifth event: its key and mod_revision
        witness("delete", key=prefix, prefix=True)
        eventually(relay.has_struck.is_set, what="the fifth event")
        assert watch.events() == []
        relay.reset()
        witness("put", key=prefix, value=b"")
        assert [event["pair"]["key"] for event in watch.events(len(keys) + 1)] == [*keys, prefix]


def test_a_watch_that_resumes_behind_a_compaction_fails(connect, language, cluster, relay, witness, prefix):
    watch = connect(language, [relay.address]).create("watch", key=prefix)
    with relay.outage():
        revisions = [witness("put", key=prefix, value=b"")["revision"] for _ in range(2)]
        witness("compact", revision=revisions[-1])
        direct = connect("python", [relay.target])

        def is_compacted():
            probe = direct.create("watch", key=prefix, revision=revisions[0])
            return "error" in eventually(lambda: probe.notices)[0]

        eventually(is_compacted, what="the compaction at the relay's member")
    assert watch.notice("error")["compact_revision"] == revisions[-1]
    assert len(watch.notices) == 1


def options_at(route, cluster, first):
    endpoints = [grpc_only(endpoint) for endpoint in route.starting_at(cluster, first)]
    return {"endpoints": endpoints, "spread": False, "timeout": HANG_SECONDS}


def test_progress_follows_the_events_before_it(route, cluster, prefix):
    with kvorum.client(**options_at(route, cluster, member(cluster, "leader"))) as client:
        revisions = [client.put(prefix, "").header.revision for _ in range(5)]
        newest = client.put(prefix + b"other", "").header.revision
        responses = []
        client.add_watch_callback(prefix, responses.append, start_revision=revisions[0])

        def has_progress():
            client.request_progress()
            return any(not response.events for response in responses.copy())

        eventually(has_progress, what="a progress notification")
    position = next(number for number, response in enumerate(responses) if not response.events)
    assert [event.mod_revision for response in responses[:position] for event in response.events] == revisions
    assert responses[position].revision >= newest


def test_each_recipe_outlasts_the_leader_that_its_client_uses(route, cluster, prefix):
    """Both clients wait in each recipe while the leader is killed, and until only renewals can have kept the leases."""
    ttl = round(6 * slowness())
    victim = member(cluster, "leader")
    options = options_at(route, cluster, victim)

    async def wait_with_asyncio():
        async with kvorum.aio.client(**options) as whole:
            client = whole.namespace(prefix)
            service = aio_recipes.Service(client, "service")
            lease = await client.lease(ttl)
            async with await service.register("aio", ttl=ttl), aio_recipes.View(client, "view/") as view:
                entered, opened, hold = await asyncio.gather(
                    aio_recipes.DoubleBarrier(client, "double", 3, lease).enter(),
                    aio_recipes.Barrier(client, "barrier").wait(),
                    aio_recipes.Lock(client, "aio-lock", ttl).take(),
                )
                await view.wait_for(lambda now: len(now) == 2)
                await aio_recipes.Counter(client, "counter").add()
                return entered and opened and hold.is_acquired() and not lease.lost

    with ThreadPoolExecutor(5) as threads, kvorum.client(**options) as whole:
        client = whole.namespace(prefix)
        barrier = recipes.Barrier(client, "barrier")
        barrier.hold()
        holds = [recipes.Lock(client, name, ttl).take() for name in ("lock", "aio-lock")]
        leader, successor = (recipes.Election(client, "election", ttl) for _ in range(2))
        leader.campaign("first")
        service = recipes.Service(client, "service")
        service.register("sync", ttl=ttl)
        client.put("view/before", "")
        view = recipes.View(client, "view/")
        waits = [
            threads.submit(asyncio.run, asyncio.wait_for(wait_with_asyncio(), HANG_SECONDS + ttl)),
            threads.submit(recipes.DoubleBarrier(client, "double", 3, client.lease(ttl)).enter),
            threads.submit(barrier.wait),
            threads.submit(recipes.Lock(client, "lock", ttl).take),
            threads.submit(successor.campaign, "second"),
        ]

        def leased_keys():
            return {meta.key: meta.create_revision for _, meta in client.get_all() if meta.lease_id}

        eventually(lambda: len(leased_keys()) == 10, what="two keys in each queue, and two instances")
        before = leased_keys()
        time.sleep(1)  # for the responses to the last joins
        cluster.destroy(victim)
        try:
            await_other_leader(cluster, victim)
            time.sleep(ttl + 2)
            assert leased_keys() == before
            assert not any(wait.done() for wait in waits)
            assert leader.leads
            client.put("view/after", "")
            barrier.release()
            assert [hold.release() for hold in holds] == [True, True]
            leader.resign()
            assert recipes.DoubleBarrier(client, "double", 3, client.lease(ttl)).enter()
            assert all(wait.result(HANG_SECONDS) for wait in waits)
            assert view.wait_for(lambda now: len(now) == 2, timeout=HANG_SECONDS)
            assert successor.leader().value == b"second"
            assert recipes.Counter(client, "counter").add() == 2
            assert list(service.instances()) == [b"sync"]
        finally:
            cluster.start(victim)


OWN_CALLS = {
    "history": lambda client, name: client.history(name),
    "ls": lambda client, name: list(client.ls(name)),
    "du": lambda client, name: client.du(name),
    "changes": lambda client, _: client.changes(),
    "revision_at": lambda client, _: client.revision_at(time.time()),
    "revision_times": lambda client, _: client.revision_times([1]),
    "busiest_callers": lambda client, _: client.busiest_callers(),
    "hash": lambda client, name: client.add_user(name, hash=bcrypt.hashpw(b"secret", bcrypt.gensalt(4))),
    "to_time": lambda client, name: client.undo(name, to_time=time.time()),
}


@pytest.mark.parametrize("call", OWN_CALLS)
def test_kvorums_own_calls_and_options_need_kvorum(route, cluster, prefix, call):
    name = prefix.decode()
    with kvorum.client(**options_at(route, cluster, 0)) as client:
        client.transaction([], [txn.put(name, "v")])
        if route.is_etcd:
            with pytest.raises(undo.UndoError if call == "to_time" else errors.Refused, match="needs kvorum"):
                OWN_CALLS[call](client, name)
            assert name not in client.list_users()
        else:
            OWN_CALLS[call](client, name)
        assert client.get(name)[0] == b"v"
