"""How long other clients wait during long operations on a million keys.

At each of three members a client goes round: it puts a key, waits for the event of this put on a watch of its own, and
gets the key. The figure is the longest of these steps while an operation runs or the members finish it in the
background.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

from kvorum import Client
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method
from ops.bench.figures import Options, Row, Table
from ops.bench.systems import ROOT, Cluster, running

PREFIX = b"many/"
OPS, IN_FLIGHT = 100, 20
KEYS, LEASE = 1_000_000, 77
AFTER_SECONDS = 4.0
clock = time.perf_counter


class Other(threading.Thread):
    """A client at one member that has nothing to do with the deletion."""

    def __init__(self, endpoint: str) -> None:
        super().__init__(daemon=True)
        self.longest = 0.0
        self.error = ""
        self._client = Client(endpoint, discover=False, timeout=30)
        self._key = b"other/" + endpoint.encode()
        self._ended = threading.Event()

    def run(self) -> None:
        try:
            events, _ = self._client.watch(self._key)
            while not self._ended.is_set():
                for act in (self._put, lambda: next(events), self._get):
                    began = clock()
                    act()
                    self.longest = max(self.longest, clock() - began)
                time.sleep(0.002)
        except Exception as error:
            self.error = repr(error)
            raise

    def _put(self) -> None:
        self._client.put(self._key, os.urandom(256))

    def _get(self) -> None:
        self._client.get(self._key)

    def end(self) -> None:
        self._ended.set()
        self.join()
        self._client.close()


def key(number: int) -> bytes:
    return PREFIX + b"%09d" % number


def fill(endpoint: str, count: int) -> None:
    """Put `count` keys, OPS in a transaction. The upper half is attached to LEASE."""
    errors: list[Exception] = []
    with Client(endpoint, discover=False, timeout=60) as client:
        client.hello()
        left = count

        def ask() -> None:
            nonlocal left
            if left > 0 and not errors:
                lease = LEASE if left > count // 2 else 0
                ops = [
                    pb.RequestOp(request_put=pb.PutRequest(key=key(n), value=os.urandom(256), lease=lease))
                    for n in range(max(0, left - OPS), left)
                ]
                left -= OPS
                client.submit(Method.TXN, pb.TxnRequest(success=ops).SerializeToString(), answered)

        def answered(call: Call) -> None:
            if call.error is not None:
                errors.append(call.error)
            ask()

        for _ in range(IN_FLIGHT):
            ask()
        while client.inflight:
            client.drive(1.0)
    if errors:
        raise errors[0]


def delete_range(client: Client, keys: int) -> None:
    deleted = client.delete_range(PREFIX, key(keys // 2)).deleted
    assert deleted == keys // 2, deleted


def revoke(client: Client, keys: int) -> None:
    client.revoke_lease(LEASE)
    left = client.get_prefix_response(PREFIX, count_only=True).count
    assert left == 0, left


def compact(client: Client, keys: int) -> None:
    client.compact(client.status().header.revision, physical=True)


def defragment(client: Client, keys: int) -> None:
    client.defragment()


def _kvorumctl(client: Client, *words: str) -> bytes:
    """Run it in another process, so that it does not compete with the measuring threads for the GIL."""
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={client.via}", "-w", "json", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, cwd=ROOT, check=True).stdout


def du(client: Client, keys: int) -> None:
    total = json.loads(_kvorumctl(client, "du", PREFIX.decode()))["total"]
    assert total["keys"] == keys, total


OPERATIONS: dict[str, Callable[[Client, int], None]] = {
    "no operation": lambda client, keys: None,
    "`kvorumctl du` of all keys": du,
    "deletion of half of the keys by range": delete_range,
    "compaction of that deletion": compact,
    "defragmentation of one member": defragment,
    "revocation of a lease with the other half": revoke,
}


def longest_wait(cluster: Cluster, operation: Callable[[], None], after_seconds: float) -> float:
    cluster.wait_quiet()
    others = [Other(endpoint) for endpoint in cluster.native]
    for other in others:
        other.start()
    try:
        time.sleep(0.5)
        for other in others:
            other.longest = 0.0  # The first steps connect.
        operation()
        time.sleep(after_seconds)
    finally:
        for other in others:
            other.end()
    if errors := [other.error for other in others if other.error]:
        raise RuntimeError(f"another client failed: {errors[0]}")
    return max(other.longest for other in others)


def table(options: Options) -> Table:
    keys, after_seconds = (2000, 0.2) if options.quick else (KEYS, AFTER_SECONDS)
    rows = []
    with (
        running("kvorum", 3, options.directory) as cluster,
        Client(cluster.native[0], discover=False, timeout=120) as client,
    ):
        client.lease_grant(3600, LEASE)
        fill(cluster.native[0], keys)
        term = client.status().raft_term
        for title, operation in OPERATIONS.items():
            print(title)
            seconds = longest_wait(cluster, partial(operation, client, keys), after_seconds)
            rows.append(Row(title, "ms", kvorum=[seconds * 1e3]))
        if client.status().raft_term != term:
            raise RuntimeError("the leader has changed")
    method = (
        f"Three members with {keys:,} keys of 256 bytes. At each member, another client puts a key, awaits its event "
        f"and gets it, during the operation and for {after_seconds:g} s after it. The leader does not change."
    )
    return Table("operation", method, rows, ("", "longest wait of another client", ""))
