"""A counter: a number in a key. Compare-and-swap keeps concurrent additions from overwriting each other.

    Counter(client, "visits").add()

No addition counts twice. If add() raises kvorum.Ambiguous, the addition may have been made. That happens after a
timeout. Through a client URL, which has no sessions, it can also follow a lost response: the key does not show which
client has written a number.
"""

from __future__ import annotations

from time import monotonic

from kvorum import txn
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import CallDeadline, Steps, WatchOnce, run
from kvorum.core import api
from kvorum.core.ending import ClientClosed
from kvorum.errors import KvorumError
from kvorum.recipes.writes import Write
from kvorum.txn import Key, to_bytes

__all__ = ["Counter"]


class BaseCounter:
    """The steps of a Counter, shared by the synchronous and the asyncio version."""

    def __init__(self, name: Key) -> None:
        self._key = to_bytes(name)

    def _value(self) -> Steps[int]:
        text, _ = yield api.get(self._key)
        return int(text or b"0")

    def _add(self, amount: int) -> Steps[int]:
        """Add `amount` by compare-and-swap, repeat that while other clients interfere, and return the new value.

        If a response was lost and the repeated write fails its comparison, the first write may be the cause. Then this
        raises Ambiguous, unless the history shows that the key's next change has not written the new value.
        """
        text, meta = yield api.get(self._key)
        while True:
            new = int(text or b"0") + amount
            unchanged = txn.mod(self._key) == (meta.mod_revision if meta else 0)
            request = api.transaction([unchanged], [txn.put(self._key, str(new))], [txn.get(self._key)])
            write = Write(request)
            # resolve() repeats a write whose response was lost, and keeps that error in `write.doubt`. The creation of
            # the key is sent only once, because a late copy could bring back a deleted key (kvorum.recipes.writes).
            done, responses = (yield from write.resolve()) if meta else (yield request)
            if done:
                return new
            if write.doubt and (yield from self._may_have_become(new, meta.response_header.revision)):
                raise write.doubt
            text, meta = responses[0][0] if responses[0] else (None, None)

    def _may_have_become(self, number: int, revision: int) -> Steps[bool]:
        """Whether the key's first change after `revision` has written `number`. Also true if that is unknown."""
        until = yield CallDeadline(monotonic())
        try:
            changes = yield WatchOnce(self._key, until, {"start_revision": revision + 1})
        except KvorumError, ClientClosed:
            return True
        return changes is None or not changes.events or changes.events[0].value == b"%d" % number


class Counter(BaseCounter):
    """A number that many clients add to. The key `name` holds it in decimal, and a missing key counts as 0."""

    def __init__(self, client: SyncClient, name: Key) -> None:
        super().__init__(name)
        self._client = client

    @property
    def value(self) -> int:
        """The counter's current value. Raises ValueError if the key holds no number."""
        return run(self._client, self._value())

    def add(self, amount: int = 1) -> int:
        """Add `amount` and return the new value. If this raises Ambiguous, the addition may have been applied."""
        return run(self._client, self._add(amount))
