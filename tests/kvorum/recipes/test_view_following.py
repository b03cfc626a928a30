"""A view's load, callbacks and waits, with a client whose responses the test writes."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import Delivery, State, Watch
from kvorum.recipes import View, view
from kvorum.recipes import aio as aio_recipes
from kvorum.results import WatchResponse
from kvorum.sync.watch import Responses
from tests.timing import HANG_SECONDS, eventually

HEADER = pb.ResponseHeader(revision=5)
LAST_PART = pb.RangeResponse(header=HEADER, kvs=[pb.KeyValue(key=b"p/b", value=b"v")])


def interrupted(error):
    yield pb.RangeResponse(kvs=[pb.KeyValue(key=b"p/a")])
    raise error


def change(revision):
    return WatchResponse(HEADER, [pb.Event(kv=pb.KeyValue(key=b"p/b", mod_revision=revision))])


def client_with(*loads):
    watch = Watch("p/", start_revision=6)
    watch.state = State.LIVE
    client = Mock(_closed=False, read_stream=Mock(side_effect=loads), watch=watch)
    client._start_watch.return_value = Responses(Mock(), watch)
    return client


@pytest.mark.parametrize("error", [errors.Compacted(), errors.Unreachable()])
def test_an_interrupted_load_starts_over(error):
    with View(client_with(interrupted(error), [LAST_PART]), "p/") as loaded:
        assert (dict(loaded), loaded.revision) == ({b"b": b"v"}, 5)


def test_a_load_that_is_always_interrupted_fails():
    loads = [interrupted(errors.Unreachable()) for _ in range(view.INTERRUPTIONS_MAX + 1)]
    with pytest.raises(errors.Unreachable):
        View(client_with(*loads), "p/")


def test_a_wait_notices_that_the_view_is_stale_or_current_again(monkeypatch):
    monkeypatch.setattr(view, "TICK_SECONDS", 0.001)
    client = client_with([LAST_PART])
    client.call.return_value = pb.RangeResponse(header=pb.ResponseHeader(revision=6))
    watch = client.watch

    def is_stale(_):
        was_stale = not followed.is_current
        watch.state = State.WAITING
        client._start_watch.return_value.receive(Delivery(watch, WatchResponse(pb.ResponseHeader(), ()), 0))
        return was_stale

    with View(client, "p/") as followed:
        assert followed.wait_for(is_stale, HANG_SECONDS)
        watch.stream += 1
        watch.state = State.LIVE
        assert not followed.wait_for(lambda _: followed.is_current, 0.02)
        watch.progress(6)
        client._start_watch.return_value.receive(Delivery(watch, change(6), 0))
        assert followed.wait_for(lambda _: followed.is_current, HANG_SECONDS)


def test_an_idle_view_waits_without_a_timer():
    client = client_with([LAST_PART])
    responses = client._start_watch.return_value
    responses.get = Mock(wraps=responses.get)
    with View(client, "p/"):
        eventually(lambda: responses.get.called)
    assert responses.get.call_args_list[0].args == (None,)


def test_a_cancellation_of_something_that_a_callback_awaits_does_not_end_the_view():
    async def parts(_):
        yield LAST_PART

    def cancelled(_):
        future = asyncio.get_running_loop().create_future()
        future.cancel()
        return future

    async def main():
        reported = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))
        changes = asyncio.Queue()
        responses = MagicMock(_watch=Watch("p/"), start=AsyncMock())
        responses.__anext__ = lambda _: changes.get()
        responses.__aexit__.return_value = False
        client = Mock(_closed=False, read_stream=parts, watch_response=Mock(return_value=responses))
        async with aio_recipes.View(client, "p/", on_change=cancelled) as followed:
            for revision in 6, 7:
                changes.put_nowait(change(revision))
                assert await followed.wait(revision, HANG_SECONDS)
        assert [type(error) for error in reported] == [asyncio.CancelledError] * 2

    asyncio.run(main())
