"""Attributes this member's calls and time to addresses and users, for `kvorumctl top` and the slow request log.

    batches ──▶ tracker (C) ──counts by connection and token slot──▶ windows of WINDOW_SECONDS ──▶ Callers
                            └─slow calls──▶ SlowLog                  ▲
    scheduler ──▶ each client's share ──seconds──────────────────────┘

A *token slot* is a number under which a connection has stored an auth token; each call names one. A client's *share*
is its place in the scheduler, which measures the time that the client uses.

A token slot is mapped to its user when the tracker is emptied, not for each call. If a client puts another user's token
into a slot, its calls of the last COUNT_SECONDS therefore count for that user. The node's own calls are left out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import nlargest
from itertools import islice

from cluster.apply.auth.logins import Logins
from cluster.apply.calls import clients
from cluster.apply.calls.builder import Calls
from cluster.apply.calls.busiest import Busiest
from cluster.apply.calls.slow_log import SlowLog
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.ipc.origins import Origin, via_gateway
from kvorum import etcd_pb2 as pb
from native.call_tracker import CallTracker, Client
from storage.keyspace import Result

COUNT_SECONDS = 0.5
"""The interval at which the counts of calls are taken from the tracker."""
COUNT_SOURCES = 1024
"""How many distinct pairs of connection and token slot the tracker may count before it is emptied, even if
COUNT_SECONDS have not passed."""
CLIENTS_PER_TICK = 500
"""The most clients whose used time is collected in one tick. The others are collected in later ticks."""
WINDOW_SECONDS = 5.0
"""The length of a counting window. A report covers the current window and the one before it."""
REPORTED_MAX = 100
NAME_CHARS_MAX = 256
UNKNOWN = "unknown"


class _Counts:
    """The number of calls and the time used in one window, either by user or by address."""

    def __init__(self) -> None:
        self.calls = Busiest()
        self.microseconds = Busiest()


class _Window:
    def __init__(self, began: float) -> None:
        self.began = began
        self.calls = 0
        self.users = _Counts()
        self.addresses = _Counts()


class Activity:
    def __init__(self, session: Session, calls: Calls, logins: Logins) -> None:
        self._keyspace = session.keyspace
        self._clock = session.clock
        self._logins = logins
        self._origins = calls.origins
        self._replies = calls.replies
        self._slow_log = SlowLog(session.clock)
        self._counted_at = now = session.clock()
        self._earlier = _Window(now)
        self._current = _Window(now)
        self._clients = calls.clients
        self._uncollected: Iterator[clients.Client] | None = None
        calls.clients.on_forget.append(self._collect)

    def tick(self, tracker: CallTracker) -> None:
        """Log the tracker's slow calls, and move its counts into the current window when that is due.

        Call it between two turns of the event loop. Within a turn, the tracker has calls whose tokens and addresses are
        not known yet.
        """
        calls, omitted = tracker.take_slow()
        for call in calls:
            user = self._user(call.client, call.slot)
            if user is not None:
                self._slow_log.add(call, self._origin(call.client, call.id), user)
        if omitted:
            self._slow_log.omit(omitted)
        self._slow_log.tick()
        now = self._clock()
        is_due = now >= self._counted_at + COUNT_SECONDS or tracker.sources >= COUNT_SOURCES
        if is_due or self._uncollected is not None:
            self._collect_some()
        if is_due:
            self._count(tracker)
            self._counted_at = now
            if now >= self._current.began + WINDOW_SECONDS:
                self._earlier = self._current
                self._current = _Window(now)

    def callers(self, caller: Caller, payload: bytes) -> None:
        """Respond with the busiest users and addresses."""
        earlier = self._earlier
        current = self._current
        response = pb.CallersResponse(
            seconds=self._counted_at - earlier.began,
            calls=earlier.calls + current.calls,
            users=_busiest(earlier.users, current.users),
            addresses=_busiest(earlier.addresses, current.addresses),
            timed=True,  # without it, kvorumctl 0.8.0 shows no times
        )
        self._replies.reply(caller, Result(0, self._keyspace.revision, response.SerializeToString()))

    def _count(self, tracker: CallTracker) -> None:
        """Empty the tracker's counts of calls into the current window, by address and by user."""
        window = self._current
        counts, uncounted = tracker.take_counts()
        window.calls += uncounted
        for client, connection, slot, calls in counts:
            user = self._user(client, slot)
            if user is not None:
                window.calls += calls
                window.addresses.calls.add(self._address(client, connection), calls)
                if user:
                    window.users.calls.add(user[:NAME_CHARS_MAX], calls)

    def _collect_some(self) -> None:
        """Collect the used time of the next CLIENTS_PER_TICK clients, in a pass over all clients."""
        remaining = self._uncollected or self._clients.all()
        batch = list(islice(remaining, CLIENTS_PER_TICK))
        self._uncollected = remaining if len(batch) == CLIENTS_PER_TICK else None
        for client in batch:
            self._collect(client)

    def _collect(self, client: clients.Client) -> None:
        """Move the processing time that the client has used into the current window, under its address and its user."""
        microseconds = round(client.share.seconds * 1e6)
        client.share.seconds = 0.0
        if not microseconds or not (client.address or client.connection):  # no time, or a process of this node
            return
        address = client.address or self._origins.last_address(client.identity, client.connection)
        self._current.addresses.microseconds.add(address or UNKNOWN, microseconds)
        if client.user:
            self._current.users.microseconds.add(client.user[:NAME_CHARS_MAX], microseconds)

    def _user(self, client: Client, slot: int) -> str | None:
        """The user of a token slot or, for slot 0, the user of the client's CURVE key.

        Returns "" if there is no user, and None for a process of a member.
        """
        user = self._logins.last_user(client.identity, slot) if slot else client.key_user
        return user if user is None or self._logins.on else ""

    def _address(self, client: Client, connection: int) -> str:
        """The address to report for a call: that of a native client, or of the gateway's client on `connection`.

        It is "unix" for another local process, and UNKNOWN if the address is no longer known.
        """
        if client.address != "":  # not a local socket, so a native client; None if it has disconnected
            return client.address or UNKNOWN
        return (self._origins.last_address(client.identity, connection) or UNKNOWN) if connection else "unix"

    def _origin(self, client: Client, id: int) -> Origin:
        # A gateway's calls arrive on a local socket, and the upper half of their ID is the client's connection.
        connection = id >> 32 if client.address == "" else 0
        return Origin(self._address(client, connection), via_gateway(id) if connection else "native")


def _busiest(earlier: _Counts, current: _Counts) -> list[pb.CallerCount]:
    """The REPORTED_MAX names that used the most time in both windows together. Calls break a tie."""
    calls = Counter(earlier.calls.counts)
    used = Counter(earlier.microseconds.counts)
    calls.update(current.calls.counts)
    used.update(current.microseconds.counts)
    return [
        pb.CallerCount(name=name.encode(errors="backslashreplace"), calls=calls[name], used_seconds=used[name] / 1e6)
        for name in nlargest(REPORTED_MAX, {**calls, **used}, key=lambda name: (used.get(name, 0), calls.get(name, 0)))
    ]
