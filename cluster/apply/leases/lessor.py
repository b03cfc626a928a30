"""Connects leases to the rest of the apply process: clients' calls, the lease timer, and the log.

    this member leads ──▶ LeaseLead ──applied──▶ the timer counts ──▶ LeaseExpire, LeaseCheckpoints ──▶ log
    clients' LeaseKeepAlive and LeaseTimeToLive ──▶ confirmed and answered here, or sent to the lessor

The *lessor* is the leader's apply process, once it has applied its own LeaseLead entry. A *checkpoint* records a long
lease's remaining time in the log, so that a new lessor does not restart its TTL. It must be *reset* before the lease is
renewed. A *batch* is one numbered proposal of this process.

The lessor answers lease calls in groups. For each group it first requests a *confirmation* that it still leads, in the
same way as for a linearizable read.

LeaseGrant and LeaseRevoke are ordinary writes. A grant gets its id and its TTL before it is proposed, because applying
it must not depend on the member.

cluster/apply/leases/lease_timer.py and cluster/apply/leases/keepalives.py do the bookkeeping and explain why it is
correct. This module connects them to the clock, the raft process and the clients.
"""

from __future__ import annotations

import struct
from collections.abc import Container
from typing import NamedTuple

from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.leases.keepalives import KEEP_ALIVE, TIME_LEFT, Call, KeepAlives, LeaseTime, RemoteRequest
from cluster.apply.leases.lease_timer import LeaseTimer
from cluster.apply.leases.lookahead import Lookahead
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller, Confirmation
from cluster.apply.reads.builder import Reads
from cluster.apply.reads.read_index import Read
from cluster.ipc.message_types import ForwardRequest, ForwardResponse, RelayRequest
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage import protobuf, tags
from storage.keyspace import Result, Scan
from storage.state.commit import Commit

PATIENCE_SECONDS = 10.0
"""How long the lessor waits for a proposal to be applied before it assumes that the proposal is lost.

An expiry, or the reset of a checkpoint, is then proposed again. An ordinary checkpoint is not repeated: the lessor
proposes a later batch, after which the checkpoint can no longer be applied. This is a last resort, because
cluster/apply/proposer/proposals.py resends lost proposals much sooner.
"""

_LEASE = struct.Struct("<q")


class _Confirming(NamedTuple):
    calls: list[Call]
    remotes: list[RemoteRequest]
    arrived: float


