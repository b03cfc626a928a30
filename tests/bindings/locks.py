"""Observes a lock and its queue through a driver."""

from __future__ import annotations

from tests.bindings.driver import Client, Handle
from tests.system.harness.cluster import eventually


def await_queue(client: Client, name: bytes, length: int) -> None:
    eventually(lambda: client("get", key=name + b"/", prefix=True)["count"] == length, what=f"a queue of {length}")


def is_held(holder: Handle) -> bool:
    return bool(holder.client("txn", **{"if": [{"held": holder.name}]})["succeeded"])
