"""The Python clients through a client URL, on kvorum and on a real etcd. Both require client certificates."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import kvorum
import kvorum.aio
from kvorum import errors, recipes, txn
from kvorum.recipes import aio as aiorecipes
from tests.support.tls_files import TlsFiles
from tests.system.client.examples import TOLD
from tests.system.harness import tls
from tests.system.harness.cluster import ROOT, eventually
from tests.timing import HANG_SECONDS

PATIENT = {"timeout": HANG_SECONDS, "dial_timeout": HANG_SECONDS}


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("pki") / "files")


def certificate_of(files, user):
    certificate, key = files.issue(user, name=user)
    return {"ca_cert": files.ca_file, "cert_cert": certificate, "cert_key": key}


@contextmanager
def serving(kind, directory, files):
    if kind == "kvorum":
        with tls.kvorum(directory, tls.mutual(files)) as (_, port):
            yield port
    else:
        with tls.etcd(directory, tls.mutual(files)) as port:
            yield port


@pytest.fixture(scope="module", params=["kvorum", "etcd"])
def kind(request):
    return request.param


@pytest.fixture(scope="module")
def port(kind, tmp_path_factory, files):
    """Authentication is enabled. ada may use the keys under ada/."""
    with serving(kind, tmp_path_factory.mktemp(kind), files) as port:
        with kvorum.client(host="127.0.0.1", port=port, **certificate_of(files, "root"), **PATIENT) as client:
            for name in ("root", "ada"):
                client.add_user(name, "secret")
                client.add_role(name)
                client.grant_role(name, name)
            client.grant_permission("ada", "readwrite", *txn.prefix_range("ada/"))
            client.enable_auth()
        yield port


@pytest.fixture(scope="module")
def root(port, files):
    return {"endpoints": f"https://127.0.0.1:{port}", **certificate_of(files, "root"), **PATIENT}


@pytest.fixture
def client(root, request):
    with kvorum.client(**root) as client:
        yield client.namespace(f"{request.node.name}/")


def test_calls(client):
    first = client.put("a", "1").header.revision
    assert client.replace("a", "1", "2")
    assert client.get("a", revision=first)[0] == b"1"
    assert client.transaction([txn.version("b") == 0], [txn.put("b", "3")], [])[0]
    assert [value for value, _ in client.stream_all()] == [b"2", b"3"]
    with client.pipeline() as pipeline:
        puts = [pipeline.put(f"rows/{number}", "v") for number in range(50)]
    assert len({put.result().header.revision for put in puts}) == 50
    assert client.delete_prefix("rows/").deleted == 50
    assert client.status().leader == client.members[0].id
    assert client.undo("a", to_revision=first) == {"update": 1}


def test_a_watch_sees_the_end_of_a_renewed_lease(client):
    events, cancel = client.watch("key")
    with client.lease(30) as lease:
        client.put("key", "v", lease=lease)
        lease.refresh()
        assert lease.keys == [b"key"]
    assert [type(next(events)).__name__ for _ in range(2)] == ["PutEvent", "DeleteEvent"]
    cancel()


def test_the_renewer_has_the_certificates(client):
    with client.lease(6) as lease:
        first_deadline = lease.deadline
        eventually(lambda: lease.deadline > first_deadline)


def test_each_recipe(client):
    with ThreadPoolExecutor(1) as pool:
        with recipes.Lock(client, "lock").take() as hold:
            waiter = pool.submit(recipes.Lock(client, "lock").take)
            eventually(lambda: len(client.get_prefix("lock/")) == 2)
            assert client.transaction([hold.held], [txn.put("guarded", "v")])[0]
            assert not waiter.done()
        waiter.result().release()

        with recipes.Election(client, "leader") as election:
            election.campaign("ada")
            assert election.leader().value == b"ada"

        barrier = recipes.Barrier(client, "barrier")
        barrier.hold()
        waiter = pool.submit(barrier.wait)
        barrier.release()
        assert waiter.result()

        first, second = (recipes.DoubleBarrier(client, "double", 2, client.lease(30)) for _ in range(2))
        waiter = pool.submit(lambda: first.enter() and first.leave())
        assert second.enter()
        assert second.leave()
        assert waiter.result()

    assert recipes.Counter(client, "counter").add(2) == 2
    service = recipes.Service(client, "mail")
    with service.view() as view, service.register("10.0.0.7:25", metadata="eu"):
        assert view.wait_for(lambda now: now == {b"10.0.0.7:25": b"eu"}, timeout=HANG_SECONDS)


def test_asyncio(root):
    async def program():
        async with kvorum.aio.client(**root) as whole:
            client = whole.namespace("aio/")
            await asyncio.gather(*(client.put(f"tasks/{number}", "new") for number in range(10)))
            async with client.watch_prefix("tasks/") as events, await client.lease(30) as lease:
                await client.put("tasks/3", "running", lease=lease)
                assert (await anext(events)).value == b"running"
            async with await client.lock("lock").take() as hold:
                assert hold.is_acquired()
            async with aiorecipes.Election(client, "leader") as election:
                await election.campaign("ada")
                assert (await election.leader()).value == b"ada"
            async with aiorecipes.View(client, "tasks/") as view:
                assert len(view) == 9
            barrier = aiorecipes.Barrier(client, "barrier")
            await barrier.hold()
            await asyncio.gather(barrier.wait(), barrier.release())
            pair = [aiorecipes.DoubleBarrier(client, "double", 2, await client.lease(30)) for _ in range(2)]
            assert all(await asyncio.gather(*(participant.enter() for participant in pair)))
            assert all(await asyncio.gather(*(participant.leave() for participant in pair)))
            assert await aiorecipes.Counter(client, "counter").add(2) == 2
            service = aiorecipes.Service(client, "mail")
            async with await service.register("10.0.0.7:25"):
                assert list(await service.instances()) == [b"10.0.0.7:25"]

    asyncio.run(program())


@pytest.mark.parametrize("login", ["certificate", "password"])
def test_a_user_has_its_own_permissions(root, files, login):
    options = certificate_of(files, "ada") if login == "certificate" else {"user": "ada", "password": "secret"}
    with kvorum.client(**root | options) as client:
        events, cancel = client.watch("ada/key")
        with client.lock("ada/lock").take():
            client.put("ada/key", login)
        assert next(events).value == login.encode()
        cancel()
        with pytest.raises(errors.PermissionDenied):
            client.put("other", "v")


def test_a_mistake_is_named_without_waiting_for_a_timeout(root, port):
    for options, cause in (
        ({"user": "ada", "password": "wrong"}, "authentication failed"),
        ({"ca_cert": None}, "name its CA with ca_cert"),
        ({"cert_cert": None, "cert_key": None}, "give cert_cert and cert_key"),
        ({"endpoints": f"127.0.0.1:{port}", "ca_cert": None, "cert_cert": None, "cert_key": None}, "server uses TLS"),
    ):
        with kvorum.client(**root | options) as client, pytest.raises(errors.Refused, match=cause):
            client.put("a", "b")


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.history("a"),
        lambda client: list(client.ls("")),
        lambda client: client.du(""),
        lambda client: client.changes(),
        lambda client: client.revision_times([1]),
        lambda client: client.busiest_callers(),
    ],
)
def test_kvorums_own_calls_need_kvorum(root, kind, call):
    with kvorum.client(**root) as client:
        if kind == "kvorum":
            call(client)
            return
        with pytest.raises(errors.Refused, match="this call needs kvorum"):
            call(client)


@pytest.mark.soak(except_for=["etcd-tasks"])
@pytest.mark.parametrize("name", TOLD)
def test_an_example_runs(root, name):
    flags = f"--cacert={root['ca_cert']}", f"--cert={root['cert_cert']}", f"--key={root['cert_key']}"
    command = [sys.executable, "-m", f"kvorum.examples.{name}", root["endpoints"], *flags]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=HANG_SECONDS, check=False)
    assert (done.stdout, done.stderr) == (TOLD[name], "")
