"""The contract's rules for waits and backlogs (docs/internals/protocol.md, C33 to C37)."""

from __future__ import annotations

import contextlib
import re
import time
from concurrent.futures import FIRST_COMPLETED, wait

import pytest

from tests.bindings.driver import Handle
from tests.bindings.locks import await_queue, is_held
from tests.timing import HANG_SECONDS, eventually, slowness, upper_bound

TTL, LONG_TTL = 3, 600
OPS = ("lock", "campaign")
ENDED = re.compile(r"lease.* (ended|revoked|not renewed|not found)")


def contend(client, op, name, **fields):
    return Handle(client, op, name=name, value=b"v", **fields)


def lease_fields(client, has_lease):
    """The fields of a contender with the application's lease, or with its own."""
    return {"lease_handle": client.create("lease", ttl=LONG_TTL).name} if has_lease else {"ttl": LONG_TTL}


def await_joined(client, witness, name):
    """Wait until the client knows that its contender is the second in the queue."""
    await_queue(witness, name, 2)
    client("put", key=name, value=b"")  # its response follows that of the join


@pytest.mark.routes("native")
def test_c33_a_wait_that_cannot_begin_reports_the_outage_and_a_queued_one_outlasts_it(each_language, witness):
    timeout = 2 * slowness()

    def case(client, relay, name, op, has_lease):
        holder = witness.create(op, name=name, value=b"v", ttl=LONG_TTL)
        fields = lease_fields(client, has_lease)
        queued = contend(client, op, name, **fields)
        await_joined(client, witness, name)
        with relay.outage():
            client.start("get", key=name, timeout_ms=100).failure()  # the client has noticed the end of its connection
            late = [contend(client, each, name + each.encode(), **fields) for each in (op, "try_lock")]
            observer = Handle(client, "observe", name=name)
            assert [each.created.failure().kind for each in late] == ["unavailable"] * 2
            if observer.created.exception() is None:
                assert observer.notice("error")["class"] == "unavailable"
            else:
                assert observer.created.failure().kind == "unavailable"
            assert not queued.created.done()
        holder.end()
        queued.created.answer()
        assert is_held(queued)
        client.create(op, name=name + op.encode(), value=b"v", **fields)

    each_language(case, variants=[("lock", True), ("campaign", False)], timeout_ms=round(timeout * 1000))


@pytest.mark.alone
def test_c34_a_wait_that_is_cancelled_again_and_again_ends_promptly(each_language, witness):
    def case(client, relay, name, op, has_lease):
        witness.create(op, name=name, value=b"v", ttl=LONG_TTL)
        fields = lease_fields(client, has_lease)
        queued = contend(client, op, name, **fields)
        await_queue(witness, name, 2)
        with relay.outage(silent=True):
            waits = [queued.created, contend(client, op, name, **fields).created]
            deadline = time.monotonic() + upper_bound(1.8)
            while running := wait(waits, 0.05).not_done:
                assert time.monotonic() < deadline
                for each in running:
                    client.cancel(each)
        assert [each.failure().kind for each in waits] == ["cancelled"] * 2
        relay.reset()
        await_queue(witness, name, 1)

    each_language(case, variants=[("lock", False), ("campaign", True)])


def test_c35_further_contenders_on_one_lease_wait_for_their_turn(each_language, witness):
    def case(client, relay, name, op):
        fields = lease_fields(client, has_lease=True)
        holder = client.create(op, name=name, value=b"v", **fields)
        waiters = {each.created: each for each in (contend(client, op, name, **fields) for _ in range(2))}
        assert client("try_lock", handle=client.driver.new_name(), name=name, **fields) == {}
        while waiters:
            assert not wait(waiters, 0.1).done
            assert is_held(holder)
            holder.end()
            (granted,) = wait(waiters, HANG_SECONDS, FIRST_COMPLETED).done
            assert granted.answer()["token"] > holder["token"]
            holder = waiters.pop(granted)
        holder.end()
        await_queue(witness, name, 0)

    each_language(case, variants=[(op,) for op in OPS])


@pytest.mark.parametrize("how", ["revoked", pytest.param("expired", marks=pytest.mark.soak)])
def test_c36_a_waiter_is_told_that_its_lease_has_ended(each_language, witness, how):
    def case(client, relay, name, op, is_own_doing):
        witness.create(op, name=name, value=b"v", ttl=LONG_TTL)
        lease = client.create("lease", ttl=TTL)
        waiter = contend(client, op, name, lease_handle=lease.name)
        await_joined(client, witness, name)
        with relay.outage() if how == "expired" else contextlib.nullcontext():
            if is_own_doing:
                lease.end()
            elif how == "revoked":
                witness("revoke", lease=lease["lease"])
            assert ENDED.search(waiter.created.failure().text)
        await_queue(witness, name, 1)
        assert ENDED.search(contend(client, op, name + b"free", lease_handle=lease.name).created.failure().text)

    variants = [(op, own) for op in OPS for own in {False, how == "revoked"}]
    each_language(case, variants=variants, timeout_ms=round(3000 * slowness()))


def test_c37_reading_a_backlog_does_not_cost_a_lease(each_language, witness, prefix, ttl):
    """The listener needs longer than the TTL for the events, which arrive at once."""
    revisions, keys = ttl + 1, 100
    puts = [{"op": "put", "key": b"%sjobs/%d" % (prefix, number), "value": b""} for number in range(keys)]
    start = min(witness("txn", then=puts)["revision"] for _ in range(revisions))

    def case(client, relay, name):
        holder = client.create("lock", name=name, ttl=ttl)
        watch = client.create("watch", key=prefix + b"jobs/", prefix=True, revision=start, listener="slow")
        watch.events(revisions * keys)
        last = prefix + b"jobs/" + name
        client("put", key=last, value=b"")
        eventually(lambda: any(event["pair"]["key"] == last for event in watch.events()), what="the backlog's end")
        assert is_held(holder)
        assert not holder.notices

    each_language(case)
