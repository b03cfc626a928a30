"""Handles requests of the watch process for history that the store cannot read.

    request ──StoreDamaged──▶ held ──the store is replaced, and this process ends──▶ the watchers resume without a gap
                                └──no replacement is on its way for WAIT_ELECTIONS──▶ the revision counts as compacted

The watch process requests the oldest missing revision first, so a held request also delays the watchers that need later
ones. Clients already handle a compacted revision as a loss of events: they list the keys again. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.watch_feed import WatchFeed
from cluster.ipc.message_types import History, HistoryRequest, Message, RevisionPart, RevisionRequest
from storage.engine.rocks_errors import StoreDamaged

WAIT_ELECTIONS = 5


class DamagedHistory:
    def __init__(
        self, feed: WatchFeed, health: StoreHealth, send: Callable[[Message], None], election_ticks: int
    ) -> None:
        self._feed = feed
        self._health = health
        self._send = send
        self._wait_ticks = WAIT_ELECTIONS * election_ticks
        self._waited = 0
        self._held: dict[type, Message] = {}  # the watch process has one request of each type in flight
        self._failed_revision: RevisionRequest | None = None

    def handle(self, request: HistoryRequest | RevisionRequest, term: int) -> None:
        """Pass a request of the watch process to the WatchFeed.

        If the store cannot read the first requested revision, report the damage, and keep a "compacted" response for
        `tick` to send.
        """
        if isinstance(request, RevisionRequest) and request == self._failed_revision:
            return  # its iterator has ended with the error, so the next part would look like the last one
        try:
            self._feed.handle(request, term)
        except StoreDamaged as damage:
            self._health.found(damage)
            if isinstance(request, RevisionRequest):
                self._failed_revision = request
                # The last part, without changes, and with a compaction revision just above the requested one.
                self._held[RevisionPart] = RevisionPart(*request, 0, request.revision + 1, [])
            elif request.bytes_max > 1:  # the damage may be in a later revision than the first
                self.handle(request._replace(bytes_max=1, selection=b""), term)
            else:
                session, id, first = request[:3]
                # No revision is covered, and the compaction revision is just above `first`.
                self._held[History] = History(session, id, first, first - 1, first + 1, [])

    def tick(self, *, replacing: bool) -> None:
        """Respond "compacted" to the held requests once they have waited for WAIT_ELECTIONS election timeouts.

        The time does not count while `replacing`, which means that a snapshot is being received.
        """
        if not self._held or replacing:
            return
        self._waited += 1
        if self._waited >= self._wait_ticks:
            for response in self._held.values():
                self._send(response)
            self._held.clear()
