"""Mutants of broadcasts, in the watch process and in the client (see mutants.py)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from cluster.ipc.message_types import History
from cluster.watch.broadcast import HEAD, Groups, ParsedChange
from cluster.watch.session import ApplySession
from kvorum.core.watch import Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.results import WatchResponse
from storage.keyspace import Keyspace, WriteTxn
from storage.mvcc.range_tombstones import RangeTombstone
from tests.simulation.wrong_watches import WithMutantPart

# ---- the watch process


class _HidesWhatNobodyHeard(Groups):
    def publications(
        self, changes: Sequence[ParsedChange], last: int, header: bytes, now: int, spans: Sequence[RangeTombstone] = ()
    ) -> Iterator[bytes]:
        before = {group: group.last_event for group in self._by_topic.values() if not group.subscribed}
        yield from super().publications(changes, last, header, now, spans)
        for group, last_event in before.items():
            group.last_event = last_event


class NamesAFirstThatIsTooLow(WithMutantPart):
    """A publication claims to cover revisions from a time without subscribers."""

    kind = _HidesWhatNobodyHeard


class _GoesOn(Groups):
    def restart(self, first: int, head: int) -> None:
        pass


class DoesNotRestartItsGroups(WithMutantPart):
    """A publication claims to cover revisions between two sessions with apply."""

    kind = _GoesOn


class _SaysMoreThanItKnows(Groups):
    def subscribe(self, topic: bytes, head: int, now: int) -> bytes | None:
        return super().subscribe(topic, head + 1, now)


class ConnectsTooFar(WithMutantPart):
    """The answer to a subscription names a revision that has not arrived yet: progress before its events."""

    kind = _SaysMoreThanItKnows


class _SaysNothing(Groups):
    def subscribe(self, topic: bytes, head: int, now: int) -> bytes | None:
        super().subscribe(topic, head, now)
        return None


class AnswersNoSubscription(WithMutantPart):
    """Breaks no promise, because streams continue. test_scenarios.py finds it."""

    kind = _SaysNothing


class _TearsRevisions(Groups):
    def publications(
        self, changes: Sequence[ParsedChange], last: int, header: bytes, now: int, spans: Sequence[RangeTombstone] = ()
    ) -> Iterator[bytes]:
        for change in changes:
            yield from super().publications([change], change.revision, header, now, spans)


class TearsRevisions(WithMutantPart):
    """Publishes each event alone. The second one of a revision does not connect to the first (W4)."""

    kind = _TearsRevisions


class _ForgetsFilters(Groups):
    def publications(
        self, changes: Sequence[ParsedChange], last: int, header: bytes, now: int, spans: Sequence[RangeTombstone] = ()
    ) -> Iterator[bytes]:
        yield from super().publications([replace(change, kind=-1) for change in changes], last, header, now, spans)


class PublishesWhatNobodyWants(WithMutantPart):
    """Filters apply only to streams (W8)."""

    kind = _ForgetsFilters


class _LosesTheLastOfMany(Groups):
    def publications(
        self, changes: Sequence[ParsedChange], last: int, header: bytes, now: int, spans: Sequence[RangeTombstone] = ()
    ) -> Iterator[bytes]:
        few = [change for change in changes if change.revision < last] or changes
        yield from super().publications(few, last, header, now, spans)


class PublishesTooFar(WithMutantPart):
    """A publication of several revisions claims to cover one that it does not contain."""

    kind = _LosesTheLastOfMany


class _LosesTheEndOfASlice(ApplySession):
    def on_history(self, item: History) -> None:
        if item.changes:
            last = item.changes[-1].revision
            item = item._replace(changes=[change for change in item.changes if change.revision < last])
        super().on_history(item)


class LosesTheEndOfASlice(WithMutantPart):
    """Drops the last revision of each slice of history."""

    kind = _LosesTheEndOfASlice


class ForgetsWhatWasBefore(Keyspace):
    """Reports changes without previous values although a watcher wants them (W8)."""

    def begin(self, *, prev: bool = True) -> WriteTxn:
        return super().begin(prev=False)


# ---- the client


class TakesAnyPublication(WatchChannel):
    """Takes a publication that begins too late as if it connected (T7)."""

    def published(self, connection: Connection, frame: bytes, now: float) -> None:
        topic, _, last = HEAD.unpack_from(frame)
        super().published(connection, HEAD.pack(topic, 0, last) + frame[HEAD.size :], now)


class ResumesTooLate(WatchChannel):
    """Resumes one revision too late."""

    def _open(self, watch: Watch) -> None:
        watch.next += watch.topic != b"" or watch.stream > 0
        super()._open(watch)


class ResumesTooEarly(WatchChannel):
    """Resumes one revision too early."""

    def _open(self, watch: Watch) -> None:
        watch.next -= watch.next > 1 and watch.stream > 0
        super()._open(watch)


class HearsTwice(WatchChannel):
    """Delivers events from the first publication again that the stream has delivered."""

    def _advance(self, watch: Watch, whole: WatchResponse | None, last: int, size: int) -> None:
        if whole is not None and watch.next <= last:
            watch.next = 0
        super()._advance(watch, whole, last, size)


class StaysWithTheSilent(WatchChannel):
    """The watch stays subscribed to a topic that has fallen silent."""

    def _leave_silent_topics(self, now: float) -> None:
        for topic in self._topics.values():
            topic.published_at = now


class StaysSubscribed(WatchChannel):
    """After a new connection, perhaps to another member, the watch waits for publications of the previous one."""

    def _leave(self, connection: Connection) -> None:
        subscribed = [watch for watch in self._watches if watch.state.value == "subscribed"]
        super()._leave(connection)
        for watch in subscribed:
            watch.state = type(watch.state)("subscribed")
