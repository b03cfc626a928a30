"""Recipes and iterators after a fault: each is current, repairs itself, or raises."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
import kvorum.aio
from kvorum import errors, txn
from kvorum.recipes import Barrier, DoubleBarrier, Election, Lock, Service, View
from kvorum.recipes import aio as aio_recipes
from tests.conftest import environment
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.restores import backup_of, restore
from tests.timing import HANG_SECONDS, upper_bound

TTL = 600


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("recipe-faults"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        yield client


@pytest.fixture
def awaited():
    """Runs a coroutine in an event loop that goes on in the background."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    def run(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result(HANG_SECONDS)

    run.loop = loop
    yield run
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@contextlib.contextmanager
def both_clients(awaited, endpoints, **options):
    asynchronous = kvorum.aio.client(endpoints, **options)
    with kvorum.client(endpoints, **options) as client:
        try:
            yield client, asynchronous
        finally:
            awaited(asynchronous.close())


def both_views(awaited, clients, prefix, **options):
    second = aio_recipes.View(clients[1], prefix, **options)
    awaited(second.start())
    return View(clients[0], prefix, **options), second


def test_a_view_reports_its_callbacks_exception_and_goes_on(cluster, awaited, monkeypatch):
    reported = []
    monkeypatch.setattr(threading, "excepthook", lambda hook: reported.append(hook.exc_value))
    awaited.loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))
    with both_clients(awaited, cluster.endpoints) as clients:
        for view in (views := both_views(awaited, clients, "raises/", on_change=lambda new: int(new[b"k"]))):
            view.on_change(reported.append)
        for value in (b"1O", b"10"):
            clients[0].put("raises/k", value)
            eventually(lambda value=value: reported.count({b"k": value}) == 2)
        assert [dict(view) for view in views] == [{b"k": b"10"}] * 2
    assert [type(error) for error in reported if not isinstance(error, dict)] == [ValueError] * 2
    assert [view["k"] for view in views] == [b"10"] * 2, "closing the client closes the view"


def test_views_and_instances_repair_themselves_after_a_restore_and_raise_in_another_cluster(tmp_path, awaited):
    with (
        Cluster(tmp_path, nodes=1) as cluster,
        both_clients(awaited, cluster.endpoints, timeout=HANG_SECONDS) as clients,
    ):
        client = clients[0]
        backup = backup_of(cluster)
        views = both_views(awaited, clients, "services/s/")
        for _ in range(30):  # a watch notices a restore only if the new cluster's revision is below its own
            client.put("services/s/k", "before")
        Service(client, "s").register("sync", ttl=TTL)
        awaited(aio_recipes.Service(clients[1], "s").register("asyncio", ttl=TTL))
        hold = client.lock("lock", TTL).take()
        revision = [client.put("services/s/old", "").header.revision for _ in range(30)][-1]
        eventually(lambda: all(view.revision == revision for view in views))
        watchers = len(views) + 3  # the instances and the lock start theirs after a delay
        eventually(lambda: cluster.metric(0, "etcd_debugging_mvcc_watcher_total") >= watchers)

        restore(cluster, backup)
        with kvorum.client(cluster.endpoints) as new:
            new.put("services/s/k", "after")
        eventually(lambda: all(dict(view) == {b"k": b"after", b"sync": b"", b"asyncio": b""} for view in views))
        assert not views[0].wait(revision, 0)
        assert hold.wait_lost(HANG_SECONDS)

        cluster.destroy(0)
        shutil.rmtree(cluster.data_dir(0))
        cluster.start(0, settings={"initial-cluster-token": "another"})
        for wait in (lambda: views[0].wait(revision, HANG_SECONDS), lambda: awaited(views[1].wait(revision))):
            with pytest.raises(errors.Refused, match="belongs to"):
                wait()
        for view in views:
            for read in (dict, len, list, lambda view: view.get("k"), lambda view: "k" in view):
                with pytest.raises(errors.Refused, match="belongs to"):
                    read(view)


