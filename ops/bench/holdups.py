"""How long others wait while a million keys are deleted at one revision.

    python -m ops.bench.holdups [range] [txn] [watched] [revoke] [expiry] [compaction] [defragment] [du] [ls]
                                [--nodes 3] [--keys 1000000] [--busy 0]

Each experiment starts a new cluster and fills it with keys of 256 bytes. At each member a client goes round: it puts a
key, waits for the event of this put on a watch of its own, and gets the key. The longest of each, before and during the
deletion, are printed as JSON, with the time that the deletion took, and whether the leader has changed.

`watched`: a client watches the deleted keys, and must receive all events in one response. `compaction`: no deletion,
but 250 old values of 1 MB are compacted. `defragment`: half of the keys were deleted and compacted before, and one
member gives their space back. `du`, `ls`: no deletion, but kvorumctl reads the keys, each as a child of its own.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

from kvorum import Client
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.errors import KvorumError
from kvorum.wire import Method
from ops.bench.scale import stolen_seconds
from ops.bench.systems import ROOT, Kvorum, running

PREFIX, END = b"many/", b"many0"
OPS, IN_FLIGHT = 100, 20
CALM_SECONDS, AFTER_SECONDS = 4.0, 10.0
LEASE, LEASE_SECONDS = 77, 15
clock = time.perf_counter


class Other(threading.Thread):
    """A client at one member that has nothing to do with the deletion."""

    def __init__(self, endpoint: str) -> None:
        super().__init__(daemon=True)
        self.rounds: list[
            tuple[float, float, float, float]
        ] = []  # when it began, seconds of the put, the event, the get
        self.error = ""
        self._client = Client(endpoint, discover=False, timeout=30)
        self._key = b"other/" + endpoint.encode()
        self._ended = threading.Event()

    def run(self) -> None:
        try:
            events, _ = self._client.watch(self._key)
            while not self._ended.is_set():
                times = [clock()]
                for act in (self._put, lambda: next(events), self._get):
                    self._try(act)
                    times.append(clock())
                self.rounds.append((times[0], *(after - before for before, after in pairwise(times))))
                time.sleep(0.002)
        except Exception as error:
            self.error = repr(error)
            raise

    def _try(self, act: Callable[[], object]) -> None:
        """Until it succeeds: the time counts as a whole."""
        while True:
            try:
                act()
                return
            except KvorumError as error:
                self.error = repr(error)

    def _put(self) -> None:
        self._client.put(self._key, bytes(256))

    def _get(self) -> None:
        self._client.get(self._key)

    def end(self) -> None:
        self._ended.set()
        self.join()
        self._client.close()


def fill(endpoint: str, count: int, lease: int) -> None:
    """Put `count` keys, OPS in a transaction."""
    errors: list[Exception] = []
    with Client(endpoint, discover=False, timeout=60) as client:
        client.hello()
        left = count

        def ask() -> None:
            nonlocal left
            if left > 0 and not errors:
                ops = [
                    pb.RequestOp(request_put=pb.PutRequest(key=PREFIX + b"%09d" % n, value=bytes(256), lease=lease))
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
    deleted = client.delete_range(PREFIX, END).deleted
    assert deleted == keys, deleted


def delete_in_txn(client: Client, keys: int) -> None:
    ops = [
        pb.RequestOp(request_put=pb.PutRequest(key=b"marker")),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=PREFIX, range_end=END)),
    ]
    done, _ = client.transaction([], ops, [])
    assert done


def revoke(client: Client, keys: int) -> None:
    client.revoke_lease(LEASE)


@contextlib.contextmanager
def kept_alive(endpoint: str) -> Iterator[None]:
    ended = threading.Event()

    def renew() -> None:
        with Client(endpoint, discover=False, timeout=60) as client:
            while not ended.wait(1.0):
                client.refresh_lease(LEASE)

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def expire(client: Client, keys: int) -> None:
    while client.get_lease_info(LEASE, keys=False).TTL != -1:
        time.sleep(0.05)


def compact(client: Client, keys: int) -> None:
    client.compact(client.get_response("large").header.revision)


def defragment(client: Client, keys: int) -> None:
    client.defragment()


def _kvorumctl(client: Client, *words: str) -> bytes:
    """Run it in another process, so that it does not compete with the measuring threads for the GIL."""
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={client.via}", "-w", "json", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, cwd=ROOT, check=True).stdout


def du(client: Client, keys: int) -> None:
    total = json.loads(_kvorumctl(client, "du", PREFIX.decode()))["total"]
    assert total["keys"] == keys, total


def ls(client: Client, keys: int) -> None:
    names = _kvorumctl(client, "ls", PREFIX.decode()).count(b'"name"')
    assert names == keys, names


DELETIONS: dict[str, Callable[[Client, int], None]] = {
    "range": delete_range,
    "txn": delete_in_txn,
    "watched": delete_range,
    "revoke": revoke,
    "expiry": expire,
    "compaction": compact,
    "defragment": defragment,
    "du": du,
    "ls": ls,
}


def measure(name: str, nodes: int, keys: int, under: Path) -> dict[str, Any]:
    with (
        running(Kvorum(), nodes, under) as cluster,
        Client(cluster.endpoints[0], discover=False, timeout=120) as client,
    ):
        leased = name in ("revoke", "expiry")
        if leased:
            client.lease_grant(LEASE_SECONDS if name == "expiry" else 3600, LEASE)
        if name == "compaction":
            for _ in range(250):
                client.put("large", os.urandom(1 << 20))
        else:
            with kept_alive(cluster.endpoints[0]) if name == "expiry" else contextlib.nullcontext():
                fill(cluster.endpoints[0], keys, LEASE if leased else 0)
        if name == "defragment":
            client.delete_range(PREFIX, PREFIX + b"%09d" % (keys // 2))
            compact(client, keys)
        watcher = _watch(cluster.endpoints[-1], keys) if name == "watched" else None
        time.sleep(3)
        term = client.status().raft_term
        others = [Other(endpoint) for endpoint in cluster.endpoints]
        for other in others:
            other.start()
        time.sleep(CALM_SECONDS)
        stolen = stolen_seconds()
        began = clock()
        error = ""
        try:
            DELETIONS[name](client, keys)
        except KvorumError as unanswered:
            error = repr(unanswered)
        answered = clock() - began
        received = watcher.communicate(timeout=300)[0].decode().strip() if watcher else ""
        time.sleep(AFTER_SECONDS)
        took = clock() - began
        for other in others:
            other.end()
        row = {"what": name, "nodes": nodes, "keys": keys, "answered_seconds": round(answered, 2)}
        for what, at in (("put", 1), ("event", 2), ("get", 3)):
            for when, during in (("before", False), ("during", True)):
                found = sorted(
                    one[at] for other in others for one in other.rounds if (one[0] + sum(one[1:]) > began) == during
                )
                row[f"{what}_ms_{when}"] = [round(found[len(found) * p // 1000] * 1e3, 1) for p in (500, 990, 999)]
                row[f"{what}_ms_{when}"].append(round(found[-1] * 1e3, 1))
        return row | {
            "watcher": received,
            "leader_changed": client.status().raft_term != term,
            "stolen_percent": round(100 * max(b - a for a, b in zip(stolen, stolen_seconds(), strict=True)) / took, 1),
            "errors": [one for one in (error, *(other.error for other in others)) if one],
        }


def _watch(endpoint: str, keys: int) -> subprocess.Popen[bytes]:
    """A process that watches the keys, and prints how many events its first response has and when it came."""
    program = f"""
