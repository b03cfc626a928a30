"""Watches while processes die and pause: each watcher gets every event once, in order, and whole revisions (W1 to W9,
T7).

Watchers of several ranges run at all nodes while clients write and processes die, pause and restart. The client resumes
after its last revision, so each watcher must receive exactly the history since its start, restricted to its request.
This history is checked against the clients' answers, too (verdict.py).
"""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from kvorum import errors
from kvorum.txn import Key
from tests.system.harness.cluster import PROCESSES, ROOT, Cluster, eventually
from tests.system.harness.load import Load
from tests.system.harness.promises import COMPLETE_SECONDS
from tests.system.harness.verdict import Judge, head, retry
from tests.system.harness.watchers import Watcher

OPERATIONS_MIN = 400
RANGES: dict[str, tuple[Key, Key | None]] = {
    "everything": (b"\0", b"\0"),
    "one key": ("g1/a", None),
    "a group": ("g2/", "g20"),
    "from a key on": ("g2/b", b"\0"),
}


class SharedCluster:
    """A cluster that the tests of this module share."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.judge = cluster, Judge(cluster)
        self.first = self.judge.first

    @contextlib.contextmanager
    def load_with_watchers(self, name: str, watchers: list[Watcher], pause: float = 0.01) -> Iterator[Load]:
        """Let clients write during the block. Then check their history, and compare the watchers with it."""
        with Load(self.cluster.endpoints, seed=len(name), name=name, pause=pause) as load:
            yield load
            eventually(lambda: len(load.history) > OPERATIONS_MIN, what="enough writes for a real check")
        self.judge(load.history, search=False)
        for watcher in watchers:
            expected = watcher.expected(self.judge.truth, {})
            last = expected[-1].kv.mod_revision if expected else 0
            eventually(
                lambda watcher=watcher, last=last: watcher.revision >= last,
                timeout=COMPLETE_SECONDS,
                what="the last event",
            )
            watcher.stop()
            assert watcher.wrong == []
            assert watcher.received() == expected
            assert len(expected) > (100 if watcher.key == b"\0" and not watcher.filters else 3), (
                "too few events for a real check"
            )


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with Cluster(tmp_path_factory.mktemp("watch"), nodes=3, shared=True) as cluster:
        yield SharedCluster(cluster)


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("single"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.mark.soak(except_for=["watch"])
@pytest.mark.parametrize("process", PROCESSES)
def test_watchers_get_every_event_once_although_processes_die(shared: SharedCluster, process: str) -> None:
    """W1 to W5, W7, W8. A watcher of each kind begins at each node, at the first revision."""
    cluster, watchers = shared.cluster, []
    with Load(cluster.endpoints, seed=1, name=f"before-{process}", pause=0.01) as load:
        time.sleep(0.3)  # so that there is some history
    shared.judge(load.history, search=False)
    for node in range(3):
        endpoints = cluster.endpoints[node:] + cluster.endpoints[:node]
        for key, end in RANGES.values():
            watchers.append(Watcher(endpoints, key, end, start=shared.first, prev_kv=node == 1))
        watchers.append(Watcher(endpoints, b"\0", b"\0", start=shared.first, filters=("noput",)))
        watchers.append(Watcher(endpoints, b"\0", b"\0", start=shared.first, filters=("nodelete",)))
    with shared.load_with_watchers(f"kill-{process}", watchers) as load:
        leader = cluster.leader()
        for node in (leader, (leader + 1) % 3, (leader + 2) % 3):
            cluster.kill(node, process)
            since = time.monotonic()
            if process == "supervisor":
                cluster.start(node, wait=False)
            time.sleep(0.2)
            load.served_after(node, since, 60.0)


@pytest.mark.soak
def test_a_watcher_of_one_node_comes_back_to_it(shared: SharedCluster) -> None:
    """W5 at the same member: the client knows no other node, so it waits for the restart."""
    cluster = shared.cluster
    node = cluster.leader()
    watcher = Watcher([cluster.endpoint(node)], b"\0", b"\0", start=shared.first, discover=False)
    silences = []
    with shared.load_with_watchers("tied", [watcher]):
        for process in ("watch", "apply", "watch", "raft"):
            time.sleep(0.3)
            since, seen = time.monotonic(), head(cluster)
            cluster.kill(node, process)
            eventually(
                lambda seen=seen: watcher.revision > seen + 5,
                timeout=80,
                what=f"events after the death of {process}",
            )
            silences.append(time.monotonic() - since)
    assert max(silences) < 15.0, silences


def test_a_watch_process_that_was_paused_misses_nothing(shared: SharedCluster) -> None:
    """T7. The pause is longer than an election, and there are more changes than messages fit into its queue."""
    cluster = shared.cluster
    node = cluster.leader()
    watchers = [
        Watcher([cluster.endpoint(node)], key, end, start=shared.first, discover=False) for key, end in RANGES.values()
    ]
    with shared.load_with_watchers("paused", watchers, pause=0.0):
        for _ in range(2):
            cluster.pause(node, "watch")
            time.sleep(1.2)
            cluster.resume()
            time.sleep(0.5)


@pytest.mark.soak
def test_a_slow_reader_gets_every_event_late(shared: SharedCluster) -> None:
    watchers = [Watcher(shared.cluster.endpoints, b"\0", b"\0", start=shared.first, pause=0.01) for _ in range(2)]
    with shared.load_with_watchers("slow", watchers, pause=0.002):
        time.sleep(2.0)


@pytest.mark.soak
def test_a_watch_from_a_future_revision_waits_for_it(shared: SharedCluster) -> None:
    """W8: it delivers no earlier revision, also not after restarts (etcd #20221)."""
    cluster = shared.cluster
    start = head(cluster) + 40
    watcher = Watcher(cluster.endpoints, b"\0", b"\0", start=start)
    node = cluster.leader()
    with shared.load_with_watchers("future", [watcher]):
        cluster.kill(node, "watch")
        time.sleep(0.3)
        cluster.kill(node, "apply")
        eventually(lambda: head(cluster) > start + 150, what="enough writes after the start")
    assert watcher.events[0].mod_revision == start


def test_a_watch_from_now_on_sees_what_follows_its_creation(single: Cluster) -> None:
    """It gets no event from before its creation and all after it, also while its node's apply process is replaced."""
    with kvorum.client(single.endpoints) as client:
        for number in range(6):
            retry(lambda number=number: client.put("now", f"{number} before"))
            if number % 2:
                single.kill(0, "apply" if number % 4 == 1 else "watch")
            responses, cancel = retry(lambda: client.watch_response("now"))
            retry(lambda number=number: client.put("now", f"{number} after"))
            assert next(responses).events[0].value == f"{number} after".encode()
            cancel()


def test_a_watch_from_now_on_begins_after_a_put_that_has_not_reached_the_watch_process(single: Cluster) -> None:
    """Large values don't fit into the socket to the watch process, so the answer and the request overtake them."""
    with kvorum.client(single.endpoints) as client:
        client.watch_response("keeps the session with apply")
        single.pause(0, "watch")
        for _ in range(8):
            client.put("large", bytes(1 << 20))
        resumption = threading.Timer(0.3, single.resume)  # after the request has arrived
        resumption.start()
        responses, _ = client.watch_response("large")
        resumption.join()
        client.put("large", "after")
        assert next(responses).events[0].version == 9


def test_a_watch_of_what_has_been_compacted_ends_and_says_so(tmp_path: Path) -> None:
    """W9. A watch that has received everything up to the compaction continues, also after a restart of its node."""
    with Cluster(tmp_path, nodes=1) as cluster, kvorum.client(cluster.endpoints) as client:
        for number in range(30):
            client.put("a", str(number))
        client.compact(20)
        responses, _ = client.watch_response("a", start_revision=19)
        with pytest.raises(errors.Compacted) as caught:
            next(responses)
        assert caught.value.compact_revision == 20
        responses, cancel = client.watch_response("a", start_revision=20)
        assert next(responses).events[0].mod_revision == 20
        cancel()
        with kvorum.client(cluster.endpoints) as sleeper:
            later, _ = sleeper.watch_response("nothing", start_revision=25)
            last = client.put("nothing", "yet").header.revision
            assert next(later).revision == last
            cluster.destroy(0)
            cluster.start(0)
            retry(lambda: client.put("a", "more"))
            client.compact(last + 1)
            retry(lambda: client.put("nothing", "but this"))
            assert [event.value for event in next(later).events] == [b"but this"]


SLEEPER = """
import sys
import kvorum
from kvorum.core.watch import State

with kvorum.client(sys.argv[1], timeout=60.0) as client:
    responses, cancel = client.watch_prefix_response("air/", start_revision=int(sys.argv[2]))
    (watch,) = client._watch_thread()._channel._watches
    heard = [event.mod_revision for event in next(responses).events]
    while watch.state is not State.SUBSCRIBED:
        pass
    streams = client._watch_thread()._channel._next_stream
    print("subscribed", flush=True)
    last = int(sys.stdin.readline())
    while heard[-1] < last:
        heard += [event.mod_revision for event in next(responses).events]
    assert heard == list(range(int(sys.argv[2]), last + 1)), "not all, or not once, or not in order"
    assert client._watch_thread()._channel._next_stream > streams, "nothing was lost: this has shown nothing"
    print("all", flush=True)
"""


@pytest.mark.soak
def test_lost_publications_are_fetched(tmp_path: Path) -> None:
    """T7: a client does not read while more is published than all queues hold. Other clients get it."""
    count, value = 2_000, bytes(24 << 10)
    with Cluster(tmp_path, nodes=1) as cluster, kvorum.client(cluster.endpoints, timeout=60.0) as client:
        first = client.put("air/0", "v").header.revision
        responses, cancel = client.watch_prefix_response("air/", start_revision=first)
        sleeper = subprocess.Popen(
            [sys.executable, "-c", SLEEPER, cluster.endpoint(0), str(first)],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        with sleeper:
            try:
                assert sleeper.stdin is not None
                assert sleeper.stdout is not None
                assert sleeper.stdout.readline() == "subscribed\n"
                sleeper.send_signal(signal.SIGSTOP)
                for _ in range(count):
                    client.put("air/1", value)  # one by one, so that each is a publication
                last = head(cluster)
                heard: list[int] = []
                while not heard or heard[-1] < last:
                    heard += [event.mod_revision for event in next(responses).events]
                assert heard == list(range(first, last + 1))
                cancel()
                sleeper.send_signal(signal.SIGCONT)
                sleeper.stdin.write(f"{last}\n")
                sleeper.stdin.flush()
                assert sleeper.stdout.readline() == "all\n"
                assert sleeper.wait(60) == 0
            finally:
                sleeper.kill()


def test_a_watch_from_now_on_repeats_nothing_that_its_client_knows(single: Cluster) -> None:
    """Also during the pause of the watch process after it has sent events. etcd's watch also begins at the present
    revision."""
    with kvorum.client(single.endpoint(0), discover=False) as client:
        for _ in range(20):  # a watcher, because the process pauses only after it has sent events
            client.add_watch_prefix_callback("", lambda _: None)
        for number in range(200):
            client.put("now", f"before {number}")
            events, cancel = client.watch("now")
            client.put("now", f"behind {number}")
            assert next(events).value == b"behind %d" % number
            cancel()