def test_a_view_raises_in_a_forked_child(cluster, awaited, monkeypatch):
    with both_clients(awaited, cluster.endpoints) as clients:
        views = both_views(awaited, clients, "forked/")
        with monkeypatch.context() as child:
            child.setattr("kvorum.core.ending.Ending.process", object())
            for view in views:
                with pytest.raises(RuntimeError, match="forked"):
                    view.get("k")


def test_a_copy_of_a_view_has_one_revision(client):
    """The view changes after each look at its state, so also in the middle of each copy."""

    class ChangingView(View):
        def _current(self):
            state = super()._current()
            if threading.current_thread() is threading.main_thread() and not changing:
                changing.append(True)
                number = str(state.revision)
                writes = [txn.put("copy/a", number), txn.put("copy/b", number), txn.put("copy/x" + number, number)]
                writes += [txn.delete(b"copy/" + key) for key in state if key.startswith(b"x")]
                assert self.wait(client.transaction([], writes).responses.revision, HANG_SECONDS)
                changing.clear()
            return state

    changing = []
    with ChangingView(client, "copy/") as view:
        len(view)
        for copy in (dict, lambda view: {**view}, lambda view: dict(view.items())):
            copied = copy(view)
            assert (len(copied), len(set(copied.values()))) == (3, 1)
        assert len(set(view.values())) == 1
        keys, before = view.keys(), view["a"]
        assert view["a"] != before
        assert b"a" in keys


def test_an_instance_returns_after_its_key_is_deleted_or_its_twin_has_gone(cluster, awaited):
    with both_clients(awaited, cluster.endpoints) as (client, asynchronous):
        service = Service(client.namespace("n/"), "twins")
        with service.register("a", metadata="first", ttl=TTL):
            client.delete("n/services/twins/a")
            eventually(lambda: service.instances() == {b"a": b"first"})
            twin = awaited(aio_recipes.Service(asynchronous.namespace("n/"), "twins").register("a", metadata="twin"))
            awaited(twin.close())
            eventually(lambda: service.instances() == {b"a": b"first"})
            twin = awaited(aio_recipes.Service(asynchronous.namespace("n/"), "twins").register("a", metadata="twin"))
            service.register("a").close()
        eventually(lambda: service.instances() == {b"a": b"twin"})
        awaited(twin.close())
        assert service.instances() == {}


def test_a_participant_enters_again_after_its_key_is_deleted_and_fails_without_its_lease(client):
    def entered():
        return eventually(lambda: client.get_prefix("double/waiting/"))

    lease = client.lease(TTL)
    with ThreadPoolExecutor(1) as thread:
        first, second = DoubleBarrier(client, "double", 2, lease), DoubleBarrier(client, "double", 2, client.lease(TTL))
        waiting = thread.submit(first.enter, HANG_SECONDS)
        client.delete(entered()[0][1].key)
        entered()
        assert second.enter(HANG_SECONDS)
        assert waiting.result()
        assert [first.leave(0), second.leave(0)] == [False, True]
        waiting = thread.submit(first.enter, HANG_SECONDS)
        entered()
        assert second.leave(0), "the key belongs to the next round"
        client.revoke_lease(lease.id)
        assert isinstance(waiting.exception(), errors.LeaseNotFound)


