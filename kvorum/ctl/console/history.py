"""The pages of the past: a key's versions, the changes below a prefix, and undo."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import NamedTuple

from flask import Blueprint, abort, redirect, render_template
from flask.typing import ResponseReturnValue

from kvorum._client.steps import run
from kvorum._shared.cli import times
from kvorum.core.browse import Version
from kvorum.ctl.console import review
from kvorum.ctl.console.context import (
    console,
    link,
    number,
    raw,
    require_kvorum,
    required_key,
    selection,
    throttled,
)
from kvorum.ctl.history.timeline import Revision, Timeline
from kvorum.ctl.values.difference import Row, difference
from kvorum.sync.client import Client
from kvorum.undo import moments
from kvorum.undo.revisions import Revisions

pages = Blueprint("history", __name__)

PAGE_VERSIONS = 10
PAGE_REVISIONS = 25
CHANGES_OF_A_REVISION = 5
WAIT_SECONDS = 0.8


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


class Changes(NamedTuple):
    revisions: list[Revision]
    older: int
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


def _changes(client: Client, prefix: bytes, revision: int, check: Callable[[], None]) -> Changes:
    timeline = Timeline(client, prefix, revision, value_bytes=200, changes_max=CHANGES_OF_A_REVISION)
    revisions = list(islice(timeline.revisions(check), PAGE_REVISIONS + 1))
    older = revisions[PAGE_REVISIONS].number if len(revisions) > PAGE_REVISIONS else 0
    return Changes(revisions[:PAGE_REVISIONS], older, timeline.compact_revision)


@pages.get("/history")
def timeline() -> str:
    require_kvorum("The history of changes")
    shared = console()
    prefix = raw("prefix")
    revision = number("until")
    read = partial(_changes, shared.client, prefix, revision)
    found = throttled(("changes", prefix, revision), read, WAIT_SECONDS)
    return render_template("timeline.html", prefix=prefix, until=revision, found=found)


@pages.get("/moment")
def moment() -> ResponseReturnValue:
    """Redirect to the listing of a prefix as it was at the revision or time in the parameter `at`. The prefix comes in
    hexadecimal, in the parameter `encoded`, because an HTML form cannot hold arbitrary bytes. With the parameter
    `text`, it redirects to a search instead."""
    destination = partial(link, "search.results" if raw("text") else "keys.level", text=raw("text"))
    try:
        prefix = bytes.fromhex(raw("encoded").decode())
    except ValueError:
        abort(400, "The parameter encoded must be hexadecimal.")
    text = raw("at").decode(errors="replace").strip()
    digits = text.replace(",", "")
    if not text or (digits.isascii() and digits.isdigit()):
        return redirect(destination(prefix=prefix, rev=digits))
    require_kvorum("Finding the revision of a time")
    try:
        seconds = times.parse(text)
    except ValueError as error:
        abort(400, f"{error}.")
    if seconds > time.time():
        abort(400, f"{text!r} is in the future.")
    steps = moments.revision_at(seconds, "as a number", logging.getLogger("kvorum").warning, has_archive=False)
    return redirect(destination(prefix=prefix, rev=run(console().client, steps), at=int(seconds)))


@pages.route("/undo", methods=["GET", "POST"])
def plan() -> ResponseReturnValue:
    """Review or apply an undo of the revisions in the parameter `change`. Without it, all after `rev` are undone."""
    require_kvorum("Undo")
    return review.respond(_review_of_undo)


def _review_of_undo() -> review.Review:
    """Plan an undo of the revisions in the URL's parameter `change`. Without that parameter, go back to `rev`."""
    shared = console()
    keys = selection()
    try:
        reverted = Revisions.of(raw("change").decode()) if raw("change") else None
    except ValueError as error:
        abort(400, f"{error}.")
    revision = reverted.first if reverted else number("rev")
    if not 0 < revision < 2**63:
        abort(400, "The address names no revision.")
    seconds = run(shared.client, moments.time_of(revision))
    undo = shared.client.plan_undo(
        keys.key,
        exact=keys.exact,
        revision=str(reverted) if reverted else None,
        to_revision=None if reverted else revision,
        check_writes=not shared.read_only,
    )
    return review.Review(undo, keys, reverted, seconds)
