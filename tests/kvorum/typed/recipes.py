"""Ordinary uses of the recipes. tests/kvorum/test_types.py gives this file to mypy, and nothing runs it."""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import assert_type

import kvorum
import kvorum.aio
from kvorum import txn
from kvorum.recipes import Barrier, Counter, DoubleBarrier, Election, Hold, Leader, Lock, Service, View, aio


def locks(client: kvorum.Client) -> None:
    def report(hold: Hold) -> None:
        print(hold.token)

    with Lock(client, "lock", on_lost=report).take(0) as hold:
        client.transaction([hold.held], [txn.put("a", str(hold.token))])
    with client.lease(5) as lease, Lock(client, b"lock", lease=lease, on_lost=Lock.release) as lock:
        assert_type(lock, Lock)
    with contextlib.ExitStack() as stack:
        assert_type(stack.enter_context(client.lock("lock").take()), Hold)


def others(client: kvorum.Client) -> None:
    with Election(client, "leader", on_lost=lambda election: election.campaign("again")) as election:
        assert_type(election.leader(), Leader | None)
        with contextlib.closing(election.observe()) as leaders:
            assert_type(next(leaders), Leader)
    with client.lease(5) as lease:
        Barrier(client, "barrier").hold(lease)
        assert_type(DoubleBarrier(client, b"barrier", 2, lease).enter(1), bool)
    assert_type(Counter(client, "visits").add(), int)
    with Service(client, "mail").register("host:25", metadata="eu") as instance:
        assert_type(instance.key, bytes)


def views(client: kvorum.Client) -> Mapping[bytes, bytes]:
    def has_color(keys: Mapping[bytes, bytes]) -> bool:
        return b"color" in keys

    with View(client, "config/", on_change=print) as view:
        assert_type(view["color"], bytes)
        assert_type(view.get("color"), bytes | None)
        assert_type(view.get(b"color", b"red"), bytes)
        assert_type(view.get("size", 3), bytes | int)
        assert_type(view.get("size", default=None), bytes | None)
        assert "color" in view or b"color" in view
        assert_type(dict(view), dict[bytes, bytes])
        assert_type(sorted(view), list[bytes])
        view.wait_for(lambda keys: keys.get("color") == b"red" and keys.meta("size") is not None)
        view.wait_for(has_color)
        view.on_change(lambda changed: client.put("seen", changed.get(b"color") or b""))
    return view


async def with_asyncio(client: kvorum.aio.Client) -> None:
    async def report(hold: aio.Hold) -> None:
        await client.put("lost", str(hold.token))

    async with await client.lease(10) as lease:
        await aio.Barrier(client, "barrier").hold(lease)
        assert_type(await aio.DoubleBarrier(client, "barrier", 2, lease).enter(), bool)
        async with await aio.Lock(client, "lock", lease=lease, on_lost=report).take() as hold:
            assert_type(await asyncio.create_task(hold.wait_lost()), bool)
    async with contextlib.AsyncExitStack() as stack:
        assert_type(await stack.enter_async_context(client.lock("lock")), aio.Lock)
        await stack.enter_async_context(await aio.Service(client, "mail").register("host:25"))
    async with aio.Election(client, "leader", on_lost=lambda election: election.campaign("again")) as election:
        async for leader in election.observe():
            assert_type(leader, Leader)
    assert_type(await aio.Counter(client, "visits").value(), int)
    async with aio.View(client, "config/", on_change=lambda changed: client.put("seen", str(len(changed)))) as view:
        assert_type(view.get("color"), bytes | None)
        await view.wait_for(lambda keys: "color" in keys and keys["color"] == b"red")


async def subclasses(client: kvorum.Client, aio_client: kvorum.aio.Client) -> None:
    class ReportLock(Lock): ...

    class Settings(View): ...

    class Primary(aio.Election): ...

    with ReportLock(client, "lock") as lock, Settings(client, "config/") as settings:
        assert_type(lock, ReportLock)
        assert_type(settings, Settings)
    async with Primary(aio_client, "leader") as election:
        assert_type(election, Primary)
