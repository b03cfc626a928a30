"""The page of leases and locks.

The cluster does not know locks. They are recognized by their keys, which are named after their leases and have no value
but a tag (kvorum.recipes.queue). With values, the same keys can be an election or a service's registrations, so the
page then gives their order, and does not say that anybody waits. An *entry* is such a key, and a *group* is
the entries of one folder (a prefix that ends with a slash).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple, TypeVar

from flask import Blueprint, render_template

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import run
from kvorum.core import api
from kvorum.ctl.console.context import console, folder_of, throttled
from kvorum.ctl.values import view
from kvorum.recipes.queue import is_lock_value
from kvorum.sync.client import Client
from kvorum.undo import readable
from kvorum.undo.leases import is_named_after
from kvorum.undo.reading import Stream
from kvorum.undo.selection import Selection

pages = Blueprint("leases", __name__)

T = TypeVar("T")

LEASES_SHOWN = 1000
GROUPS_SHOWN = 50
KEYS_SHOWN = 3
ENTRIES_SHOWN = 6
READ_TOGETHER = 250
WAIT_SECONDS = 0.8


class Lease(NamedTuple):
    """A lease as the page shows it. `left_seconds` is the TTL when it was read; the page does not count it down,
    because a renewal may follow. `key_count` is None if the user may not read the lease's keys."""

    left_seconds: int
    id: int
    granted_seconds: int
    keys: list[bytes]
    key_count: int | None


class Entry(NamedTuple):
    """A key that is named after its lease. `revision` is that of its creation."""

    revision: int
    key: bytes
    lease: int
    value: str


class Group(NamedTuple):
    """The entries of one folder, such as the contenders of a lock. `entries` are the oldest few of `total`.

    `oldest` is the first-created key below `prefix`, or empty if it is unknown. For a lock, all other contenders wait
    for that key, even if it is not one of the entries.
    """

    prefix: bytes
    entries: list[Entry]
    total: int
    is_lock: bool
    oldest: bytes = b""


class Overview(NamedTuple):
    """`is_partial` says that it has only the leases of the keys that the user may read."""

    leases: list[Lease]
    total: int
    unreadable: int
    groups: list[Group]
    total_groups: int
    total_locks: int
    is_partial: bool


class Reader:
    """Reads the leases and their entries. `check` is called before each pipeline of requests, and raises to abandon the
    read once no page asks for its result."""

    def __init__(self, client: Client, check: Callable[[], None]) -> None:
        self._client = client
        self._check = check

    def _responses(self, requests: list[api.Request[T]]) -> Iterator[T | None]:
        """Send the requests in pipelines, and yield each response, or None if the request is not permitted."""
        for start in range(0, len(requests), READ_TOGETHER):
            self._check()
            pipeline = self._client.pipeline()
            for call in [pipeline.call(request) for request in requests[start : start + READ_TOGETHER]]:
                try:
                    yield call.result()
                except errors.PermissionDenied:
                    yield None  # takes the place of the response, so that responses and requests stay aligned

    def of_readable_keys(self) -> list[int]:
        """The IDs of the leases of all keys that the user may read. This needs kvorum."""
        ids: set[int] = set()
        for part in run(self._client, readable.parts_of(Selection(b""))):
            stream = Stream(*part.range, 0, keys_only=True)
            while (kvs := run(self._client, stream.page())) is not None:
                self._check()
                ids.update(kv.lease for kv in kvs if kv.lease)
        return sorted(ids)

    def infos(self, ids: list[int]) -> Iterator[tuple[pb.LeaseTimeToLiveResponse, bool]]:
        """Yield each of these leases, and whether its keys could be read."""
        without_keys = []
        responses = self._responses([api.get_lease_info(id) for id in ids])
        # If the user may not read a lease's keys, ask for that lease again without them.
        for id, info in zip(ids, responses, strict=True):
            if info is None:
                without_keys.append(api.get_lease_info(id, keys=False))
            else:
                yield info, True
        for info in self._responses(without_keys):
            if info is None:
                raise errors.PermissionDenied
            yield info, False

    def groups(self, keys: list[bytes]) -> Iterator[Group]:
        """Read these keys, which are named after their leases, and yield a group for each of their folders. A group is
        a lock if none of its keys has a value other than a lock's tag, and it is not a barrier."""
        folders = defaultdict(list)
        responses = self._responses([api.get_response(key) for key in keys])
        for response in filter(None, responses):
            for kv in response.kvs:
                value = "" if is_lock_value(kv.value) else view.preview(kv.value)
                folders[folder_of(kv.key)].append(Entry(kv.create_revision, kv.key, kv.lease, value))
        for prefix, entries in folders.items():
            is_barrier = prefix.endswith(b"/waiting/")  # see kvorum.recipes.barrier
            is_lock = not is_barrier and not any(entry.value for entry in entries)
            yield Group(prefix, sorted(entries)[:ENTRIES_SHOWN], len(entries), is_lock)

    def with_oldest(self, groups: list[Group]) -> Iterator[Group]:
        """Yield each group with its `oldest` key, and without the entries that have been released meanwhile."""
        oldest = partial(api.get_prefix_response, sort_target="create", sort_order="ascend", limit=1, keys_only=True)
        responses = self._responses([oldest(group.prefix) for group in groups])
        for group, response in zip(groups, responses, strict=True):
            if response is None or not response.kvs:
                yield group
                continue
            kv = response.kvs[0]
            # An entry that was created before the oldest existing key has been deleted since it was read.
            remaining = [entry for entry in group.entries if entry.revision >= kv.create_revision]
            released = len(group.entries) - len(remaining)
            yield group._replace(oldest=kv.key, entries=remaining, total=group.total - released)


def _overview(client: Client, is_etcd: bool, check: Callable[[], None]) -> Overview:
    reader = Reader(client, check)
    is_partial = False
    try:
        ids = client.leases()
    except errors.PermissionDenied:  # some lease has a key that the user may not read
        if is_etcd:
            raise
        ids = reader.of_readable_keys()
        is_partial = True
    leases = []
    entry_keys = []
    for info, has_keys in reader.infos(ids):
        # Skip a lease that has ended since it was listed.
        if info.TTL < 0 and not info.grantedTTL:
            continue
        keys = sorted(info.keys)
        key_count = len(keys) if has_keys else None
        leases.append(Lease(max(info.TTL, 0), info.ID, info.grantedTTL, keys[:KEYS_SHOWN], key_count))
        entry_keys += [key for key in keys if b"/" in key and is_named_after(key, info.ID)]
    groups = sorted(reader.groups(entry_keys), key=lambda group: (not group.is_lock, group.prefix))
    return Overview(
        leases=sorted(leases)[:LEASES_SHOWN],
        total=len(leases),
        unreadable=sum(lease.key_count is None for lease in leases),
        groups=list(reader.with_oldest(groups[:GROUPS_SHOWN])),
        total_groups=len(groups),
        total_locks=sum(group.is_lock for group in groups),
        is_partial=is_partial,
    )


@pages.get("/leases")
def overview() -> str:
    found = throttled("leases", partial(_overview, console().client, console().is_etcd), WAIT_SECONDS)
    return render_template("leases.html", found=found)
