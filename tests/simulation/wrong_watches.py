"""Mutants of the watch process's streams (see mutants.py)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from cluster.watch.broadcast import ParsedChange, event_field
from cluster.watch.clients import WatchClients
from cluster.watch.delivery import Delivery
from cluster.watch.encoding import encode_response
from cluster.watch.streams import Parcel, Response, Watcher, WatcherState
from cluster.watch.watchd import Watchd


class WithMutantPart(Watchd):
    """Turns the part that `kind` derives from into a `kind`. It stays the same object, because other parts hold it."""

    kind: type

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        (part,) = [one for one in vars(self).values() if type(one) is self.kind.__base__]
        part.__class__ = self.kind


class _Drops(WatchClients):
    def send(self, *arguments: Any) -> bool:
        super().send(*arguments)
        return True


class DropsWhenFull(WithMutantPart):
    """Drops events if a watcher's connection is full (T7)."""

    kind = _Drops


class _BelievesItIsSynced(Delivery):
    def place(self, watcher: Watcher) -> None:
        self.clients.set_state(watcher, WatcherState.SYNCED, self.synced.bundle(watcher.stream.client, watcher.spec))


class BelievesItIsSynced(WithMutantPart):
    """Sends new events to a watcher that still needs older ones."""

    kind = _BelievesItIsSynced


class _TellsTooEarly(Delivery):
    def is_at(self, watcher: Watcher, revision: int) -> bool:
        return True

    def place(self, watcher: Watcher) -> None:
        super().place(watcher)
        if watcher.progress:
            self.notify_progress(watcher)


class TellsOfProgressTooEarly(WithMutantPart):
    """Sends progress notifications before the stream has sent all events (etcd #15220)."""

    kind = _TellsTooEarly


class _CutsWithinARevision(Delivery):
    def _is_whole(self, watcher: Watcher, parcel: Parcel) -> bool:
        return False

    def _encode(
        self, watcher: Watcher, changes: Sequence[ParsedChange], header: bytes
    ) -> Iterable[tuple[list[Response], int]]:
        for change in changes:
            yield [encode_response(header, watcher.id, [event_field(change, watcher.prev_kv)])], change.revision


class CutsWithinARevision(WithMutantPart):
    """Splits responses in the middle of a revision."""

    kind = _CutsWithinARevision
