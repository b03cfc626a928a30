"""A limit on concurrent calls. Cancelling one of thousands that wait takes O(1)."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable


class Slots[T]:
    """A semaphore with `count` slots. It calls `grant` with each item that gets one, in the order of their arrival."""

    def __init__(self, count: int, grant: Callable[[T], None]) -> None:
        self._count = count
        self._grant = grant
        self._holders: set[T] = set()
        self._waiting: OrderedDict[T, None] = OrderedDict()

    def request(self, item: T) -> None:
        if len(self._holders) < self._count:
            self._holders.add(item)
            self._grant(item)
        else:
            self._waiting[item] = None

    def release(self, item: T) -> None:
        """Pass on the item's slot, or end its wait for one."""
        if item not in self._holders:
            self._waiting.pop(item, None)
            return
        self._holders.remove(item)
        if self._waiting:
            self.request(self._waiting.popitem(last=False)[0])
