"""A dict of the keys under a prefix, kept up to date by a watch.

    settings = View(client, "config/")
    settings[b"color"]                      # reads memory, not the cluster
    settings.on_change(lambda changed: reload(changed))

The view always shows the complete state at one revision (`revision`), so changes of one revision appear together. It
lags behind the cluster by the watch latency. After a write of your own, wait(revision) waits until the view
shows it. If the history that the watch needs was compacted, the view reads all keys again. It never goes back to an
older revision.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping

from kvorum import etcd_pb2 as pb
from kvorum.core.interfaces import SyncClient, SyncWatch
from kvorum.core.watch import WatchOptions
from kvorum.errors import Ambiguous, Compacted, Unavailable
from kvorum.results import DeleteEvent, WatchResponse
from kvorum.txn import Key, to_bytes

__all__ = ["View"]

RETRY_SECONDS = 0.5

Changed = Callable[[dict[bytes, bytes | None]], object]


class BaseView(Mapping[bytes, bytes]):
    """The state of a view, for both clients. `_notify` sets the revision and wakes the waiters."""

    def __init__(self, prefix: Key, on_change: Changed | None) -> None:
        self._prefix = to_bytes(prefix)
        self._kvs: dict[bytes, pb.KeyValue] = {}
        self._callbacks: list[Changed] = [] if on_change is None else [on_change]
        self.revision = 0
        """The revision whose state the view shows."""

    def _notify(self, revision: int) -> None:
        raise NotImplementedError

    def _begin(self, found: pb.RangeResponse) -> WatchOptions:
        """Replace the contents with the keys that were read. Returns the options of the watch that follows them."""
        cut = len(self._prefix)
        fresh = {kv.key[cut:]: kv for kv in found.kvs}
        changed: dict[bytes, bytes | None] = dict.fromkeys(self._kvs.keys() - fresh.keys())
        for key, kv in fresh.items():
            before = self._kvs.get(key)
            if before is None or before.mod_revision != kv.mod_revision:
                changed[key] = kv.value
        self._show(fresh, found.header.revision, changed if self.revision else {})
        return {"start_revision": found.header.revision + 1, "progress_notify": True}

    def _follow(self, what: WatchResponse) -> None:
        fresh = dict(self._kvs)
        changed: dict[bytes, bytes | None] = {}
        cut = len(self._prefix)
        for event in what.events:
            key = event.key[cut:]
            if isinstance(event, DeleteEvent):
                fresh.pop(key, None)
                changed[key] = None
            else:
                fresh[key] = event.kv
                changed[key] = event.value
        self._show(fresh, what.revision, changed)

    def _show(self, kvs: dict[bytes, pb.KeyValue], revision: int, changed: dict[bytes, bytes | None]) -> None:
        """Install a new state. The callbacks run before the waiters are woken, so they have run when wait() returns."""
        self._kvs = kvs
        self._tell(changed, max(self.revision, revision))

    def _tell(self, changed: dict[bytes, bytes | None], revision: int) -> None:
        if changed:
            for callback in self._callbacks:
                callback(changed)
        self._notify(revision)

    def on_change(self, callback: Changed) -> None:
        """After each change, call `callback` with a dict of the changed keys and their values. A deleted key has None.

        The callback runs in the view's own thread or task. If it raises, the view ends. With the asyncio client, it
        may be `async`.
        """
        self._callbacks.append(callback)

    def meta(self, key: Key) -> pb.KeyValue | None:
        """The KeyValue of a key, with its revisions, version and lease. None if it does not exist."""
        return self._kvs.get(to_bytes(key))

    def __getitem__(self, key: Key) -> bytes:
        return self._kvs[to_bytes(key)].value

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._kvs)

    def __len__(self) -> int:
        return len(self._kvs)


class View(BaseView):
    """A view for the synchronous client. The constructor reads all keys. Any thread may read the view.

    The view's keys have the prefix removed.

    Args:
      on_change: a callback as for on_change(), registered before the watch starts.
    """

    def __init__(self, client: SyncClient, prefix: Key, *, on_change: Changed | None = None) -> None:
        super().__init__(prefix, on_change)
        self._client = client
        self._changed = threading.Condition()
        self._closed = False
        self._responses, self._cancel = self._read()
        self._thread = threading.Thread(target=self._run, name="kvorum-view", daemon=True)
        self._thread.start()

    def _read(self) -> SyncWatch:
        options = self._begin(self._client.get_prefix_response(self._prefix))
        return self._client.watch_prefix_response(self._prefix, **options)

    def _run(self) -> None:
        while not self._closed:
            try:
                for response in self._responses:
                    self._follow(response)
                return  # cancelled
            except Compacted:
                if not self._reload():
                    return

    def _reload(self) -> bool:
        """After a compaction: read all keys again as soon as a node responds. False if the view was closed."""
        while not self._closed:
            try:
                self._responses, self._cancel = self._read()
            except (Unavailable, Ambiguous):
                time.sleep(RETRY_SECONDS)
            else:
                if self._closed:
                    self._cancel()
                return True
        return False

    def _notify(self, revision: int) -> None:
        with self._changed:
            self.revision = revision
            self._changed.notify_all()

    def wait(self, revision: int, timeout: float | None = None) -> bool:
        """Wait until the view shows all changes up to `revision`. False after `timeout` seconds, or if it is closed.

        Use the revision of a write under the prefix. For any other revision, the view may have to wait for the next
        change.
        """
        with self._changed:
            self._changed.wait_for(lambda: self.revision >= revision or self._closed, timeout)
            return self.revision >= revision

    def wait_for(self, true: Callable[[Mapping[bytes, bytes]], bool], timeout: float | None = None) -> bool:
        """Wait until `true(view)`. False after `timeout` seconds, or if the view is closed."""
        with self._changed:
            self._changed.wait_for(lambda: self._closed or true(self), timeout)
            return true(self)

    def close(self) -> None:
        """Stop following changes. The view keeps its last state."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        self._cancel()
        if self._thread is not threading.current_thread():
            self._thread.join()

    def __enter__(self) -> View:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
