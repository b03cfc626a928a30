"""The page of leases and locks."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from flask import Blueprint, render_template

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.values import view
from kvorum.console.context import console, folder_of, throttled
from kvorum.sync.client import Client
from kvorum.undo.leases import is_named_after

pages = Blueprint("leases", __name__)

LEASES_MAX = 1000
LOCKS_MAX = 50
KEYS_SHOWN = 3
CONTENDERS_SHOWN = 6
WAIT_SECONDS = 0.8


class Lease(NamedTuple):
    """`ends_at` is in seconds since the epoch. `key_count` is None if the user may not read the keys."""

    id: int
    ends_at: float
    granted_seconds: int
    keys: list[bytes]
    key_count: int | None


class Contender(NamedTuple):
    key: bytes
    lease: int
    revision: int
    value: str


class Lock(NamedTuple):
    """Or an election. The first of `contenders` holds it."""

    prefix: bytes
    contenders: list[Contender]
    total: int


class Overview(NamedTuple):
    leases: list[Lease]
    total: int
    locks: list[Lock]
    total_locks: int


def _info(client: Client, id: int) -> tuple[pb.LeaseTimeToLiveResponse, bool]:
    """Also returns whether it has the keys."""
    try:
        return client.get_lease_info(id), True
    except errors.PermissionDenied:
        return client.get_lease_info(id, keys=False), False


def _lock(client: Client, prefix: bytes) -> Lock:
    queue = client.get_prefix_response(prefix, sort_target="create", sort_order="ascend", limit=CONTENDERS_SHOWN)
    contenders = [Contender(kv.key, kv.lease, kv.create_revision, view.preview(kv.value)) for kv in queue.kvs]
    return Lock(prefix, contenders, queue.count)


def _overview(client: Client, check: Callable[[], None]) -> Overview:
    ids = client.leases()
    leases = []
    queues: set[bytes] = set()
    for id in ids[:LEASES_MAX]:
        check()
        info, has_keys = _info(client, id)
        if info.TTL < 0 and not info.grantedTTL:
            continue
        keys = sorted(info.keys)
        key_count = len(keys) if has_keys else None
        leases.append(Lease(id, time.time() + info.TTL, info.grantedTTL, keys[:KEYS_SHOWN], key_count))
        queues.update(folder_of(key) for key in keys[:LEASES_MAX] if b"/" in key and is_named_after(key, id))
    locks = []
    for prefix in sorted(queues)[:LOCKS_MAX]:
        try:
            locks.append(_lock(client, prefix))
        except errors.PermissionDenied:
            locks.append(Lock(prefix, [], 0))
    return Overview(sorted(leases, key=lambda lease: lease.ends_at), len(ids), locks, len(queues))


@pages.get("/leases")
def overview() -> str:
    shared = console()
    found = throttled("leases", partial(_overview, shared.client), WAIT_SECONDS)
    return render_template("leases.html", found=found, now=time.time(), examined=LEASES_MAX)
