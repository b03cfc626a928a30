"""Programs that use the names of 03e358d work. Each use warns, names the replacement, and points at its own line."""

from __future__ import annotations

import asyncio
import contextlib
import linecache
import sys

import pytest

import kvorum
import kvorum.aio
import kvorum.recipes.aio
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")  # the present names must not warn

MODULES = ("aiolease", "lease", "pipeline", "verbs", "watcher", "watches")


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("deprecated"), nodes=1, shared=True) as cluster:
        yield cluster.endpoint(0)


@pytest.fixture
def client(endpoint):
    with kvorum.client(endpoint) as client:
        client.put("key", "value")
        yield client


@pytest.fixture(autouse=True)
def first_import():
    """A module warns only at its first import."""
    for name in MODULES:
        sys.modules.pop(f"kvorum.{name}", None)
        vars(kvorum).pop(name, None)
    sys.modules.pop("kvorum.recipes.aioview", None)


@contextlib.contextmanager
def deprecated(source: str, replacement: str):
    """The block gives one warning, for a line of this file that contains `source`."""
    with pytest.warns(DeprecationWarning, match=" is deprecated; use ") as caught:
        yield
    (warning,) = (one for one in caught if one.category is DeprecationWarning)
    assert replacement in str(warning.message).partition("; use ")[2]
    assert warning.filename == __file__
    assert source in linecache.getline(__file__, warning.lineno)


@pytest.fixture
def verbs():
    with deprecated("import verbs", "kvorum.core.api"):
        from kvorum import verbs
    return verbs


def test_ask_sends_a_verb(client, verbs) -> None:
    with deprecated("client.ask(", "Client.call()"):
        client.ask(verbs.put("asked", "yes"))
    with deprecated("client.ask(", "Client.call()"):
        assert client.ask(ask=verbs.get("asked"))[0] == b"yes"


def test_ask_has_its_field_names(client, verbs) -> None:
    get = verbs.get("key")
    assert isinstance(get, verbs.Ask)
    own = verbs.Ask(
        method=Method.RANGE, request=get.request, read=pb.RangeResponse.FromString, again=True, timeout=HANG_SECONDS
    )
    assert client.call(own).kvs[0].value == b"value"


def test_read_stream_takes_its_argument_by_either_name(client, verbs) -> None:
    with deprecated("ask=", "read_stream(request=)"):
        parts = client.read_stream(ask=verbs.stream_prefix("key"))
    for stream in (parts, client.read_stream(request=api.stream_prefix("key"))):
        assert [kv.value for part in stream for kv in part.kvs] == [b"value"]
    with pytest.raises(TypeError, match="got both 'request' and its deprecated name 'ask'"):
        client.read_stream(request=api.stream_prefix("a"), ask=verbs.stream_prefix("a"))


@pytest.mark.parametrize("again", [True, False])
def test_submit_again_sets_idempotent(client, verbs, again) -> None:
    get = verbs.get("key")
    with deprecated("again=again", "submit(idempotent=)"):
        call = client.submit(get.method, get.request, again=again)
    client.wait(call)
    assert verbs.read(get, call.reply)[0] == b"value"
    assert call.idempotent is again
    with deprecated("call.again", "Call.idempotent"):
        assert call.again is again
    with deprecated("kvorum.core.Call", "kvorum.core.call.Call"):
        assert isinstance(call, kvorum.core.Call)


def test_asyncio_client_has_the_old_names(client, endpoint, verbs) -> None:
    async def program() -> None:
        async with kvorum.aio.client(endpoint) as client:
            with deprecated("client.ask(", "Client.call()"):
                assert (await asyncio.create_task(client.ask(verbs.get("key"))))[0] == b"value"
            with deprecated("ask=", "read_stream(request=)"):
                parts = client.read_stream(ask=verbs.stream_prefix("key"))
            assert [kv.value async for part in parts for kv in part.kvs] == [b"value"]
            with deprecated("import Lease", "kvorum.aio.lease"):
                from kvorum.aiolease import Lease
            async with await client.lease(60) as lease:
                assert isinstance(lease, Lease)

    asyncio.run(program())


def test_lease_module_is_an_attribute_of_the_package(client) -> None:
    with client.lease(60) as lease, deprecated("kvorum.lease.Lease", "kvorum.sync.lease"):
        assert isinstance(lease, kvorum.lease.Lease)


def test_pipeline_has_the_old_names(client, verbs) -> None:
    with deprecated("import Pending", "kvorum.sync.pipeline"):
        from kvorum.pipeline import Pending, Pipeline
    with client.pipeline() as pipe:  # would raise the error of `failing`, unless that is marked as seen
        with deprecated("pipe.ask(", "Pipeline.call()"):
            pending = pipe.ask(verbs.get("key"))
        failing = pipe.put("key", "other", lease=12345)
        with deprecated("failing.seen", "Pending.checked"):
            failing.seen = True
    assert isinstance(pipe, Pipeline)
    assert isinstance(pending, Pending)
    assert pending.result()[0] == b"value"


def test_watches_have_the_old_names(client) -> None:
    with deprecated("import Events", "kvorum.sync.watch.Responses"):
        from kvorum.watcher import Events, WatchTimedOut
    with deprecated("import kvorum.watches", "kvorum.errors.WatchTimedOut"):
        import kvorum.watches as watches
    assert isinstance(client, watches.Watches)
    responses, cancel = client.watch_response("watched")
    assert isinstance(responses, Events)
    with pytest.raises(WatchTimedOut):
        responses.get(0.01)
    revision = client.put("watched", "1").header.revision
    response = next(responses)
    cancel()
    for after, events in ((revision - 1, 1), (revision, 0)):
        with deprecated("response.behind(", "WatchResponse.after()"):
            assert len(response.behind(after)) == events


def test_sync_client_is_a_module_and_makes_a_client(client, endpoint) -> None:
    from kvorum.sync import client as connect

    assert connect.Client is kvorum.Client
    with deprecated("connect(", "kvorum.client()"), connect(endpoint, timeout=HANG_SECONDS) as other:
        assert other.get("key")[0] == b"value"


def test_moved_names_are_found_and_others_are_not() -> None:
    with deprecated("aio.TIMEOUT_SECONDS", "kvorum.core.call.TIMEOUT_SECONDS"):
        assert kvorum.aio.TIMEOUT_SECONDS == 10
    with deprecated("import View", "kvorum.recipes.aio"):
        from kvorum.recipes.aioview import View
    assert View is kvorum.recipes.aio.View
    assert not hasattr(kvorum.sync, "TIMEOUT")
