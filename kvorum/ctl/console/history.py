"""The pages of the past: a key's versions, the changes below a prefix, and undo."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from flask import Blueprint, redirect, render_template
from flask.typing import ResponseReturnValue

from kvorum.core.browse import Version
from kvorum.ctl.console import fields, review, timeline, undoing
from kvorum.ctl.console.context import console, link, number, raw, require_kvorum, required_key, throttled
from kvorum.ctl.console.timeline import WAIT_SECONDS, View
from kvorum.ctl.values.difference import Row, difference
from kvorum.sync.client import Client

pages = Blueprint("history", __name__)

PAGE_VERSIONS = 10


class Step(NamedTuple):
    """A version of a key without its value, and how it differs from the version before."""

    version: Version
    is_deletion: bool
    lines: list[Row]


class Versions(NamedTuple):
    steps: list[Step]
    older: int
    """The revision at which the next page begins, or 0."""
    compact_revision: int


def _versions(client: Client, key: bytes, revision: int, check: Callable[[], None]) -> Versions:
    """Read one page of the key's versions, from `revision` backwards, each with its difference from the one before.
    `check` is called for each version, and can raise to abandon the read."""
    # One extra version gives the old value for the last difference, and the start of the next page.
    history = client.history(key, limit=PAGE_VERSIONS + 1, revision=revision)
    earlier = [*(version.value for version in history.versions[1:]), None]
    steps = []
    for version, old in zip(history.versions[:PAGE_VERSIONS], earlier, strict=False):
        check()
        lines = [] if old is None and version.value is None else difference(old, version.value)
        steps.append(Step(version._replace(value=None), version.value is None, lines))
    older = history.versions[PAGE_VERSIONS].revision if len(history.versions) > PAGE_VERSIONS else 0
    return Versions(steps, older, history.compact_revision)


@pages.get("/versions")
def versions() -> str:
    require_kvorum("The history of a key")
    shared = console()
    key = required_key()
    revision = number("until")
    found = throttled(("versions", key, revision), partial(_versions, shared.client, key, revision), WAIT_SECONDS)
    return render_template("versions.html", key=key, until=revision, found=found)


@pages.get("/seek-version")
def seek_version() -> ResponseReturnValue:
    """Redirect to a key's versions up to the typed revision or time."""
    moment = fields.moment(whole_second=True)
    return redirect(link("history.versions", key=fields.encoded(), until=moment.revision, at=moment.seconds))


def _view() -> View:
    require_kvorum("The history of changes")
    return View.of_request()


@pages.get("/history", endpoint="timeline")
def changes() -> ResponseReturnValue:
    return timeline.page(_view())


@pages.get("/seek")
def seek() -> ResponseReturnValue:
    """Follow the form of the History page. Its button "View the past" sends the field `browse`."""
    if raw("browse"):
        return redirect(link("history.moment", encoded=fields.prefix().hex(), at=raw("at")))
    return redirect(timeline.seek(_view()))


@pages.get("/newer")
def newer() -> ResponseReturnValue:
    return redirect(timeline.newer(_view()))


@pages.get("/select")
def select() -> ResponseReturnValue:
    return redirect(timeline.select(_view()))


@pages.get("/moment")
def moment() -> ResponseReturnValue:
    """Redirect to the listing of a prefix as it was at the typed revision or time. With the parameter `text`, it
    redirects to a search instead."""
    page = "search.results" if raw("text") else "keys.level"
    revision, seconds = fields.moment()
    return redirect(link(page, text=raw("text"), prefix=fields.encoded(), rev=revision, at=seconds))


@pages.route("/undo", methods=["GET", "POST"])
def plan() -> ResponseReturnValue:
    """Review or apply the undo that the URL describes."""
    require_kvorum("Undo")
    return review.respond(undoing.review)
