"""What programs rely on beyond names and signatures: live objects, generators, green threads, python-etcd3's idioms."""

from __future__ import annotations

import asyncio
import inspect
import queue
import subprocess
import sys
from unittest import mock

import pytest

import kvorum as etcd3
import kvorum.aio
import kvorum.undo
from kvorum.recipes import Election, View
from kvorum.recipes import aio as aio_recipes
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("programs"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with etcd3.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        yield client


def test_keys_values_and_items_of_a_view_are_live_and_each_iteration_has_one_revision(client):
    client.put("live/a", "1")
    with View(client, "live/") as view:
        parts = keys, values, items = view.keys(), view.values(), view.items()
        begun = [iter(part) for part in parts]
        client.delete("live/a")
        assert view.wait(client.put("live/b", "2").header.revision, HANG_SECONDS)
        assert [list(part) for part in begun] == [[b"a"], [b"1"], [(b"a", b"1")]]
        assert [list(part) for part in parts] == [[b"b"], [b"2"], [(b"b", b"2")]]
        assert (b"b" in keys, b"2" in values, (b"b", b"2") in items) == (True, True, True)


def test_a_view_keeps_its_state_when_a_shutdown_cancels_all_tasks(cluster):
    async def main():
        async with kvorum.aio.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
            await client.put("shutdown/k", "v")
            async with aio_recipes.View(client, "shutdown/") as view:
                for task in asyncio.all_tasks() - {asyncio.current_task()}:
                    task.cancel()
                assert not await view.wait(view.revision + 1000)
                assert view["k"] == b"v"

    asyncio.run(main())


def test_listings_and_observers_are_generators_for_inspect(client):
    other = kvorum.aio.client()
    for one, recipe, is_generator in (
        (client, Election, inspect.isgenerator),
        (other, aio_recipes.Election, inspect.isasyncgen),
    ):
        assert all(map(is_generator, (one.ls(), one.stream_all(), one.diff("k", 1), recipe(one, "e").observe())))
    assert inspect.getgeneratorstate(client.ls()) == inspect.GEN_CREATED
    assert inspect.isgeneratorfunction(kvorum.undo.Plan.changes)
    assert inspect.isgeneratorfunction(client.read_stream)
    assert inspect.isasyncgenfunction(other.read_stream)
    assert inspect.iscoroutinefunction(other.call)
    election = aio_recipes.Election(other, "e")
    assert all(map(inspect.isasyncgenfunction, (other.ls, election.observe, election.observe_response)))
    assert list(inspect.signature(other.ls).parameters) == ["prefix", "separator", "timeout"]
    mock.create_autospec(aio_recipes.Election, instance=True).observe()


PATCHED_LATE = """
import _thread, os, select, sys, kvorum
client = kvorum.client(sys.argv[1], timeout=60)
lock = client.lock("green", 60)
blocking = (_thread.LockType, type(select.poll()))

import eventlet; eventlet.monkey_patch()
import threading, time

def refuse_blocking(frame, event, function):
    if event == "c_call" and frame.f_code.co_name == "wait" and "kvorum" in frame.f_globals["__name__"]:
        if isinstance(function.__self__, blocking):
            print(frame, "blocks all green threads", flush=True)
            os._exit(1)

def request():
    client.put("k", "v")
    with lock:
        time.sleep(0.1)
    done.append(True)

sys.setprofile(refuse_blocking)
done, threads = [], [threading.Thread(target=request) for _ in range(3)]
for thread in threads: thread.start()
for thread in threads: thread.join()
assert len(done) == 3
assert client._engine._spare is None, "a green thread was taken for a signal handler"
client.close()
"""


def test_a_client_made_before_the_monkey_patch_blocks_no_green_thread(cluster):
    subprocess.run([sys.executable, "-c", PATCHED_LATE, cluster.endpoint(0)], check=True, timeout=HANG_SECONDS)


FORKED = """
import os, sys, kvorum
with kvorum.client(sys.argv[1], timeout=60) as client, client.lock("fork", 60) as lock:
    if not os.fork():
        for use in (lock.is_acquired, lock.check, lock.release):
            try:
                print(use(), flush=True)
            except RuntimeError as error:
                print("fork" in str(error), "refused", flush=True)
        os._exit(0)
    os.wait()
    lock.check()
"""


def test_a_forked_child_cannot_use_or_release_its_parents_lock(cluster):
    output = subprocess.check_output([sys.executable, "-c", FORKED, cluster.endpoint(0)], timeout=HANG_SECONDS)
    assert output == b"True refused\n" * 3


def test_watches_in_the_style_of_python_etcd3(client):
    responses, seen = queue.Queue(), []
    end = etcd3.utils.increment_last_byte(etcd3.utils.to_bytes("/w/"))
    watch_id = client.add_watch_callback("/w/", responses.put, range_end=end)
    events, cancel = client.watch_prefix("/w/", prev_kv=True)
    lease = client.lease(60)
    client.put("/w/k", "v", lease=lease)
    lease.revoke()
    for event in events:
        seen.append(event)
        if isinstance(event, etcd3.events.DeleteEvent):
            cancel()
    assert isinstance(lease, etcd3.Lease)
    assert [(one.lease, one.prev_lease, one.prev_version) for one in seen] == [(lease.id, 0, 0), (0, lease.id, 1)]
    assert seen[1].prev_key == b"/w/k"
    assert seen[1].prev_create_revision == seen[1].prev_mod_revision == seen[0].mod_revision
    assert isinstance(responses.get(timeout=HANG_SECONDS).events[0], etcd3.events.PutEvent)
    client.cancel_watch(watch_id)


def test_locks_and_transactions_in_the_style_of_python_etcd3(client):
    assert isinstance(client, etcd3.Etcd3Client)
    assert isinstance(client.members[0], etcd3.Member)
    assert isinstance(client.put("/t", "old"), etcd3.etcdrpc.PutResponse)
    ops = etcd3.Transactions()
    with client.lock("thing", ttl=20) as lock:
        assert isinstance(lock, etcd3.Lock)
        assert lock.is_acquired()
        compare = [ops.value("/t") == "old", ops.version("/t") > 0]
        client.transaction(compare=compare, success=[ops.put("/t", "new")], failure=[])
    assert client.get("/t")[0] == b"new"


def test_exceptions_in_the_style_of_python_etcd3(client):
    with pytest.raises(etcd3.exceptions.WatchTimedOut):
        client.watch_once("/never", timeout=0.01)
    client.compact(revision := client.put("/c", "").header.revision)
    with pytest.raises(etcd3.exceptions.RevisionCompactedError) as caught:
        client.watch_once("/c", start_revision=1)
    assert caught.value.compacted_revision == revision
    assert isinstance(caught.value, etcd3.Etcd3Exception)


def test_watch_once_reports_an_outage(tmp_path):
    with etcd3.client(f"ipc://{tmp_path}/none", timeout=0.2) as client:
        for one in (client, client.namespace("n/")):
            with pytest.raises(etcd3.exceptions.ConnectionFailedError):
                one.watch_once("k", 0.01)
