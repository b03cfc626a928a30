"""The client contract (docs/internals/protocol.md). Most tests wait for a TTL, so they try all languages at the same
time.

C14 and C17 to C20 depend on the runtime, and are in the tests of each client. test_reconnects.py has C21 and C22,
and test_stalls.py has C23.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import time
from types import SimpleNamespace

import pytest

import kvorum
from kvorum.recipes import Lock
from tests.bindings.driver import Failed, Handle
from tests.bindings.faults import isolated, member
from tests.bindings.locks import PUT, LosingRelay, await_queue, is_held
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.restores import backup_of, restore
from tests.timing import HANG_SECONDS, slowness

TTL, LONG_TTL = 3, 600
OPS = ("lock", "campaign")


def holds(holder):
    return holder.client("held", handle=holder.name)["held"]


def contend(client, op, name, **fields):
    return Handle(client, op, name=name, value=b"v", **fields)


def test_c1_a_lease_that_is_granted_late_is_renewed(route, each_language, ttl):
    def case(client, relay, name, op):
        client("put", key=name, value=b"")
        with relay.outage():
            if not route.is_native:  # a grant on the connection that has just ended would be ambiguous
                client.start("get", key=name, timeout_ms=round(500 * slowness())).failure()
            holder = contend(client, op, name, ttl=ttl)
            time.sleep(ttl + 0.5)
        holder.created.answer()
        time.sleep(ttl + 1)
        assert holds(holder)
        assert is_held(holder)

    each_language(case, variants=[(op,) for op in OPS])


def test_c2_contenders_that_share_a_lease_do_not_both_hold(each_language):
    def case(client, relay, name, op):
        lease = client.create("lease", ttl=LONG_TTL)
        first = client.create(op, name=name, value=b"v", lease_handle=lease.name)
        contend(client, op, name, lease_handle=lease.name, timeout_ms=500).created.failure()
        assert holds(first)
        assert is_held(first), "the second contender has removed the key of the first"
        first.end()
        client.create(op, name=name, value=b"v", lease_handle=lease.name)

    each_language(case, variants=[(op,) for op in OPS])


def test_c2_a_process_that_borrows_a_lease_takes_turns_with_its_owner(each_language, cluster):
    def case(client, relay, name, op):
        lease = client.create("lease", ttl=LONG_TTL)
        borrowed = SimpleNamespace(id=lease["lease"], ttl=LONG_TTL, lost=False)
        lock = Lock(borrower, name, lease=borrowed)
        with lock.take() as hold:
            contend(client, op, name, lease_handle=lease.name, timeout_ms=300).created.failure()
            hold.check()
        owner = client.create(op, name=name, value=b"v", lease_handle=lease.name)
        assert owner["key"] == b"%s/%x" % (name, lease["lease"])
        assert not lock.acquire(0)
        assert is_held(owner)

    with kvorum.client(cluster.endpoint(0), timeout=HANG_SECONDS) as borrower:
        each_language(case, variants=[(op,) for op in OPS])


def test_c2_a_lost_join_neither_adopts_nor_deletes_the_key_of_another_process(each_language, witness):
    def case(client, relay, name, op, is_cancelled):
        lease = client.create("lease", ttl=LONG_TTL)
        key = b"%s/%x" % (name, lease["lease"])
        relay.lose("message", PUT + re.escape(key))
        contender = contend(client, op, name, lease_handle=lease.name, timeout_ms=round(1000 * slowness()))
        eventually(relay.has_struck.is_set, what="the join")
        created = witness("put", key=key, value=b"" if op == "lock" else b"other", lease=lease["lease"])["revision"]
        if is_cancelled:
            client.cancel(contender.created)
        relay.reset()
        contender.created.failure()
        assert client("try_lock", handle=client.driver.new_name(), name=name, lease_handle=lease.name) == {}
        await_queue(witness, name, 1)
        assert [pair["mod"] for pair in witness("get", key=key)["pairs"]] == [created]

    each_language(case, variants=[("lock", False), ("campaign", True)], relay_class=LosingRelay, exactly_once=False)


def test_c2_a_join_whose_response_is_lost_finds_its_own_key(each_language, witness):
    def case(client, relay, name, op, is_cancelled):
        lease = client.create("lease", ttl=LONG_TTL)
        key = b"%s/%x" % (name, lease["lease"])
        relay.lose("response", PUT + re.escape(key))
        contender = contend(client, op, name, lease_handle=lease.name)
        (pair,) = eventually(lambda: witness("get", key=key)["pairs"], what="the join")
        if is_cancelled:
            client.cancel(contender.created)
        relay.reset()
        if is_cancelled:
            contender.created.failure()
        else:
            assert (contender["key"], contender["token"]) == (key, pair["create"])
        await_queue(witness, name, 0 if is_cancelled else 1)

    each_language(case, variants=[("lock", True), ("campaign", False)], relay_class=LosingRelay, exactly_once=False)


def test_c3_a_holder_is_told_when_its_key_is_deleted(each_language, witness):
    def case(client, relay, name, op):
        holder = client.create(op, name=name, value=b"v", ttl=LONG_TTL)
        witness("delete", key=holder["key"])
        assert holder.notice("lost")
        assert not holds(holder)

    each_language(case, variants=[(op,) for op in OPS])


def test_c4_a_holder_knows_of_its_loss_before_another_gets_the_lock(each_language, witness):
    def case(client, relay, name, op, silent):
        holder = client.create(op, name=name, value=b"v", ttl=TTL)
        with relay.outage(silent=silent):
            witness.create(op, name=name, value=b"v", ttl=LONG_TTL)
            assert not holds(holder)
            assert holder.notice("lost")
        assert not holds(holder)

    each_language(case, variants=[("lock", True), ("campaign", False)])


def test_c5_callbacks_that_raise_or_block_stop_no_renewal(each_language, witness, ttl):
    def case(client, relay, name):
        holder = client.create("lock", name=name, ttl=ttl)
        ways = ("raise", "fatal", "block")
        leases = [client.create("lease", ttl=ttl, listener=way) for way in ways]
        watch = client.create("watch", key=name, listener="block")
        for lease in leases:
            witness("revoke", lease=lease["lease"])
        witness("put", key=name, value=b"")
        watch.events(1)
        assert leases[0].notice("lost")
        later = client.create("lock", name=name + b"later", ttl=ttl)
        time.sleep(ttl + 1)
        assert [holds(holder), is_held(holder), holds(later), is_held(later)] == [True] * 4

    each_language(case)


def test_c6_large_messages_on_a_slow_link_stop_no_renewal(each_language, witness, prefix, ttl):
    size = 1 << 20
    witness("put", key=prefix, value=bytes(size))

    def case(client, relay, name, op, fields):
        holder = client.create("lock", name=name, ttl=ttl)
        relay.bytes_per_second = size // (ttl + 2)
        client(op, **dict(fields))
        assert holds(holder)
        assert is_held(holder)

    large = (("key", prefix + b"large"), ("value", bytes(size)))
    each_language(case, variants=[("get", (("key", prefix),)), ("put", large)])


def test_c7_a_failed_release_is_finished(each_language, witness):
    def case(client, relay, name, op, own_lease):
        lease = {"ttl": LONG_TTL} if own_lease else {"lease_handle": client.create("lease", ttl=LONG_TTL).name}
        holder = client.create(op, name=name, value=b"v", **lease)
        with relay.outage(), contextlib.suppress(Failed):
            holder.end()
        await_queue(witness, name, 0)

    each_language(case, variants=[("lock", False), ("campaign", True)], timeout_ms=3000)


def test_c8_a_wait_that_ends_in_an_outage_leaves_the_queue(each_language, witness):
    def case(client, relay, name, op):
        witness.create(op, name=name, value=b"v", ttl=LONG_TTL)
        waiter = contend(client, op, name, lease_handle=client.create("lease", ttl=LONG_TTL).name)
        await_queue(witness, name, 2)
        with relay.outage():
            client.cancel(waiter.created)
            waiter.created.failure()
            time.sleep(3.5)
        await_queue(witness, name, 1)

    each_language(case, variants=[(op,) for op in OPS], timeout_ms=3000)


def test_c8_an_abandoned_wait_does_not_keep_the_lock(each_language, witness):
    def case(client, relay, name):
        holder = witness.create("lock", name=name, ttl=LONG_TTL)
        client("put", key=name, value=b"")
        client.create("abandon", name=name, ttl=TTL, timeout_ms=500)
        holder.end()
        await_queue(witness, name, 0)

    each_language(case)


@pytest.mark.soak(except_for=["the same cluster ID"])
@pytest.mark.parametrize("token", ["the same cluster ID", "another cluster ID"])
def test_c9_a_watch_fails_after_a_restore(route, each_language, tmp_path, token):
    """The new cluster has the same ID or another one, and a lower revision. For etcd, a wipe stands for a restore."""
    with route.cluster(tmp_path, nodes=1) as cluster:
        watches = []
        has_other_id = token.startswith("another")
        backup = None if has_other_id or route.is_etcd else backup_of(cluster)

        def replace():
            if backup:
                restore(cluster, backup)
            else:
                cluster.destroy(0)
                shutil.rmtree(cluster.data_dir(0))
                cluster.start(0, settings={"initial-cluster-token": "new"} if has_other_id else {})

        def case(client, relay, name):
            watch = client.create("watch", key=name)
            for _ in range(5):
                client("put", key=name, value=b"")
            watch.events(5)
            watches.append(watch)
            if watch is watches[0]:
                eventually(lambda: len(watches) == len(route.languages))
                replace()
            assert watch.notice("error")["text"]

        each_language(case, target=cluster.endpoint(0))


def test_c10_a_watch_that_cannot_start_fails(each_language):
    def case(client, relay, name):
        with relay.outage():
            assert Handle(client, "watch", key=name).created.failure().kind == "unavailable"
        empty = Handle(client, "watch", key=b"b", end=b"a")
        eventually(lambda: empty.notices or (empty.created.done() and empty.created.exception()), what="an error")

    each_language(case, timeout_ms=1500)


def test_c11_a_listener_that_raises_does_not_silence_a_watch(each_language):
    def case(client, relay, name):
        *raising, other = (client.create("watch", key=name, **how) for how in LISTENERS)
        for count in (1, 2):
            client("put", key=name, value=b"")
            other.events(count)
        for watch in raising:
            eventually(lambda watch=watch: len(watch.notices) >= 2, what="the second event, or an error")

    each_language(case)


LISTENERS = ({"listener": "raise"}, {"listener": "fatal"}, {})


def test_c12_an_idle_watch_survives_a_compaction(route, each_language, tmp_path):
    with route.cluster(tmp_path, nodes=1) as cluster, kvorum.client(cluster.endpoint(0), timeout=60) as direct:
        ready, compacted = [], []

        def case(client, relay, name):
            watch = client.create("watch", key=name)
            ready.append(watch)
            if watch is ready[0]:
                eventually(lambda: len(ready) == len(route.languages))
                revision = [direct.put("other", "").header.revision for _ in range(3)][-1]
                time.sleep(4)
                compacted.append(direct.compact(revision))
            eventually(lambda: compacted)
            relay.reset()
            if not route.is_native:  # a write on the connection that has just ended would be ambiguous
                client("get", key=name)
            client("put", key=name, value=b"")
            watch.events(1)

        each_language(case, target=cluster.endpoint(0))


def test_c13_one_forwarded_port_is_enough(route, each_language, tmp_path):
    settings = {} if route.is_etcd else {"advertise-watch-url": "tcp://127.0.0.1:1"}
    with route.cluster(tmp_path, nodes=1, settings=settings) as cluster:

        def case(client, relay, name):
            holder, watch = client.create("lock", name=name, ttl=LONG_TTL), client.create("watch", key=name)
            waiter = contend(client, "lock", name, ttl=LONG_TTL)
            await_queue(client, name, 2)
            client("put", key=name, value=b"")
            holder.end()
            assert waiter["token"] > holder["token"]
            watch.events(1)

        each_language(case, target=cluster.endpoint(0))


@pytest.mark.routes("native")
def test_c13_an_unreachable_watch_port_is_not_needed(route, connect, tmp_path):
    with Cluster(tmp_path, nodes=1, settings={"advertise-watch-url": "tcp://127.0.0.1:1"}) as cluster:
        for language in route.languages:
            with connect(language, cluster.endpoints) as client:
                watch = client.create("watch", key=b"k")
                client("put", key=b"k", value=b"")
                watch.events(1)


def test_c15_a_client_behind_a_balancer_leaves_a_member_without_leader(route, each_language, cluster):
    victim, ready = member(cluster, "follower"), []
    with contextlib.ExitStack() as fault:
        cut = []

        def case(client, relay, name):
            watch = client.create("watch", key=name)
            client("put", key=name, value=b"")
            relay.target = cluster.endpoint((victim + 1) % 3)
            ready.append(client)
            if client is ready[0]:
                eventually(lambda: len(ready) == len(route.languages))
                cut.append(fault.enter_context(isolated(cluster, victim)))
            eventually(lambda: cut)
            if not route.is_native:
                assert client.start("put", key=name + b"once", value=b"").failure().kind in ("ambiguous", "unavailable")
            client("put", key=name, value=b"")
            watch.events(2)

        each_language(case, target=cluster.endpoint(victim))
    cluster.await_ready()


def test_c16_clients_spread_over_their_endpoints(connect, cluster, language):
    with Relay(cluster.endpoint(0)) as first, Relay(cluster.endpoint(0)) as second:
        for _ in range(40):  # all at one endpoint: once in 2**39 runs
            with connect(language, [first.address, second.address], discover=False, spread=True) as client:
                client("get", key=b"k", serializable=True)
            if first.accepted and second.accepted:
                return
    pytest.fail("all clients chose the same endpoint")


def test_a_try_lock_does_not_wait_or_stay_in_the_queue(client, prefix):
    holder = client.create("try_lock", name=prefix, ttl=LONG_TTL)
    assert is_held(holder)
    assert client("try_lock", handle="refused", name=prefix, ttl=LONG_TTL) == {}
    await_queue(client, prefix, 1)


@pytest.mark.parametrize(
    ("selection", "keys"),
    [
        ({"key": b"", "prefix": True}, [b"", b"\0", b"a"]),
        ({"key": b"\0", "end": b"\0"}, [b"", b"\0", b"a"]),
        ({"key": b"\0", "end": b"a"}, [b"", b"\0"]),
        ({"key": b"\0", "prefix": True}, [b"\0"]),
        ({"key": b"\0"}, [b"\0"]),
        ({"key": b""}, [b""]),
    ],
)
def test_the_key_that_equals_a_namespaces_prefix_is_its_empty_key(
    route, connect, cluster, witness, prefix, selection, keys
):
    start = min(witness("put", key=prefix + key, value=b"")["revision"] for key in (b"", b"\0", b"a"))
    for language in route.languages:
        view = connect(language, cluster.endpoints, namespace=prefix)
        events = view.create("watch", revision=start, **selection).events(len(keys))
        assert [event["pair"]["key"] for event in events] == keys, language
        if selection != {"key": b""}:  # which only a watch accepts
            assert [pair["key"] for pair in view("get", **selection)["pairs"]] == keys, language


def test_a_namespace_sees_only_its_keys_and_without_its_prefix(connect, cluster, client, language, prefix):
    inside = prefix + b"\xff"
    view = connect(language, cluster.endpoints, namespace=inside)
    for key in (prefix, prefix[:-1] + b"0"):
        client("put", key=key, value=b"outside")
    watch = view.create("watch", key=b"\0", end=b"\0", prev_kv=True)
    lease = view("grant", ttl=LONG_TTL)["lease"]
    view("put", key=b"a", value=b"1", lease=lease)
    assert view("time_to_live", lease=lease)["keys"] == [b"a"]
    exists = {"key": b"a", "target": "version", "is": "=", "operand": 1}
    nested = {"op": "txn", "then": [{"op": "put", "key": b"a", "value": b"2", "prev_kv": True}]}
    found = view("txn", **{"if": [exists], "then": [nested, {"op": "get", "key": b"\0", "end": b"\0"}]})["results"]
    assert [found[0]["results"][0]["prev"]["key"], *(pair["key"] for pair in found[1]["pairs"])] == [b"a", b"a"]
    assert [pair["key"] for pair in view("stream", key=b"", prefix=True)["pairs"]] == [b"a"]
    assert client("get", key=inside + b"a")["count"] == 1
    assert [(event["pair"]["key"], event["prev"] and event["prev"]["key"]) for event in watch.events(2)] == [
        (b"a", None),
        (b"a", b"a"),
    ]
    assert is_held(view.create("lock", name=b"lock", ttl=LONG_TTL))
    await_queue(client, inside + b"lock", 1)
    assert view("delete", key=b"\0", end=b"\0", prev_kv=True)["prev"][0]["key"] == b"a"
    assert client("get", key=prefix, end=prefix[:-1] + b"1")["count"] == 2
