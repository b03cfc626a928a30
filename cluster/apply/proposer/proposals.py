"""This member's pending proposals, with the callers that wait for them.

    add ──▶ pending ──complete──▶ its callers get the results
              │  ▲
              │  └── sent again: there is a new leader, connection or raft process, or the retry time has passed
              ├── a higher number was applied first: the batch can never be applied, and gets a new number
              ├── only its first records were applied (storage/mvcc/limits.py): the rest becomes a new batch
              ├── its only attempt was refused: certainly not applied
              └── timed out: perhaps applied; certainly not if it was never sent

The *epoch* is a counter in the data directory that rises with each start of the process. A *record* is one request.

A *batch* of writes is one log entry. Its header has the member ID, the epoch of this process, and a number. A batch can
be sent again under the same number, because the store applies the numbers of an epoch only in ascending order, and so
each at most once (storage/state/write_txn.py). For the same reason a batch can never be applied after a higher number
of the same epoch. Only then does it get a new number.

If the member runs on an old copy of its data directory, an earlier process that the copy does not know of (a
*forgotten* process) can have used the same epoch, or a higher one. Its batches can be committed at any time, also after
this process has caught up. Two rules cover that:

- The number in a header is this process's nonce (cluster/datadir/epochs.py) plus the batch's number. So a forgotten
  batch is not mistaken for a pending one, except with a probability of 2**-61 for each batch of the two processes.
- Once the store has applied a forgotten batch that is beyond those of this process, it skips all pending ones. They are
  then proposed again in a higher epoch.

Pure.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cluster.apply.proposer.callers import SHORT, Caller, Write
from storage.mvcc import limits
from storage.proposal_format import PROPOSAL_HEAD, TIME_BYTES, origin_of, pack_proposal, time_in, time_record

_TIME_AT: Final = PROPOSAL_HEAD + len(limits.MARK)


class Load:
    """A batch's expected cost and its writes, for the queue that limits the work in flight.

    `lane` is the class of writes whose limit the cost counts towards (cluster/apply/writes/write_queue.py). `writes` is
    keyed by the position of each write's caller in the batch.
    """

    def __init__(self, cost: int, lane: int, writes: dict[int, Write]) -> None:
        self.cost = cost
        self.lane = lane
        self.writes = writes

    def after(self, applied: int) -> Load:
        """The load of the records that follow the first `applied` ones. It keeps the whole cost."""
        writes = {at - applied: write for at, write in self.writes.items() if at >= applied}
        return Load(self.cost, self.lane, writes)


_NO_LOAD: Final = Load(0, SHORT, {})


class Pending:
    """A batch whose result is not known yet.

    `arrived` and `sent` are ticks. `attempts` counts the sends that may have reached the leader. `lost` counts those of
    them whose connection has been replaced since, which do not lengthen the retry time. A batch that is proposed `once`
    never gets a new number.
    """

    __slots__ = ("arrived", "attempts", "callers", "data", "load", "lost", "number", "once", "sent")

    def __init__(self, number: int, data: bytes, callers: list[Caller], arrived: int, once: bool, load: Load) -> None:
        self.number = number
        self.data = data
        self.callers = callers
        self.arrived = arrived
        self.once = once
        self.load = load
        self.sent = arrived
        self.attempts = 0
        self.lost = 0

    @property
    def timed(self) -> bool:
        return self.data.startswith(limits.MARK, PROPOSAL_HEAD) and time_in(self.data, _TIME_AT) > 0

    def records(self) -> bytes:
        """The batch's own records, without what `Proposals.add` puts first: the header, the record that enables the
        cost limits, and the time."""
        if self.timed:
            return self.data[_TIME_AT + TIME_BYTES :]
        return self.data[PROPOSAL_HEAD:].removeprefix(limits.MARK)


class Proposals:
    """All pending batches of one process, by number.

    Args:
      nonce: added to the number in each header.
      send: sends (number, data) to the raft process. Returns False if there is no leader.
      retry_ticks: a batch is sent again after this time without a result. The time doubles with each attempt.
      limited: whether all members implement storage/mvcc/limits.py, so that entries can request those limits.
      time_ms: the time for an entry, or 0 unless all members can apply one. Each attempt has a new time.
      level: the feature level for an entry with a time.
    """

    def __init__(
        self,
        member: int,
        epoch: int,
        nonce: int,
        send: Callable[[int, bytes], bool],
        retry_ticks: int,
        limited: Callable[[], bool] = lambda: False,
        time_ms: Callable[[], int] = lambda: 0,
        level: Callable[[], int] = lambda: 0,
    ) -> None:
        self._member = member
        self.epoch = epoch
        """The epoch of the pending batches."""
        self._nonce = nonce
        self._retry_ticks = retry_ticks
        self._propose = send
        self._limited = limited
        self._time_ms = time_ms
        self._level = level
        self._number = 0
        self._pending: OrderedDict[int, Pending] = OrderedDict()
        self.bytes = 0
        """The size of all pending batches."""
        self.costs = [0, 0, 0]
        """The total expected cost of the pending batches in each lane: SHORT, LONG and RANGED (callers.py)."""
        self.counts = [0, 0, 0]
        """The number of pending batches in each lane: SHORT, LONG and RANGED (callers.py)."""

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def requests(self) -> int:
        """The number of requests in all pending batches."""
        return sum([len(pending.callers) for pending in self._pending.values()])

    def load_of(self, number: int) -> Load:
        pending = self._pending.get(number)
        return _NO_LOAD if pending is None else pending.load

    def add(
        self, batches: Sequence[bytes], callers: list[Caller], now: int, *, once: bool = False, load: Load = _NO_LOAD
    ) -> int:
        """Propose the encoded records in `batches` as one batch, and return its number.

        A batch that is proposed `once` never gets a new number. So when a higher number has been applied, the batch has
        been applied before it, or never will be.
        """
        self._number += 1
        mark = limits.MARK if self._limited() else b""
        if mark and (time_ms := self._time_ms()):
            mark += time_record(time_ms, self._level())
        data = pack_proposal(self._member, self.epoch, self._nonce + self._number, mark, *batches)
        pending = Pending(self._number, data, callers, now, once, load)
        self._pending[pending.number] = pending
        self.bytes += len(data)
        self._count(load, 1)
        self._send(pending, now)
        return pending.number

    def number_of(self, data: bytes) -> int:
        """The number of the batch in an entry with this data; 0 unless this process has proposed it in this epoch."""
        origin, epoch, in_header = origin_of(data)
        if origin != self._member or epoch != self.epoch:
            return 0
        number = in_header - self._nonce
        return number if 0 < number <= self._number else 0

    def is_overtaken_by(self, epoch: int, in_header: int) -> bool:
        """Whether a batch of this member with this epoch and header number sorts after all batches of this process.

        Such a batch is a forgotten process's. Once the store has applied it, it skips all pending batches.
        """
        return epoch > self.epoch or (epoch == self.epoch and in_header > self._nonce + self._number)

    def move_to(self, epoch: int, now: int) -> None:
        """Continue in a higher epoch, and propose the pending batches again in it, except those proposed `once`.

        The caller must know that the store will skip all of them (`is_overtaken_by`). Else they could apply twice.
        """
        self.epoch = epoch
        for pending in list(self._pending.values()):
            self._replace_overtaken(pending, now)

    def complete(self, number: int, now: int, rest: bytes = b"", applied: int = 0) -> list[Caller]:
        """Remove batch `number`, which was applied. Returns its callers in record order, or none if it has expired.

        Pending batches with lower numbers can no longer be applied. They get new numbers, except those that were
        proposed `once`. With a `rest`, only the first `applied` records were applied, and only their callers are
        returned. The others wait for a new batch.
        """
        while len(self._pending) > (number in self._pending):  # other batches are pending
            first = next(iter(self._pending.values()))
            if first.number >= number:
                break
            self._replace_overtaken(first, now)
        pending = self._pending.get(number)
        if pending is None:
            return []
        self._remove(pending)
        if not rest:
            return pending.callers
        self._add_again(pending, rest, applied, now)
        return pending.callers[:applied]

    def _replace_overtaken(self, pending: Pending, now: int) -> None:
        self._remove(pending)
        if not pending.once:
            self._add_again(pending, pending.records(), 0, now)

    def _add_again(self, earlier: Pending, batch: bytes, applied: int, now: int) -> None:
        """Propose records in a new batch, because the old one can no longer apply them. They keep its deadline."""
        number = self.add([batch], earlier.callers[applied:], now, load=earlier.load.after(applied))
        self._pending[number].arrived = earlier.arrived

    def rejected(self, number: int, now: int, *, final: bool) -> list[Caller]:
        """Handle the refusal of an attempt to propose batch `number`. Returns the callers whose requests have failed.

        If it was the only attempt, the batch is certainly not in the log. Then a `final` refusal removes the batch and
        returns its callers. After any other refusal the batch waits for the next leader.
        """
        pending = self._pending.get(number)
        if pending is None or pending.attempts != 1:
            return []
        if final:
            self._remove(pending)
            return pending.callers
        pending.attempts = 0
        pending.sent = now
        return []

    def resend(self, now: int, *, all: bool) -> None:
        """Send the overdue batches again or, with `all`, every pending batch.

        A batch is overdue after `retry_ticks`, doubled for each attempt up to six. If a later batch is applied before
        an earlier one, the earlier one gets a new number.
        """
        for pending in self._pending.values():
            if all or now - pending.sent >= self._retry_ticks << min(pending.attempts - pending.lost, 6):
                if pending.timed and (time_ms := self._time_ms()):  # replace the batch's time with the current one
                    record = time_record(time_ms, self._level())
                    pending.data = b"".join([pending.data[:_TIME_AT], record, pending.records()])
                self._send(pending, now)

    def resend_lost(self, now: int) -> None:
        """Send all batches again on a new connection. Their retry time starts over, because the earlier attempts do not
        show that the leader is slow."""
        self.resend(now, all=True)
        for pending in self._pending.values():
            pending.lost = max(0, pending.attempts - 1)

    def follow_up(self, now: int) -> None:
        """Propose an empty batch, because raft has declined to send a batch to the same leader a second time.

        If the first copies are only slow, they are applied before the empty batch. If they are lost, it overtakes them,
        and they are proposed again under new numbers. Nothing is proposed if the newest batch has not been resent,
        because that batch has the same effect.
        """
        if self.requests and next(reversed(self._pending.values())).attempts > 1:
            self.add([], [], now)

    def expire(self, limit: int) -> Iterable[Pending]:
        """Remove and yield the batches that arrived at or before tick `limit`, in the order of their numbers."""
        for pending in [each for each in self._pending.values() if each.arrived <= limit]:
            self._remove(pending)
            yield pending

    def release_resendable(self) -> list[tuple[Caller, bool]]:
        """Remove the callers whose clients can safely resend their writes to another member.

        Returns each such caller, and whether its write may still be applied. A batch with other callers stays.
        """
        released: list[tuple[Caller, bool]] = []
        for pending in list(self._pending.values()):
            callers = pending.callers
            resendable = [caller for caller in callers if caller.resendable]
            if not resendable:
                continue
            stays = len(resendable) < len(callers)
            if stays:  # keep the callers' positions, with placeholders that get no response
                pending.callers = [Caller(b"", 0, each.method) if each.resendable else each for each in callers]
            else:
                self._remove(pending)
            released += [(caller, stays or pending.attempts > 0) for caller in resendable]
        return released

    def _send(self, pending: Pending, now: int) -> None:
        if self._propose(pending.number, pending.data):
            pending.attempts += 1
            pending.sent = now

    def _remove(self, pending: Pending) -> None:
        del self._pending[pending.number]
        self.bytes -= len(pending.data)
        self._count(pending.load, -1)

    def _count(self, load: Load, change: int) -> None:
        self.costs[load.lane] += change * load.cost
        self.counts[load.lane] += change
