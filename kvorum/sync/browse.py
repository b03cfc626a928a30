"""history(), ls() and du() of the synchronous client. kvorum.core.browse has their logic."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from kvorum._client.iterators import guarded
from kvorum.core import browse
from kvorum.core.api import Request
from kvorum.core.browse import DiskUsage, History, Plan, Usage
from kvorum.errors import KvorumError
from kvorum.txn import Key

T = TypeVar("T")


def pages[T](call: Callable[[Request[Any]], Any], plan: Plan[T]) -> Iterator[T]:
    """Send the plan's requests with `call`, and yield its pages.

    A plan is a generator that yields both requests and pages of results. It is sent each request's response or error.
    """
    try:
        step = next(plan)
        while True:
            if not isinstance(step, Request):
                yield step
                step = next(plan)
                continue
            try:
                response = call(step)
            except KvorumError as error:
                step = plan.throw(error)
            else:
                step = plan.send(response)
    except StopIteration:
        return


@guarded
def _names(listing: Iterator[Any]) -> Iterator[bytes]:
    for page in listing:
        yield from page.names


class BrowseMethods(ABC):
    """The client's history(), ls() and du(). Each can send many requests, and `timeout` applies to each request."""

    @abstractmethod
    def call(self, request: Request[T]) -> T: ...

    def history(
        self, key: Key, *, limit: int = browse.VERSIONS, revision: int = 0, timeout: float | None = None
    ) -> History:
        """The versions of a key, newest first, across deletions and back to the last compaction.

        Args:
          limit: the most versions to return. 0 returns all.
          revision: begin at this revision. 0 is the latest.
        Raises:
          EmptyKey, FutureRevision, PermissionDenied.
        """
        return browse.joined(list(pages(self.call, browse.history_pages(key, revision, limit, timeout))))

    def ls(self, prefix: Key = b"", *, separator: Key = b"/", timeout: float | None = None) -> Iterator[bytes]:
        """Iterate over the full names of the keys and folders one level below `prefix`, in key order.

        A folder's name ends with the separator. A prefix without the trailing separator selects the key and the folder
        of that name or, if neither exists, the names that begin with it. Keys that the user may not read are left out.

        Raises:
          PermissionDenied: the user may read no key with this prefix.
        """
        return _names(pages(self.call, browse.list_pages(prefix, separator, timeout)))

    def du(
        self,
        prefix: Key = b"",
        *,
        separator: Key = b"/",
        limit: int = browse.CHILDREN,
        largest: int = browse.LARGEST,
        on_child: Callable[[Usage], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
        timeout: float | None = None,
    ) -> DiskUsage:
        """The space that the children of `prefix` occupy, including deleted keys. It selects and raises like ls().

        Args:
          limit: how many of the largest children to return.
          largest: how many of the largest keys to return, at most 1000.
          on_child: called for every child, in key order, regardless of `limit`.
          progress: called after each page with the number of keys so far, and an estimate of all (0: unknown).
        """
        totals = browse.UsageTotals(prefix, limit, largest, on_child, progress)
        for page in pages(self.call, browse.usage_pages(prefix, separator, largest, timeout)):
            totals.add(page)
        return totals.finish()
