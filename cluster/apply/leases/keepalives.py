"""LeaseKeepAlive and LeaseTimeToLive calls. Every member accepts them, and the lessor (the leader) serves them.

    on the lessor    ──▶ leadership confirmed, as for a linearizable read ──▶ answered by the lease timer
    on other members ──▶ one request to the lessor for all calls of a wake-up ──▶ leadership confirmed there
                     ──▶ response ──▶ answered

A renewal needs no log entry, but it needs proof that the lessor still leads. The proof is a read index that is
requested after the call has arrived (cluster/apply/reads/read_index.py), so a leader that was replaced cannot promise
anything. cluster/apply/leases/lease_timer.py shows why the promises of a confirmed lessor hold.

A renewal waits for no disk. Only an answer that tells of this member's store waits until the member has applied as much
as the lessor knew: that a lease is gone, and so its keys, or which keys it has.

A request or response may be lost or repeated. A request without a response is sent again under the same number, and the
first response counts, however slow the link is. A number always stands for the same calls, which arrived before it was
first sent. Renewing a lease twice is harmless. If the lessor cannot answer a call yet (an entry about the lease is in
flight, or LeaseLead, the entry that makes it the lessor, is not applied yet), it tries again at the next tick.

The link to the leader may be the only bad one. So a repeated request, and any request of a member without a leader,
also goes to other members. Such a *relay* sends it to its own leader under a number of its own, and returns the
response. It repeats nothing and uses no further relay. Pure.
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Callable, Container, Sequence
from typing import NamedTuple

from cluster.apply.leases.lease_timer import LeaseTimer
from cluster.apply.proposer.callers import Caller

KEEP_ALIVE = 0
TIME_LEFT = 1
_ITEM = struct.Struct("<Bq")
_APPLIED = struct.Struct("<Q")
_RESULT = struct.Struct("<qq")
WAITING_MAX = 500_000
RELAYED_MAX = 10_000
"""The most requests that a member remembers having relayed for other members, while it awaits their responses.

Beyond that, the oldest one is forgotten.
"""
REPEATED_MAX = 4
"""The most requests to the lessor that are resent one by one when they become overdue in the same tick.

