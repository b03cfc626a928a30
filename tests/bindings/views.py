"""Reads the views and services of a driver."""

from __future__ import annotations

from tests.bindings.driver import Client, Handle, Json
from tests.system.harness.cluster import eventually


def as_dict(entries: list[Json]) -> dict[bytes, bytes | None]:
    """A deleted key has None."""
    found = {entry["key"]: entry.get("value") for entry in entries}
    assert len(found) == len(entries), f"a key occurs twice in {entries}"
    return found


def ask(view: Handle, op: str, **fields: object) -> Json:
    return view.client(op, handle=view.name, **fields)


def contents(view: Handle) -> dict[bytes, bytes | None]:
    return as_dict(ask(view, "view_read")["entries"])


def changes(view: Handle) -> list[dict[bytes, bytes | None]]:
    """What the view's callback has got so far."""
    return [as_dict(notice["changes"]) for notice in list(view.notices)]


def is_current(view: Handle) -> bool:
    current = ask(view, "view_current")["current"]
    assert isinstance(current, bool)
    return current


def reaches(view: Handle, revision: int, **fields: object) -> bool:
    reached = ask(view, "view_wait", revision=revision, **fields)["reached"]
    assert isinstance(reached, bool)
    return reached


def await_stale(views: list[Handle]) -> None:
    for view in views:
        eventually(lambda view=view: not is_current(view), what=f"a stale view in {view.client.language}")


def await_current(views: list[Handle], expected: dict[bytes, bytes]) -> None:
    """Wait until all views are current. Each must have the expected contents as soon as it says so."""

    def are_current() -> bool:
        current = [view for view in views if is_current(view)]
        for view in current:
            assert contents(view) == expected, f"the view in {view.client.language} is current too early"
        return len(current) == len(views)

    eventually(are_current, what="current views")


def instances(client: Client, name: bytes, **fields: object) -> dict[bytes, bytes | None]:
    return as_dict(client("instances", name=name, **fields)["entries"])
