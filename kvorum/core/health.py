"""Decides whether a client is connected (docs/internals/protocol.md, "Connection state").

    not connected ──(a proof)──▶ connected
          ▲                          │ the connection is lost or left, or 5 beats pass without a proof
          └──────────────────────────┘

A *proof* is a response that needs a quorum. The application's own calls provide them. Otherwise the channel sends a
*check*, which is a linearizable read that needs no login. Without a connection, it dials in each beat.

Time is counted in *beats* of about a second, so that a pause of this process is not held against the cluster. All
clients beat at the quarters of the wall clock's seconds. So their checks arrive in groups, and a member needs one
wake-up and one round of messages for each group. A wrong clock only loses that saving. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.call import CALL, Call
from kvorum.core.connection import Connection, Phase
from kvorum.core.endpoints import LEARNER
from kvorum.core.login import NEVER
from kvorum.core.probe import movable
from kvorum.core.watch_outages import WatchOutages
from kvorum.wire import Method, encode

BEAT_SECONDS = 1.0
GRID_SECONDS = 0.25
CHECK_BEATS = 2
"""The beats without a proof after which a check is sent."""
OVERDUE_BEATS = 3
"""The beats after which a member that has not passed a check is left. An election takes less."""
SILENT_BEATS = CHECK_BEATS + OVERDUE_BEATS
BYTES_PER_BEAT = 32 << 10
"""A check waits behind a large request, which gets another beat for so many bytes."""
NO_QUORUM = "no response that needs a quorum"

_WRITES = (Method.PUT, Method.DELETE_RANGE, Method.TXN, Method.LEASE_GRANT, Method.LEASE_REVOKE)
_LINEARIZABLE_MEMBERS = pb.MemberListRequest(linearizable=True).SerializeToString()

Report = Callable[[bool, str], None]
"""Gets the state, and a line for the log. The line is empty at a normal start."""


def next_beat(now: float, clock_offset: float) -> float:
    """The time of the beat after one at `now`. `clock_offset` is how far the wall clock is ahead of these times."""
    return round((now + clock_offset + BEAT_SECONDS) / GRID_SECONDS) * GRID_SECONDS - clock_offset


class Health:
    """The connection state of a channel for calls. Without `report`, it does nothing."""

    def __init__(self, report: Report | None = None, clock_offset: float = 0.0) -> None:
        self._report = report
        self._clock_offset = clock_offset
        self.is_connected = False
        self.beat_at = 0.0 if report else NEVER
        self.wants_proof = report is not None
        """Whether succeeded() has a use for the next response."""
        self.check_id = 0
        """The ID of the check in flight, or 0."""
        self.watch_outages = WatchOutages()
        self._checked: Connection | None = None  # the connection whose checks have had no success yet
        self._checked_beats = 0
        self._silent_beats = -1  # the first beat only starts the count
        self._lost_at: float | None = None  # when the present outage was reported
        self._regained_at = -NEVER
        self._member = ""
        self._cause = ""

    @property
    def is_awaited(self) -> bool:
        """Whether a proof would change the state."""
        return self._report is not None and not self.is_connected

    def stop(self) -> None:
        """End the beats and the reports."""
        self._report = None
        self.is_connected = False
        self.wants_proof = False
        self.beat_at = NEVER

    def beat(self, now: float) -> None:
        """Count a beat, and report a cluster that has been silent for too long."""
        self.beat_at = next_beat(now, self._clock_offset)
        self.wants_proof = True
        self._silent_beats += 1
        self._checked_beats += 1
        if self._silent_beats >= SILENT_BEATS and not self._is_transferring():
            self._lose(now, self._cause or "no response")

    def _is_transferring(self) -> bool:
        """Whether a large request or response on a slow link explains the silence."""
        if self._checked is None or self._checked.phase is not Phase.READY:
            return False
        largest = max((len(call.payload) for call in self._checked.pending.values()), default=0)
        return self._checked.is_receiving or self._silent_beats < SILENT_BEATS + largest // BYTES_PER_BEAT

    def check(self, connection: Connection, new_id: Callable[[], int]) -> None:
        """Queue a check on the current connection, if one is due."""
        is_due = self._silent_beats >= CHECK_BEATS or not self.is_connected
        if self._report is None or connection.phase is not Phase.READY or not is_due:
            return
        if connection is not self._checked:
            self._checked = connection
            self._checked_beats = 0
            self._cause = NO_QUORUM if self.is_connected else f"{connection.endpoint}: {NO_QUORUM}"
        elif self.check_id:
            return
        self.check_id = new_id()
        if connection.may_be_etcd:  # which would write AuthStatus to its log
            record = encode(Method.MEMBER_LIST, CALL, 0, self.check_id, _LINEARIZABLE_MEMBERS)
        else:
            record = encode(Method.AUTH_STATUS, CALL, 0, self.check_id, b"")
        connection.cancellations.append(record)

    def is_overdue(self, connection: Connection) -> bool:
        """Whether to leave this connection. Pending calls may be what delays the check, and have their own limits."""
        return connection is self._checked and self._checked_beats >= OVERDUE_BEATS and not connection.pending

    def checked(self, connection: Connection, error: errors.KvorumError | None, now: float) -> None:
        """Handle the response to the check. etcd refuses a client without a login only after it has asked a quorum."""
        self.check_id = 0
        is_passed = connection.may_be_etcd and isinstance(error, errors.Refused) and not error.text.endswith(LEARNER)
        if error is None or is_passed:
            self._prove(connection, now)
        else:
            self.failed(connection, error.text)

    def succeeded(self, connection: Connection, call: Call, now: float) -> None:
        """Take the success of a call that is not finished yet as a proof, if it has needed a quorum."""
        if movable(call) or (call.method in _WRITES and not call.idempotent):
            self._prove(connection, now)

    def failed(self, connection: Connection, cause: str) -> None:
        """Note why a dial or a check has failed, in case no proof follows."""
        self._cause = f"{connection.endpoint}: {cause}"

    def left(self, connection: Connection, cause: str, now: float) -> None:
        """Report that the current connection is lost or left, and make the channel dial at once."""
        self.failed(connection, cause)
        if self.is_connected:
            self._lose(now, cause)
            self.beat_at = now

    def _prove(self, connection: Connection, now: float) -> None:
        if self._report is None or connection.phase is not Phase.READY:
            return
        self.wants_proof = False
        self._silent_beats = 0
        self._checked = None
        self._cause = ""
        self._member = f"{connection.name} at {connection.endpoint}" if connection.name else connection.endpoint
        if self.is_connected:
            for line in self.watch_outages.take(now, self._regained_at):
                self._report(True, line)
            return
        line = ""
        if self._lost_at is not None:
            line = f"connected to {self._member} after {now - self._lost_at:.1f} s"
            self._regained_at = now
        self._lost_at = None
        self.is_connected = True
        self._report(True, line)

    def _lose(self, now: float, cause: str) -> None:
        if self._report is None or self._lost_at is not None:
            return
        line = f"lost the connection to {self._member}" if self.is_connected else "cannot connect to the cluster"
        self._lost_at = now
        self.is_connected = False
        self.wants_proof = True
        self._report(False, f"{line}: {cause}")