@pytest.mark.alone
@pytest.mark.parametrize("silent", [False, True])
def test_a_timeout_bounds_each_wait_in_an_outage(cluster, awaited, monkeypatch, silent):
    monkeypatch.setattr("kvorum._client.steps.with_grace", lambda timeout: timeout + 0.2)
    with (
        Relay(cluster.endpoint(0)) as relay,
        both_clients(awaited, relay.address, discover=False, timeout=HANG_SECONDS) as (client, other),
    ):
        lease, other_lease = client.lease(TTL), awaited(other.lease(TTL))
        leader = Election(client, f"led-{silent}")
        leader.campaign("v")
        waits = [
            lambda: leader.campaign("w", 0.1),
            lambda: client.lock("late", ttl=TTL).acquire(0.1),
            lambda: client.lock("late", ttl=TTL).take(0.1),
            lambda: Lock(client, "late", lease=lease).acquire(0.1),
            lambda: Election(client, "late", ttl=TTL).campaign("v", 0.1),
            lambda: Barrier(client, "late").wait(0.1),
            lambda: DoubleBarrier(client, "late", 2, lease).enter(0.1),
            lambda: DoubleBarrier(client, "late", 2, lease).leave(0.1),
            lambda: awaited(other.lock("late", ttl=TTL).acquire(0.1)),
            lambda: awaited(aio_recipes.Election(other, "late", lease=other_lease).campaign("v", 0.1)),
            lambda: awaited(aio_recipes.Barrier(other, "late").wait(0.1)),
            lambda: awaited(aio_recipes.DoubleBarrier(other, "late", 2, other_lease).enter(0.1)),
        ]
        with relay.outage(silent=silent), ThreadPoolExecutor(len(waits) + 1) as threads:
            began = time.monotonic()
            attempt = threads.submit(client.lock("late", ttl=TTL).acquire, 0)
            for waiting in [threads.submit(wait) for wait in waits]:
                assert isinstance(waiting.exception(), errors.Unavailable | errors.Ambiguous)
            assert isinstance(attempt.exception(), errors.KvorumError)
            assert time.monotonic() - began < upper_bound(3, busy=True)
        with client.lock("late").take(HANG_SECONDS):
            eventually(lambda: len(client.get_prefix("late/")) == 1)


def interrupt_next(iterator):
    def expire(*_):
        raise TimeoutError

    before = signal.signal(signal.SIGUSR1, expire)
    timer = threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGUSR1))
    try:
        timer.start()
        with pytest.raises(TimeoutError):
            next(iterator)
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, before)


def test_watches_and_observers_go_on_after_an_exception(cluster, awaited):
    with both_clients(awaited, cluster.endpoints) as (client, other), Election(client, "goes on") as election:
        election.campaign("first")
        events, _ = client.watch_prefix("goes on/")
        leaders, other_leaders = election.observe(), aio_recipes.Election(other, "goes on").observe()
        assert next(leaders).value == awaited(anext(other_leaders)).value == b"first"
        interrupt_next(events)
        interrupt_next(leaders)
        with pytest.raises(TimeoutError):
            awaited(asyncio.wait_for(anext(other_leaders), 0.05))
        election.proclaim("second")
        assert next(events).value == next(leaders).value == awaited(anext(other_leaders)).value == b"second"
        leaders.close()
        awaited(other_leaders.aclose())
        assert next(leaders, None) is None


@pytest.mark.parametrize("method", ["stream_prefix", "ls", "diff"])
def test_a_listing_that_was_interrupted_raises_instead_of_ending(cluster, awaited, method):
    arguments = ("k", 1) if method == "diff" else ("k",)
    with Relay(cluster.endpoint(0)) as relay, both_clients(awaited, relay.address, discover=False) as (client, other):
        items, other_items = (getattr(one, method)(*arguments) for one in (client, other))
        with relay.outage():
            interrupt_next(items)
            with pytest.raises(TimeoutError):
                awaited(asyncio.wait_for(anext(other_items), 0.05))
        for read in (lambda: next(items), lambda: awaited(anext(other_items))):
            with pytest.raises(RuntimeError, match="incomplete"):
                read()


def test_an_exit_handler_can_use_a_client_that_connects_after_its_registration(cluster, client):
    program = """
import atexit, sys, kvorum, kvorum.recipes
client = kvorum.client(host="localhost", port=sys.argv[1], timeout=None, ca_cert=None)
election, holds = kvorum.recipes.Election(client, "exit/election"), []
atexit.register(election.close)
atexit.register(lambda: holds[0].release())
election.campaign("ada")
holds.append(client.lock("exit/lock").take())
view = kvorum.recipes.View(client, "exit/")
"""
    command = [sys.executable, "-c", program, str(cluster.places[0].port)]
    ended = subprocess.run(command, capture_output=True, text=True, env=environment(), timeout=HANG_SECONDS, check=True)
    assert (ended.stderr, client.get_prefix("exit/")) == ("", [])
