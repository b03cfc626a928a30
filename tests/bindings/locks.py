"""Observes a lock and its queue through a driver."""

from __future__ import annotations

from functools import partial

from tests.bindings.driver import Client, Handle
from tests.system.harness.cluster import eventually


def await_queue(client: Client, name: bytes, length: int) -> None:
    queue = partial(client, "get", key=name + b"/", prefix=True)
    try:
        eventually(lambda: queue()["count"] == length, what=f"a queue of {length}")
    except AssertionError as error:
        raise AssertionError(f"{error}; the queue is {queue()}") from error


def is_held(holder: Handle) -> bool:
    return bool(holder.client("txn", **{"if": [{"held": holder.name}]})["succeeded"])
