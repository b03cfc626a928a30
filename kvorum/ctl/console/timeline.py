"""The History page: the changes below a prefix, and the selection of some for an undo.

The URL has the page's whole state, a `View`, so a refresh and a change of page keep the selection. That is a set of
revisions, and means those of their changes that the view lists. So it is dropped when the view widens: with another
prefix, or without the filter.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from flask import abort, render_template
from flask.typing import ResponseReturnValue

from kvorum import errors
from kvorum.ctl.console import fields, scope
from kvorum.ctl.console.context import console, link, number, raw, throttled
from kvorum.ctl.console.undoing import revisions_in
from kvorum.ctl.history.timeline import Revision, Timeline
from kvorum.sync.client import Client
from kvorum.undo.revisions import Revisions

PAGE_REVISIONS = 25
PAGE_DELETIONS = 500
"""The revisions on a filtered page. They have no values, and a script's run of deletions should fit."""
CHANGES_OF_A_REVISION = 5
VALUE_BYTES = 200
WAIT_SECONDS = 0.8


class View(NamedTuple):
    """The parameters of the page. `until` is the newest revision to list, or 0 for the present. `deletions` is 1 if
    only deletions are listed."""

    prefix: bytes
    until: int
    deletions: int
    selected: Revisions | None

    @classmethod
    def of_request(cls) -> View:
        return cls(raw("prefix"), number("until"), min(number("deletions"), 1), revisions_in("selected"))

    @property
    def page_revisions(self) -> int:
        return PAGE_DELETIONS if self.deletions else PAGE_REVISIONS

    def link(self, page: str = "history.timeline", **changed: Any) -> str:
        return link(page, **self._asdict() | changed)

    def timeline(self, client: Client) -> Timeline:
        return Timeline(
            client, self.prefix, self.until, VALUE_BYTES, CHANGES_OF_A_REVISION, only_deletions=bool(self.deletions)
        )


class Changes(NamedTuple):
    revisions: list[Revision]
    newest: int
    """The revision at which this page begins."""
    older: int
    """The revision at which the next page begins, or 0."""
    is_cut: bool
    """Whether the page ends because the search for deletions has reached its limit."""
    compact_revision: int


def _changes(client: Client, view: View, check: Callable[[], None]) -> Changes:
    timeline = view.timeline(client)
    revisions = list(islice(timeline.revisions(check), view.page_revisions + 1))
    older = revisions.pop().number if len(revisions) > view.page_revisions else timeline.unsearched
    return Changes(revisions, timeline.newest, older, bool(timeline.unsearched), timeline.compact_revision)


def page(view: View) -> ResponseReturnValue:
    """Render the view. A user who may read only parts of its prefix is led to those."""
    client = console().client
    unselected = view._replace(selected=None)
    try:
        found = throttled(("changes", unselected), partial(_changes, client, unselected), WAIT_SECONDS)
    except errors.PermissionDenied:
        if other := scope.narrowed("history.timeline", view.prefix, until=view.until, deletions=view.deletions):
            return other
        raise  # the permission was granted after the read
    return render_template("timeline.html", view=view, found=found)


def seek(view: View) -> str:
    """The URL of the view with the prefix, and the revision or time, that the page's form has sent."""
    prefix = fields.prefix()
    selected = view.selected if prefix == fields.encoded() else None
    moment = fields.moment(whole_second=True)
    return view.link(prefix=prefix, until=moment.revision, selected=selected, at=moment.seconds)


def newer(view: View) -> str:
    """The URL of the page that comes before the view's."""
    return view.link(until=view.timeline(console().client).end_of_next(view.page_revisions))


def select(view: View) -> str:
    """The URL of the view after a click on a revision, which is in one of three parameters: `add` selects it, `drop`
    leaves it out, and `extend` selects all from the nearer end of the selection up to it."""
    clicked = number("add") or number("drop") or number("extend")
    if clicked < 2:
        abort(400, "The address names no change.")
    spans = list(view.selected.spans) if view.selected else []
    if number("drop"):
        before = [(first, min(last, clicked - 1)) for first, last in spans if first < clicked]
        after = [(max(first, clicked + 1), last) for first, last in spans if last > clicked]
        spans = before + after
    elif number("extend") and view.selected:
        spans.append((min(clicked, view.selected.last), max(clicked, view.selected.first)))
    else:
        spans.append((clicked, clicked))
    selected = Revisions.of(",".join(f"{first}-{last}" for first, last in spans)) if spans else None
    return f"{view.link(selected=selected)}#r{clicked}"
