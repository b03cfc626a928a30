"""A counter: a number in a key. Compare-and-swap keeps concurrent additions from overwriting each other.

    Counter(client, "visits").add()

The client's session makes each addition count once, across lost connections and leader changes. If add() still raises
kvorum.Ambiguous, as after a timeout or through a client URL, which has no sessions, the addition may have been made.
The counter does not repeat it, because that could count twice.
"""

from __future__ import annotations

from kvorum import txn
from kvorum.core import api
from kvorum.core.interfaces import SyncClient
from kvorum.recipes.steps import Steps, run
from kvorum.txn import Key, to_bytes

__all__ = ["Counter"]


class BaseCounter:
    """The counter's steps, for both clients."""

    def __init__(self, name: Key) -> None:
        self._key = to_bytes(name)

    def _value(self) -> Steps[int]:
        text, _ = yield api.get(self._key)
        return int(text or b"0")

    def _add(self, amount: int) -> Steps[int]:
        text, meta = yield api.get(self._key)
        while True:
            new = int(text or b"0") + amount
            unchanged = txn.mod(self._key) == (meta.mod_revision if meta else 0)
            done, answers = yield api.transaction([unchanged], [txn.put(self._key, str(new))], [txn.get(self._key)])
            if done:
                return new
            text, meta = answers[0][0] if answers[0] else (None, None)


class Counter(BaseCounter):
    """A number that many clients add to. The key `name` holds it in decimal, and a missing key counts as 0."""

    def __init__(self, client: SyncClient, name: Key) -> None:
        super().__init__(name)
        self._client = client

    @property
    def value(self) -> int:
        """The number. Raises ValueError if the key holds something else."""
        return run(self._client, self._value())

    def add(self, amount: int = 1) -> int:
        """Add `amount` and return the new value. After Ambiguous, the addition may have been applied."""
        return run(self._client, self._add(amount))