If there are more, they are merged into one request with a new number.
"""


class Call(NamedTuple):
    """A client's call.

    `kind` is KEEP_ALIVE or TIME_LEFT. `keys` is set if TimeToLive asks for the keys of the lease. `arrived` is the tick
    in which the call arrived. `id` is the encoded ID field of the response, if it is already known.
    """

    caller: Caller
    kind: int
    lease: int
    keys: bool
    arrived: int
    id: bytes = b""


class LeaseTime(NamedTuple):
    """The lessor's result for a call: the remaining and the granted seconds.

    `left` is 0 or -1 if there is no such lease.
    """

    call: Call
    left: int
    granted: int

    @property
    def needs_store(self) -> bool:
        return self.call.keys or self.granted <= 0


class RemoteRequest(NamedTuple):
    """A request that another member has sent for its clients' calls. `number` is the sender's number for it.

    Each item is one call: (KEEP_ALIVE or TIME_LEFT, lease ID).
    """

    member: int
    number: int
    items: Sequence[tuple[int, int]]


class _Request(NamedTuple):
    """The calls of a request to the lessor, and the tick in which it was last sent."""

    calls: list[Call]
    sent: int
    is_repeated: bool = False


class KeepAlives:
    """The pending calls of this member's clients, and the requests of other members.

    Args:
      send_request: sends (number, body) to the leader, if there is one.
      send_response: sends (number, body) to a member.
      reset: resets the checkpoints of these leases, through the log. A *checkpoint* stores a lease's remaining time,
        and must be reset before a renewal can promise more.
      send_to_relays: sends (number, body) to some members other than the leader.
      first: request numbers begin after this one. They must not have been used by an earlier process of this member.
    """

    def __init__(
        self,
        timer: LeaseTimer,
        send_request: Callable[[int, bytes], None],
        send_response: Callable[[int, int, bytes], None],
        reset: Callable[[list[int]], None],
        *,
        send_to_relays: Callable[[int, bytes], None],
        first: int,
    ) -> None:
        self._timer = timer
        self._send_request = send_request
        self._send_response = send_response
        self._reset = reset
        self._send_to_relays = send_to_relays
        self._number = first
        self._relayed: OrderedDict[int, tuple[int, int]] = OrderedDict()  # (member, its number), by our number
        self._arrived: list[Call] = []
        self._postponed: list[Call] = []  # until the next tick
        self._in_flight: dict[int, _Request] = {}
        self._overdue: dict[int, list[Call]] = {}  # the requests to send again, by number
        self._remote: list[RemoteRequest] = []
        self._remote_postponed: list[RemoteRequest] = []
        self._results: list[tuple[int, list[LeaseTime]]] = []  # new results, with the index that the lessor knew
        self._responses: list[tuple[int, list[LeaseTime]]] = []  # those that wait until that index is applied
        self.waiting = 0
        self.renewed = 0
        """The number of renewals that this member has granted as the lessor. `Lessor` moves it into a metric."""

    def add(self, call: Call) -> bool:
        """Queue a client's call. Returns False if too many calls are waiting."""
        if self.waiting >= WAITING_MAX:
            return False
        self.waiting += 1
        self._arrived.append(call)
        return True

    def on_request(self, member: int, number: int, body: bytes) -> None:
        """Queue a request of another member. If it is malformed or the queue is full, drop it: its calls time out."""
        if len(body) % _ITEM.size == 0 and len(self._remote) < 1000:
            self._remote.append(RemoteRequest(member, number, list(_ITEM.iter_unpack(body))))

    # ---- requests and responses

    def send(self, now: int, *, has_leader: bool = True) -> None:
        """On a follower: send the new calls to the leader as one request, resend the overdue requests, and relay those
        of other members.

        If `has_leader` is false, this member's requests go only to relays, and those of other members are dropped.
        `now` is the current tick.
        """
        if has_leader:
            for remote in self._remote:
                self._relay(remote)
        self._remote.clear()
        self._remote_postponed.clear()
        if self._overdue:
            for number, calls in self._overdue.items():
                self._send(number, _Request(calls, now, True), has_leader)
            self._overdue = {}
        if self._arrived:
            self._number += 1
            self._send(self._number, _Request(self._arrived, now), has_leader)
            self._arrived = []

    def _send(self, number: int, request: _Request, has_leader: bool) -> None:
        self._in_flight[number] = request
        body = b"".join([_ITEM.pack(call.kind, call.lease) for call in request.calls])
        if has_leader:
            self._send_request(number, body)
        if request.is_repeated or not has_leader:
            self._send_to_relays(number, body)

    def _relay(self, remote: RemoteRequest) -> None:
        """Pass another member's request on to the leader, under a number of this member."""
        if len(self._relayed) == RELAYED_MAX:
            self._relayed.popitem(last=False)
        self._number += 1
        self._relayed[self._number] = (remote.member, remote.number)
        self._send_request(self._number, b"".join([_ITEM.pack(kind, lease) for kind, lease in remote.items]))

    def drain(self) -> tuple[list[Call], list[RemoteRequest]] | None:
        """On the leader: remove and return all calls and requests that have arrived, to confirm them together. None
        if there are none."""
        if not self._arrived and not self._remote:
            return None
        taken = self._arrived, self._remote
        self._arrived = []
        self._remote = []
        return taken

    def requeue(self, calls: list[Call]) -> None:
        """Queue the calls again: this member no longer leads, or its leadership was not confirmed."""
        self._arrived += calls

    def extend(self, calls: list[Call], remotes: list[RemoteRequest], arrived: float) -> None:
        """Extend the leases of these renewals by their TTL from the time `arrived`, without responding yet."""
        for call in calls:
            if call.kind == KEEP_ALIVE:
                self._timer.extend(call.lease, arrived)
        for remote in remotes:
            for kind, lease in remote.items:
                if kind == KEEP_ALIVE:
                    self._timer.extend(lease, arrived)

    def confirmed(
        self, calls: list[Call], remotes: list[RemoteRequest], now: float, index: int, unsettled: Container[int] = ()
    ) -> None:
        """On the lessor: renew or look up the leases of these calls and requests.

        Other members get their responses at once, and `ready` returns the results for this member's clients. Whatever
        cannot be answered yet is postponed until the next tick.

        Call it when leadership was confirmed after they arrived, with a read index of at most `index`. The store must
        have all leases as of that entry, except the `unsettled` ones, which unapplied entries may change.
        """
        resets: list[int] = []
        results: list[LeaseTime] = []
        for call in calls:
            result = None if call.lease in unsettled else self._evaluate(call.kind, call.lease, now, resets)
            if result is None:
                self._postponed.append(call)
            else:
                results.append(LeaseTime(call, *result))
        for remote in remotes:
            outcomes = [
                None if lease in unsettled else self._evaluate(kind, lease, now, resets) for kind, lease in remote.items
            ]
            if None in outcomes:  # one response covers all calls of a request, so they wait together
                self._remote_postponed.append(remote)
            else:
                body = _APPLIED.pack(index) + b"".join([_RESULT.pack(*each) for each in outcomes if each is not None])
                self._send_response(remote.member, remote.number, body)
        if resets:
            self._reset(resets)
        self._results.append((index, results))

    def _evaluate(self, kind: int, lease: int, now: float, resets: list[int]) -> tuple[int, int] | None:
        """Renew or look up a lease. Returns (remaining seconds, granted seconds), or None if the call must wait.

        A lease whose checkpoint must be reset first is appended to `resets`.
        """
        if kind != KEEP_ALIVE:
            return self._timer.time_left(lease, now)
        ttl = self._timer.renew(lease, now)
        if ttl is None:
            if self._timer.needs_reset(lease):
                resets.append(lease)
            return None
        self.renewed += ttl > 0
        return ttl, ttl

    def on_response(self, number: int, body: bytes) -> None:
        """Handle the lessor's response to request `number`: keep its results for `ready`, or pass it back to the member
        for which the request was relayed. A duplicate or malformed response is ignored."""
        if number in self._relayed:
            member, its_number = self._relayed.pop(number)
            self._send_response(member, its_number, body)
            return
        request = self._in_flight.get(number)
        calls = self._overdue.get(number) if request is None else request.calls
        if calls is None or len(body) != _APPLIED.size + _RESULT.size * len(calls):
            return
        self._in_flight.pop(number, None)
        self._overdue.pop(number, None)
        (index,) = _APPLIED.unpack_from(body)
        results = zip(calls, _RESULT.iter_unpack(body[_APPLIED.size :]), strict=True)
        self._results.append((index, [LeaseTime(call, *result) for call, result in results]))

    def ready(self, applied: int) -> list[LeaseTime]:
        """Remove and return the results that can be sent to their clients, given that entry `applied` is applied here.

        A result that says that a lease is gone, or needs its keys, stays until this member has applied as much as the
        lessor knew.
        """
        if not self._results and not self._responses:
            return []
        # First the results that were held back earlier, then the new ones.
        ready = [result for index, results in self._responses if index <= applied for result in results]
        self._responses = [response for response in self._responses if response[0] > applied]
        for index, results in self._results:
            ready += [result for result in results if index <= applied or not result.needs_store]
            if index > applied and (held := [result for result in results if result.needs_store]):
                self._responses.append((index, held))
        self._results = []
        self.waiting -= len(ready)
        return ready

    # ---- time

    def tick(self, sent_before: int | None) -> None:
        """Queue the postponed calls again, and mark the requests sent at or before tick `sent_before` for resending.

        None means that the leader or the raft process has changed. Then all requests in flight are forgotten, and their
        calls are queued like new ones.
        """
        self._arrived += self._postponed
        self._remote += self._remote_postponed
        self._postponed = []
        self._remote_postponed = []
        first_time: list[int] = []  # the requests that have become overdue for the first time
        for number, request in list(self._in_flight.items()):
            if sent_before is None or request.sent <= sent_before:
                self._overdue[number] = self._in_flight.pop(number).calls
                if not request.is_repeated:
                    first_time.append(number)
        if sent_before is None:  # this member may be the next lessor
            self._arrived += self._withdraw(list(self._overdue))
        elif len(first_time) > REPEATED_MAX:  # too many to resend one by one: merge them under a new number
            self._number += 1
            self._overdue[self._number] = self._withdraw(first_time)

    def _withdraw(self, numbers: list[int]) -> list[Call]:
        """Forget these overdue requests. Returns their calls."""
        return [call for number in numbers for call in self._overdue.pop(number)]

    def expire(self, limit: int) -> list[Call]:
        """Remove and return the calls that arrived at or before tick `limit`.

        Calls in flight to the lessor expire after `tick` has queued them again. Calls with a result expire, too, if
        this member does not apply what the lessor had applied.
        """
        old = [number for number, calls in self._overdue.items() if any(call.arrived <= limit for call in calls)]
        self._arrived += self._withdraw(old)
        expired = [call for call in self._arrived if call.arrived <= limit]
        if expired:
            self._arrived = [call for call in self._arrived if call.arrived > limit]
        for _, results in self._responses:
            late = [result.call for result in results if result.call.arrived <= limit]
            if late:
                results[:] = [result for result in results if result.call.arrived > limit]
                expired += late
        self._responses = [response for response in self._responses if response[1]]
        self.waiting -= len(expired)
        return expired