class Lessor:
    """Serves the lease calls of this member's clients, and expires leases while this member leads.

    Args:
      seconds_min: the smallest TTL. Shorter ones are raised to it (etcd: one and a half election timeouts).
    """

    def __init__(self, session: Session, reads: Reads, replies: Replies, seconds_min: int, tick_seconds: float) -> None:
        self._keyspace = session.keyspace
        self._metrics = session.metrics
        self._raft = session.raft
        self._pending = reads.pending
        self._reader = reads.reader
        self._replies = replies
        self._seconds_min = seconds_min
        self._clock = session.clock
        self._rng = session.rng
        self._leases = session.keyspace.leases
        self._timer = LeaseTimer(self._leases, retry_seconds=PATIENCE_SECONDS, tick_seconds=tick_seconds)
        self.calls = KeepAlives(
            self._timer,
            self._send_request,
            self._send_response,
            self._reset,
            send_to_relays=self._send_to_relays,
            first=(session.raft.epoch << 32) + session.raft.nonce,
        )
        self.lookahead = Lookahead()
        self._asked = (0, 0)  # the term and the leader to which calls were sent
        self._asked_since = 0  # the tick in which they changed
        self._confirming: dict[int, _Confirming] = {}
        self._confirmations = 0
        self._extended = 0  # the last confirmation that `_extend_unconfirmed` has seen
        self._lead_proposed = (0, 0)  # term, tick
        self._resetting: dict[int, float] = {}  # the times at which resets of checkpoints were proposed, by lease
        self._suspended = False  # expiry is stopped by a CORRUPT alarm, which may have refused entries in flight
        self._proposed: dict[int, list[int]] = {}  # the leases that are being ended or reset, by number of the batch

    # ---- the turn

    def turn(self) -> None:
        """Advance the lease calls: as the lessor, request a confirmation of leadership; else send them to the leader.

        Then respond to the calls whose results are ready.
        """
        self._update_role()
        raft = self._raft
        if raft.status.term != self._asked[0] or raft.status.leader != self._asked[1]:
            self._asked = (raft.status.term, raft.status.leader)
            self._asked_since = raft.ticks
            self.calls.tick(None)  # the calls in flight may be lost with the previous leader
        if self._timer.leading:
            taken = self.calls.drain()
            if taken is not None:
                self._confirmations += 1
                self._confirming[self._confirmations] = _Confirming(taken[0], taken[1], self._clock())
                caller = Confirmation(b"", self._confirmations, Method.LEASE_KEEP_ALIVE)
                self._pending.add(Read(caller, b"", raft.ticks))
            if self._timer.busy(self._clock()):
                self._expire()
        elif raft.session and raft.status.leader != raft.member_id:
            self.calls.send(raft.ticks, has_leader=raft.status.leader != 0)
        self._reply(self.calls.ready(self._keyspace.applied[0]))

    @property
    def busy(self) -> bool:
        """Whether expired leases are waiting to be ended and the timer is not pausing, so that the next turn of the
        event loop should follow at once. False during a CORRUPT alarm."""
        return self._timer.busy(self._clock()) and not self._keyspace.alarms.corrupt

    @property
    def throttled(self) -> bool:
        """Whether expired leases are waiting for the timer's pause to end. False during a CORRUPT alarm.

        The timer pauses after each commit that ended leases, so that clients are served too. No event signals the end
        of the pause, so the process must poll while this is true.
        """
        return self._timer.throttled(self._clock()) and not self._keyspace.alarms.corrupt

    def tick(self, limit: int) -> None:
        """Do the periodic work: resend overdue requests to the lessor, and fail the calls that arrived at or before
        tick `limit`.

        On the lessor, also serve the calls that need not wait for a slow disk, and propose the expiries and checkpoints
        that are due.
        """
        raft = self._raft
        # Connections may still be recovering when a leader appears, so a request is then more likely lost than slow,
        # and is resent sooner.
        is_settled = raft.status.leader != 0 and raft.ticks - self._asked_since > raft.election_ticks
        self.calls.tick(raft.ticks - (raft.election_ticks if is_settled else raft.election_ticks // 3))
        self._confirm_ahead()
        for call in self.calls.expire(limit):
            self._replies.fail(call.caller, errors.TimedOut() if raft.status.leader else errors.NoLeader())
        self._expire()
        now = self._clock()
        checkpoints = self._timer.checkpoints(now)
        # Overdue checkpoints may be lost. Even an empty batch helps: once it is applied, no earlier one can be applied.
        if checkpoints or self._timer.checkpoints_overdue(now):
            number = self._checkpoint(checkpoints)
            self._timer.checkpoints_proposed(number, [id for id, _ in checkpoints], now)

    def _update_role(self) -> None:
        """Start or stop the timer when leadership has changed. A new leader first proposes itself as the lessor."""
        raft = self._raft
        if raft.status.leader != raft.member_id:
            self._stop()
            return
        term = raft.status.term
        if self._leases.lessor == (term, raft.member_id, raft.proposals.epoch):
            if not self._timer.leading:
                self._resetting.clear()
                self._timer.lead(self._clock())
            return
        self._stop()
        proposed_term, proposed_at = self._lead_proposed
        if proposed_term != term or raft.ticks - proposed_at > raft.election_ticks:
            self._lead_proposed = (term, raft.ticks)
            raft.propose(Method.LEASE_LEAD, pb.LeaseLead(term=term))

    def _stop(self) -> None:
        """Stop being the lessor. The calls that wait for a confirmation go to the next one."""
        if self._timer.leading:
            self._timer.stop()
            for confirming in self._confirming.values():
                self.calls.requeue(confirming.calls)
            self._confirming.clear()

    def on_commit(self, commit: Commit, number: int, seconds: float) -> None:
        """Pass a commit's lease changes to the timer, and pause expiry if the commit ended leases.

        Expiries and checkpoint resets in earlier batches of this process are retried if they have not taken effect,
        because those batches can no longer be applied. `number` is this process's last batch in the commit, or 0.
        `seconds` is the time that applying the commit took.
        """
        changes = commit.leases
        now = self._clock()
        self._timer.changed(changes, now)
        self._timer.batch_applied(number)
        self._proposed.pop(number, None)
        while self._proposed and next(iter(self._proposed)) < number:  # applied in this commit, or overtaken
            self.batch_refused(next(iter(self._proposed)))
        for id in changes.remaining:
            self._resetting.pop(id, None)
        # A TTL of None marks a lease that has ended.
        if changes.granted and None in changes.granted.values():
            self._timer.throttle(seconds, now)

    def batch_refused(self, number: int) -> None:
        """Retry the unfinished expiries and checkpoint resets of batch `number`, which can no longer take effect.

        Such batches are proposed with `once=True`. Otherwise they could be proposed again under a new number, and this
        method would not recognize their refusal.
        """
        ids = self._proposed.pop(number, [])
        self._timer.retry_expiries(ids)
        for id in ids:
            self._resetting.pop(id, None)

    def _expire(self) -> None:
        """Propose an entry that ends the next expired leases, if there are any. A CORRUPT alarm suspends this."""
        if self._keyspace.alarms.corrupt:  # every member would refuse the entry
            self._suspended = True
            return
        if self._suspended:
            self._suspended = False
            self._timer.retry_expiries()
        self._extend_unconfirmed()
        ended = self._timer.advance(self._clock())
        if ended:
            raft = self._raft
            expire = pb.LeaseExpire(term=raft.status.term, IDs=ended, applied=self._keyspace.applied[0])
            self._proposed[raft.propose(Method.LEASE_EXPIRE, expire, once=True)] = ended

    def _extend_unconfirmed(self) -> None:
        """Extend the leases whose renewals still wait for the confirmation of leadership.

        A lease whose renewal has arrived in time must not expire because the confirmation is slow. Most renewals are
        answered before the next decision about expiry, and never get here.
        """
        for number, confirming in self._confirming.items():
            if number > self._extended:
                self.calls.extend(confirming.calls, confirming.remotes, confirming.arrived)
        self._extended = self._confirmations

    def _checkpoint(self, checkpoints: list[tuple[int, int]]) -> int:
        """Propose these (lease ID, remaining seconds), where 0 seconds is a reset. Returns the number of the batch."""
        each = [pb.LeaseCheckpoint(ID=id, remaining_TTL=left) for id, left in checkpoints]
        term = self._raft.status.term
        request = pb.LeaseCheckpoints(term=term, checkpoints=each, applied=self._keyspace.applied[0])
        return self._raft.propose(Method.LEASE_CHECKPOINT, request, once=True)

    def _reset(self, ids: list[int]) -> None:
        """Propose to reset the checkpoints of these leases, unless this was proposed a short time ago."""
        now = self._clock()
        long_ago = now - PATIENCE_SECONDS
        missing = [id for id in dict.fromkeys(ids) if self._resetting.get(id, long_ago) <= long_ago]
        if missing:
            self._resetting.update(dict.fromkeys(missing, now))
            self._proposed[self._checkpoint([(id, 0) for id in missing])] = missing

    # ---- clients' calls

    def complete_grant(self, payload: bytes) -> bytes:
        """Fill in a LeaseGrantRequest before it is proposed, so that all members apply the same values.

        A missing ID becomes a random unused one, and a TTL below the minimum is raised to it.
        """
        request = parsed(pb.LeaseGrantRequest, payload)
        if request.ID and self._seconds_min <= request.TTL:
            return payload
        request.TTL = max(request.TTL, self._seconds_min)
        while not request.ID:
            id = self._rng.getrandbits(63)
            request.ID = 0 if id in self._leases.granted else id
        completed: bytes = request.SerializeToString()
        return completed

    def keep_alive(self, caller: Caller, payload: bytes) -> None:
        lease = protobuf.single_int_field(payload)
        if lease:
            # The fast path: the request has only the ID, whose encoded bytes are reused for the response.
            id_field = tags.LEASE_KEEP_ALIVE_RESPONSE_ID + payload[1:]
            self._add(Call(caller, KEEP_ALIVE, lease, False, self._raft.ticks, id_field))
        else:
            lease = parsed(pb.LeaseKeepAliveRequest, payload).ID
            self._add(Call(caller, KEEP_ALIVE, lease, False, self._raft.ticks))

    def time_to_live(self, caller: Caller, payload: bytes) -> None:
        request = parsed(pb.LeaseTimeToLiveRequest, payload)
        self._add(Call(caller, TIME_LEFT, request.ID, request.keys, self._raft.ticks))

    def list_leases(self, caller: Caller, payload: bytes) -> None:
        parsed(pb.LeaseLeasesRequest, payload)
        self._reader.add(caller, payload)

    def _add(self, call: Call) -> None:
        if not self.calls.add(call):
            raise errors.TooManyRequests

    def confirmed(self, caller: Confirmation) -> None:
        """Serve a group of lease calls: leadership was confirmed after they arrived, and the read index is applied."""
        self._serve(caller, self._keyspace.applied[0], ())

    def _confirm_ahead(self) -> None:
        """Serve lease calls before their read index is applied, if the entries up to it only wait for a slow disk.

        Leadership must be confirmed. Calls for a lease that one of those entries may change are postponed.
        """
        applied = self._keyspace.applied[0]
        known = self.lookahead.advance(applied)
        if known > applied and self._confirming:
            for read in self._pending.confirmed_upto(known):
                if isinstance(read.caller, Confirmation):
                    self._serve(read.caller, known, self.lookahead.unsettled)

    def _serve(self, caller: Confirmation, index: int, unsettled: Container[int]) -> None:
        """Respond to the group of calls that `caller` stands for, with the state of the leases as of entry `index`.

        Calls for the `unsettled` leases, which unapplied entries may change, are postponed.
        """
        self._update_role()
        confirming = self._confirming.pop(caller.id, None)
        if confirming is None:
            return  # `_confirm_ahead` has served the group, or this process is no longer the lessor
        self.calls.confirmed(confirming.calls, confirming.remotes, self._clock(), index, unsettled)
        self._reply(self.calls.ready(self._keyspace.applied[0]))
        self._metrics.leases_renewed.add(self.calls.renewed)
        self.calls.renewed = 0

    def unconfirmed(self, caller: Confirmation) -> None:
        """Queue a group of lease calls again, because leadership was not confirmed in time.

        `tick` fails the calls that have waited too long.
        """
        if confirming := self._confirming.pop(caller.id, None):
            self.calls.requeue(confirming.calls)

    def _reply(self, results: list[LeaseTime]) -> None:
        """Send the clients their results. A TimeToLive that asks for keys is completed later, by `read_keys`."""
        if not results:
            return
        header = self._replies.header(self._keyspace.revision)
        for call, left, granted in results:
            # ID and TTL have the same tags in a LeaseTimeToLiveResponse.
            body = call.id or protobuf.int_field(tags.LEASE_KEEP_ALIVE_RESPONSE_ID, call.lease)
            body += protobuf.int_field(tags.LEASE_KEEP_ALIVE_RESPONSE_TTL, left)
            if call.kind != KEEP_ALIVE:
                body += protobuf.int_field(tags.LEASE_TIME_TO_LIVE_RESPONSE_GRANTED_TTL, granted)
                if call.keys and left >= 0:
                    self._reader.read(call.caller, _LEASE.pack(call.lease) + body)
                    continue
            self._replies.send(call.caller, 0, header + body)

    # ---- reads of the store (cluster.apply.calls.routes.ReadHandler)

    def read_leases(self, caller: Caller, payload: bytes) -> Result | Scan:
        """The response to LeaseLeases, sorted by expiry as in etcd. Only the lessor knows of renewals;
        another member sorts by TTL."""
        return self._keyspace.read_in_slices(self._leases.listed(self._timer.expiry))

    def read_keys(self, caller: Caller, payload: bytes) -> Result | Scan:
        """The response to TimeToLive with keys.

        `payload` is the lease ID and the other response fields, from `_reply`.
        """
        (lease,) = _LEASE.unpack_from(payload)
        return self._keyspace.keys_of_lease(lease, payload[_LEASE.size :])

    # ---- other members

    def _send_request(self, number: int, body: bytes) -> None:
        self._raft.send(ForwardRequest(self._raft.status.session, number, body))

    def _send_to_relays(self, number: int, body: bytes) -> None:
        self._raft.send(RelayRequest(self._raft.status.session, number, body))

    def _send_response(self, member: int, number: int, body: bytes) -> None:
        self._raft.send(ForwardResponse(self._raft.status.session, member, number, body))
