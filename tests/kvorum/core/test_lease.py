"""When leases are renewed and when they are lost, without a clock."""

from __future__ import annotations

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.lease import GRANT_CALLS_MAX, HeldLease, KeepAlives, Renewal, grant
from kvorum.wire import Method


def asked(keepalives: KeepAlives, now: float) -> list[int]:
    return sorted(renewal.lease.id for renewal in keepalives.due(now))


def test_a_lease_is_renewed_every_third_of_its_time() -> None:
    keepalives = KeepAlives()
    held = keepalives.hold(7, 9, sent_at=100.0)
    assert keepalives.wait(100.0) == 3.0
    assert asked(keepalives, 102.9) == []
    assert asked(keepalives, 103.0) == [7]
    assert asked(keepalives, 103.1) == [], "the renewal is under way"
    keepalives.answered(held, 9, sent_at=103.0)
    assert held.deadline == 112.0
    assert keepalives.wait(103.5) == 2.5
    assert asked(keepalives, 106.0) == [7]


def test_due_renewals_are_sent_together() -> None:
    keepalives = KeepAlives()
    for id in range(1, 10_001):
        keepalives.hold(id, 60, sent_at=0.0)
    assert len(keepalives.due(20.0)) == 10_000
    assert keepalives.due(20.0) == []


def test_the_ttl_counts_from_the_request_however_late_the_answer() -> None:
    """A lease must not count as alive when the cluster may have ended it."""
    keepalives = KeepAlives()
    held = keepalives.hold(7, 10, sent_at=0.0)
    keepalives.due(4.0)
    keepalives.answered(held, 10, sent_at=4.0)
    assert held.deadline == 14.0
    assert keepalives.expired(13.9) == []
    assert keepalives.expired(14.0) == [held]
    assert (held.lost, len(keepalives)) == (True, 0)
    assert keepalives.expired(20.0) == [], "once"


def test_a_renewal_without_an_answer_is_repeated_soon() -> None:
    keepalives = KeepAlives()
    held = keepalives.hold(7, 9, sent_at=0.0)
    tries, now = 0, 3.0
    while not keepalives.expired(now):
        for renewal in keepalives.due(now):
            assert 0 < renewal.timeout <= 3.0
            tries += 1
            keepalives.failed(renewal.lease, now + 0.3)
            now += 0.3
        now += 0.05
    assert held.lost
    assert tries > 5


def test_a_lease_that_is_gone_is_lost_at_once() -> None:
    keepalives = KeepAlives()
    held = keepalives.hold(7, 9, sent_at=0.0)
    keepalives.due(3.0)
    keepalives.answered(held, 0, sent_at=3.0)
    assert keepalives.wait(3.1) == 0.0
    assert keepalives.expired(3.1) == [held]


def test_a_dropped_lease_is_neither_renewed_nor_lost() -> None:
    keepalives = KeepAlives()
    held = keepalives.hold(7, 9, sent_at=0.0)
    renewal = keepalives.due(3.0)
    keepalives.drop(held)
    keepalives.answered(held, 9, sent_at=3.0)
    assert renewal == [Renewal(held, 3.0)]
    assert (keepalives.due(50.0), keepalives.expired(50.0), keepalives.wait(50.0)) == ([], [], None)
    assert not held.lost


def test_a_new_lease_with_the_same_id_is_another_lease() -> None:
    keepalives = KeepAlives()
    old = keepalives.hold(7, 9, sent_at=0.0)
    new = keepalives.hold(7, 9, sent_at=5.0)
    keepalives.drop(old)
    assert keepalives.expired(14.0) == [new]
    assert isinstance(new, HeldLease)


def granted_after(*responses: tuple[float, int]) -> tuple[list[int], HeldLease]:
    """The methods that grant() calls, if each response takes these seconds and has this TTL."""
    now, methods = 0.0, []
    calls = grant(10, None, None, lambda: now)
    request = next(calls)
    try:
        for seconds, ttl in responses:
            methods.append(request.method)
            now += seconds
            request = calls.send(pb.LeaseGrantResponse(ID=7, TTL=ttl))
    except StopIteration as done:
        return methods, done.value
    raise AssertionError("it makes more calls")


def test_a_late_grant_is_renewed_or_repeated() -> None:
    assert granted_after((4, 10))[1].deadline == 10
    methods, held = granted_after((11, 10), (1, 10))
    assert (methods, held.deadline) == ([Method.LEASE_GRANT, Method.LEASE_KEEP_ALIVE], 21)
    methods, held = granted_after((11, 10), (1, 0), (1, 10))
    assert (methods[-1], held.deadline) == (Method.LEASE_GRANT, 22)
    with pytest.raises(errors.Unavailable, match="too slowly"):
        granted_after(*[(6, 10)] * GRANT_CALLS_MAX)
