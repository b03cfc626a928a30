"""Normal clients that run during a test, and checks that they and the processes are not disturbed.

    with undisturbed(cluster, rss_bytes_max=...):
        ...a client misbehaves...

Fails unless, during the block, every node answers each put and get within `seconds_max` (without the time in which the
whole machine stalls), a watcher at every node receives every put there, no process restarts or grows beyond
`rss_bytes_max`, and no log has a "Traceback".
"""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator

import kvorum
from tests.system.harness.cluster import PROCESSES, Cluster, eventually
from tests.system.harness.stalls import Stalls
from tests.timing import slowness, upper_bound

SERVED_SECONDS_MAX = 2.0
RSS_BYTES_MAX = 384 << 20
"""An idle process takes 25 to 60 MiB. Apply takes most when writes arrive too fast: it holds 64 MiB of them, as much is
on its way to raft, and the store takes 75."""
STEP_SECONDS = 0.05

_runs = itertools.count()


class Meter:
    """The measurements so far."""

    def __init__(self) -> None:
        self.slowest = 0.0  # without the stalls of the machine
        self.stalls = Stalls()
        self.calls = 0
        self.rss: dict[str, int] = {}
        self.errors: list[str] = []

    @property
    def biggest(self) -> int:
        return max(self.rss.values(), default=0)


def rss_bytes(pid: int) -> int:
    with open(f"/proc/{pid}/statm", encoding="ascii") as file:
        return int(file.read().split()[1]) * 4096


@contextlib.contextmanager
def undisturbed(
    cluster: Cluster, *, seconds_max: float = SERVED_SECONDS_MAX, rss_bytes_max: int = RSS_BYTES_MAX
) -> Iterator[Meter]:
    nodes = range(len(cluster.places))
    before = {(node, name): cluster.pid(node, name) for node in nodes for name in PROCESSES}
    output = [len(cluster.log(node)) for node in nodes]
    meter, over, run = Meter(), threading.Event(), next(_runs)
    threads = [threading.Thread(target=_client, args=(cluster, node, run, meter, over), daemon=True) for node in nodes]
    threads.append(threading.Thread(target=_look, args=(before, meter, over), daemon=True))
    threads.append(threading.Thread(target=meter.stalls.measure, args=(over,), daemon=True))
    for thread in threads:
        thread.start()
    try:
        eventually(lambda: meter.errors or meter.calls > 2 * len(nodes), timeout=40, what="normal clients")
        yield meter
        time.sleep(0.2)
    finally:
        over.set()
        for thread in threads:
            thread.join()
    assert not meter.errors, meter.errors[:5]
    assert meter.slowest <= upper_bound(seconds_max, busy=True), f"a normal client waited {meter.slowest:.2f} s"
    after = {(node, name): cluster.pids(node)[name] for node in nodes for name in PROCESSES}
    assert after == before, "a process was restarted"
    assert meter.biggest <= rss_bytes_max, {name: f"{size >> 20} MiB" for name, size in meter.rss.items()}
    for node in nodes:
        assert "Traceback" not in cluster.log(node)[output[node] :]


def _client(cluster: Cluster, node: int, run: int, meter: Meter, over: threading.Event) -> None:
    """Put, get and watch a key, all at one node."""
    key = f"honest/{run}/{node}"
    try:
        with kvorum.client([cluster.endpoint(node)], discover=False, timeout=15.0 * slowness()) as client:
            events = client._start_watch(key, {}, client.timeout)
            for number in itertools.count():
                if over.wait(STEP_SECONDS):
                    return
                value, began = str(number).encode(), time.monotonic()
                client.put(key, value)
                assert client.get(key)[0] == value
                seen = events.get(timeout=15.0 * slowness()).events
                assert [event.value for event in seen] == [value], seen
                meter.slowest = max(meter.slowest, time.monotonic() - began - meter.stalls.seconds(began))
                meter.calls += 1
    except BaseException as error:
        meter.errors.append(f"a normal client of node {node}: {error!r}")


def _look(pids: dict[tuple[int, str], int], meter: Meter, over: threading.Event) -> None:
    """Record the size of every process."""
    while not over.wait(STEP_SECONDS):
        for (node, name), pid in pids.items():
            with contextlib.suppress(OSError):  # it has ended, which the check at the end finds
                label = f"{name} of node {node}"
                meter.rss[label] = max(meter.rss.get(label, 0), rss_bytes(pid))
