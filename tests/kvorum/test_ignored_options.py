"""An argument without effect causes a warning, or an error if ignoring it could weaken protection."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import kvorum
import kvorum.aio
from tests.kvorum.fake import FakeNode


def test_a_watch_on_a_prefix_goes_on(node: FakeNode) -> None:
    with kvorum.client(node.address) as client:
        client.put("b", "outside")
        client.put("a1", "inside")
        with pytest.warns(UserWarning, match="has no effect") as caught:
            event = client.watch_prefix_once("a", 60, range_end="z", start_revision=1, progress_notify=True)
    assert event.key == b"a1"
    assert [(str(one.message).split()[0], one.filename) for one in caught] == [
        ("range_end", __file__),
        ("progress_notify", __file__),
    ]


def test_a_deletion_goes_on(node: FakeNode) -> None:
    with kvorum.client(node.address) as client:
        client.put("a", "1")
        with pytest.warns(UserWarning, match="prev_kv has no effect without return_response"):
            assert client.delete("a", prev_kv=True) is True


@pytest.mark.parametrize(
    "arguments",
    [
        {"password": "secret", "hash": b"$2a$"},
        {"password": "secret", "no_password": True},
        {"hash": b"$2a$", "no_password": True},
        {"password": ""},
    ],
)
def test_a_user_needs_exactly_one_way_to_log_in(node: FakeNode, arguments: dict[str, Any]) -> None:
    async def add() -> None:
        async with kvorum.aio.client(node.address) as client:
            await client.add_user("ada", **arguments)

    with kvorum.client(node.address) as client, pytest.raises(ValueError, match="exactly one of"):
        client.add_user("ada", **arguments)
    with pytest.raises(ValueError, match="exactly one of"):
        asyncio.run(add())


def test_a_password_is_not_changed_to_an_empty_one(node: FakeNode) -> None:
    with kvorum.client(node.address) as client, pytest.raises(ValueError, match="not empty"):
        client.change_password("root", "")
