"""One page of the keys and folders below a prefix, with their counts, sizes and the beginning of their values.

Slashes divide keys into folders. A *name* is a key, or a folder's prefix up to and including its slash. A *preview* is
the beginning of a value, as the listing shows it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import run
from kvorum.core import api
from kvorum.core.browse import Usage
from kvorum.ctl.values import view
from kvorum.sync.client import Client
from kvorum.undo.reading import Stream
from kvorum.wire import Method

PAGE_NAMES = 100
SKIPPED_KEYS_MAX = 500
"""How many keys inside one subfolder Lister._walk() reads and discards before it starts a new request after that
subfolder. Up to this number, reading them is cheaper than the extra round trip."""
FETCHED_BYTES_MAX = 4 << 20
"""How many bytes of values are fetched for previews while one page is rendered. The page's next refresh fetches more of
the missing previews."""
FETCHED_TOGETHER = 8
PREVIEWS_MAX = 2000
FOLDERS_MAX = 100_000


class Preview(NamedTuple):
    text: str
    size: int
    lease: int


class Folder(NamedTuple):
    """A folder in a listing. `keys` is the number of its keys: None at a past revision, and if the user may not read
    all of them."""

    name: bytes
    keys: int | None


class Key(NamedTuple):
    name: bytes
    revision: int
    preview: Preview | None


class Page(NamedTuple):
    """One page of a listing. `following` is the first name of the next page, if there is one."""

    rows: list[Folder | Key]
    keys: int | None
    following: bytes
    partial: bool


class Lister:
    """Reads the pages of listings. It keeps previews, so that a refresh fetches only changed values. Thread-safe."""

    def __init__(self, client: Client, is_etcd: bool) -> None:
        self._client = client
        self._is_etcd = is_etcd
        self._lock = threading.Lock()
        self._previews: dict[tuple[bytes, int], Preview] = {}

    def page(self, prefix: bytes, first: bytes, revision: int) -> Page:
        """The page of names below `prefix` that begins at `first`. At a past `revision` it has no counts, because a
        count there can visit every key."""
        if self._is_etcd or revision:
            listed = list(islice(self._walk(prefix, first, revision), PAGE_NAMES + 1))
            partial = False
        else:
            listed, partial = self._names(prefix, first)
        names = listed[:PAGE_NAMES]
        following = listed[PAGE_NAMES] if len(listed) > PAGE_NAMES else b""
        folders = [name for name in names if b"/" in name[len(prefix) :]]
        keys = [name for name in names if b"/" not in name[len(prefix) :]]
        total, *counts = [None] * (1 + len(folders)) if revision else self._counts([prefix, *folders])
        rows: list[Folder | Key] = [*map(Folder, folders, counts, strict=True), *self._keys(keys, revision)]
        return Page(rows, total, following, partial)

    def _names(self, prefix: bytes, first: bytes) -> tuple[list[bytes], bool]:
        """Read more than a page of names from `first` on, or all that remain, with kvorum's List request. Returns them,
        and whether the user may read only a part of the range."""
        request = pb.ListRequest(prefix=prefix, cursor=first)
        names: list[bytes] = []
        while True:
            payload = request.SerializeToString()
            page = self._client.call(api.Request(Method.LIST, payload, pb.ListResponse.FromString, True, None))
            names += page.names
            if not page.cursor or len(names) > PAGE_NAMES:
                return names, page.partial
            request.cursor = page.cursor

    def _walk(self, prefix: bytes, first: bytes, revision: int) -> Iterator[bytes]:
        """Yield the names below `prefix`, from `first` on, by streaming its keys. This is for etcd and for past
        revisions, where kvorum's List request is not available.

        In a large subfolder it abandons the stream, and starts another after that subfolder. Range reads with a limit
        are not used, because each would count the whole range.
        """
        start, end = txn.prefix_range(prefix)
        start = max(start, first)
        while end == b"\0" or start < end:
            stream = Stream(start, end, revision, keys_only=True)
            skipped = 0
            while skipped <= SKIPPED_KEYS_MAX:
                kvs = run(self._client, stream.page())
                if kvs is None:
                    return
                for kv in kvs:
                    if kv.key < start:
                        skipped += 1
                        continue
                    level, separator, _ = kv.key[len(prefix) :].partition(b"/")
                    name = prefix + level + separator
                    yield name
                    # The next name is after all keys of this subfolder, or after this key.
                    start = txn.prefix_end(name) if separator else name + b"\0"
                    skipped = 0

    def _counts(self, prefixes: list[bytes]) -> list[int | None]:
        pipeline = self._client.pipeline()
        calls = [pipeline.get_prefix_response(prefix, count_only=True) for prefix in prefixes]
        counts: list[int | None] = []
        for call in calls:
            try:
                counts.append(call.result().count)
            except errors.PermissionDenied:
                counts.append(None)
        return counts

    def _get(self, names: list[bytes], revision: int, *, keys_only: bool) -> list[pb.KeyValue]:
        pipeline = self._client.pipeline()
        calls = [pipeline.get_response(name, revision=revision, keys_only=keys_only) for name in names]
        return [kv for call in calls for kv in call.result().kvs]

    def _keys(self, names: list[bytes], revision: int) -> list[Key]:
        """The rows of these keys. Missing previews are fetched and cached, up to about FETCHED_BYTES_MAX of values; the
        remaining rows have none."""
        keys = {kv.key: self._key(kv) for kv in self._get(names, revision, keys_only=True)}
        unknown = [key.name for key in keys.values() if key.preview is None]
        fetched_bytes = 0
        for start in range(0, len(unknown), FETCHED_TOGETHER):
            if fetched_bytes > FETCHED_BYTES_MAX:
                break
            for kv in self._get(unknown[start : start + FETCHED_TOGETHER], revision, keys_only=False):
                fetched_bytes += len(kv.value)
                self._remember(kv)
                keys[kv.key] = self._key(kv)
        return list(keys.values())

    def _key(self, kv: pb.KeyValue) -> Key:
        return Key(kv.key, kv.mod_revision, self._previews.get((kv.key, kv.mod_revision)))

    def _remember(self, kv: pb.KeyValue) -> None:
        with self._lock:
            self._previews[kv.key, kv.mod_revision] = Preview(view.preview(kv.value), len(kv.value), kv.lease)
            if len(self._previews) > PREVIEWS_MAX:
                del self._previews[next(iter(self._previews))]


def usage(client: Client, folder: bytes, check: Callable[[], None]) -> dict[bytes, Usage]:
    """The key counts and sizes of `folder` and of each folder directly in it, by name, as `kvorumctl du` reports them.
    `check` is called during the scan, and can raise to abandon it."""
    folders: dict[bytes, Usage] = {}

    def add(child: Usage) -> None:
        if child.name.endswith(b"/") and len(folders) < FOLDERS_MAX:
            folders[child.name] = child

    total = client.du(folder, limit=1, largest=0, on_child=add, progress=lambda *_: check()).total
    return folders | {folder: total}
