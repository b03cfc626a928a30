"""The search page. Each request searches for a moment and links to its continuation, which search.js follows.

So the console keeps no state, and a search ends when its page is closed.
"""

from __future__ import annotations

from time import monotonic
from typing import NamedTuple

from flask import Blueprint, abort, render_template
from flask.typing import ResponseReturnValue

from kvorum.ctl.console import scope
from kvorum.ctl.console.context import console, link, number, raw
from kvorum.ctl.kv.searching import Search
from kvorum.ctl.values.pattern import Excerpt, Pattern

pages = Blueprint("search", __name__)

STEP_SECONDS = 0.5
PAGE_MATCHES = 100
LINES_SHOWN = 3


class Row(NamedTuple):
    key: bytes
    excerpts: list[Excerpt]
    lines: int


@pages.get("/search")
def results() -> ResponseReturnValue:
    """Search for about STEP_SECONDS, and render the matches with a link that continues the search.

    The URL parameter `rev` is the past revision that the user chose, if any. The link adds `pinned` (the revision being
    searched), `from` (the next key), the running totals `searched` and `found`, and `earlier` (the matches on earlier
    pages).
    """
    text = raw("text")
    prefix = raw("prefix")
    try:
        pattern = Pattern(text, ignore_case=True)
    except ValueError as error:
        abort(400, f"Cannot search: {error}.")
    if not number("pinned") and (other := scope.narrowed("search.results", prefix, text=text, rev=number("rev"))):
        return other
    search = Search(console().client, pattern, prefix, number("pinned") or number("rev"), raw("from"))
    # The number of matches that still fit on the current page. Only one more proves that there is a next page.
    room = max(PAGE_MATCHES - (number("found") - number("earlier")), 0)
    rows, is_complete = _step(search, pattern, room + 1)
    surplus = rows.pop() if len(rows) > room else None
    found = number("found") + len(rows)
    state = {
        "text": text,
        "prefix": prefix,
        "rev": number("rev"),
        "pinned": search.revision,
        "from": surplus.key if surplus else search.following,
        "searched": number("searched") + search.searched - bool(surplus),
        "found": found,
        "earlier": found if surplus else number("earlier"),
    }
    following = None if is_complete else link("search.results", **state)
    return render_template("search.html", rows=rows, following=following, is_full=bool(surplus), **state)


def _step(search: Search, pattern: Pattern, limit: int) -> tuple[list[Row], bool]:
    """Search for about STEP_SECONDS, or until `limit` keys match.
    Returns their rows, and whether the search is complete."""
    deadline = monotonic() + STEP_SECONDS
    rows: list[Row] = []
    for matches in search.pages(limit):
        rows += [Row(key, list(map(pattern.excerpt, lines[:LINES_SHOWN])), len(lines)) for key, lines in matches]
        if len(rows) == limit or monotonic() > deadline:
            return rows, False
    return rows, True