import time
from kvorum import Client
with Client({endpoint!r}, discover=False) as client:
    print("watching", flush=True)
    response = client.watch_once_response({PREFIX!r}, range_end={END!r})
    assert len(response.events) == {keys}, len(response.events)
    print("received all events")
"""
    process = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, cwd=ROOT)
    assert process.stdout is not None
    process.stdout.readline()
    return process


@contextlib.contextmanager
def _busy(processes: int) -> Iterator[None]:
    """Meanwhile, so many processes compute without a pause. Like the cluster, each has a session of its own, because
    Linux may share out the CPUs by session. They end with this process."""
    spin = [sys.executable, "-c", f"import os\nwhile os.getppid() == {os.getpid()}: sum(range(1000))"]
    with contextlib.ExitStack() as stack:
        for _ in range(processes):
            stack.callback(stack.enter_context(subprocess.Popen(spin, start_new_session=True)).kill)
        yield


def main() -> int:
    p = argparse.ArgumentParser(
        prog="python -m ops.bench.holdups", description="how long others wait for a mass deletion"
    )
    p.add_argument("deletions", nargs="*", choices=[*DELETIONS, []], help="default: all")
    p.add_argument("--nodes", type=int, default=3)
    p.add_argument("--keys", type=int, default=1_000_000)
    p.add_argument("--busy", type=int, default=0, metavar="N", help="so many other processes compute meanwhile")
    p.add_argument("--dir", type=Path, default=ROOT / "build" / "bench")
    arguments = p.parse_args()
    arguments.dir.mkdir(parents=True, exist_ok=True)
    with _busy(arguments.busy):
        for name in arguments.deletions or DELETIONS:
            print(json.dumps(measure(name, arguments.nodes, arguments.keys, arguments.dir)), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
