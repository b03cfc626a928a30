"""The HTML status page of the metrics port: http://HOST:2384/ shows the same data as `kvorumctl top`.

    GET / ──▶ is the cached page older than a second? ──▶ survey all members over their native ports ──▶ HTML

The page loads no external resources and works without JavaScript. A short script refreshes its content every two
seconds; without scripts, the browser reloads it. The script judges the content by its age, not by errors, because the
request to a dead machine may never end. The page is rendered at most once a second, however many viewers there are.
It shows no key names, because access to metrics does not imply permission to read keys.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from html import escape

from cluster.serving.pages import Page
from cluster.supervisor.monitoring.node_caller import NodeCaller
from kvorum import errors
from kvorum.overview.survey import Survey, Surveyor
from kvorum.overview.tables import Table, View, view
from kvorum.wire import Method

HTML = "text/html; charset=utf-8"
REFRESH_SECONDS = 2
STALE_SECONDS = 10
"""Content of this age is marked as out of date. Members that do not respond can delay a survey by several seconds."""
PAGE_SECONDS_MIN = 1.0
RESPONSE_SECONDS_MAX = 1.0
BASELINE_SECONDS_MAX = 60.0
"""Rates are computed against the previous survey. If that is older than this, they are omitted until the next
refresh."""

_STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; margin: 2em auto; max-width: 90em; padding: 0 1em }
body { color: #222; background: #fff }
h1 { font-size: 1.3em } h1, .facts { white-space: pre-wrap }
table { border-collapse: collapse; margin: 1em 0; font-size: .9em; font-variant-numeric: tabular-nums }
th, td { padding: .25em .45em; text-align: right; border-bottom: 1px solid #ddd }
th { font-size: .75em; font-weight: 600; vertical-align: bottom } td { white-space: nowrap }
tr > :nth-child(-n+4) { text-align: left } tr > :first-child { padding-left: 0 } .wide { overflow-x: auto }
#note { color: #fff; background: #b3261e; font-weight: 600; padding: .6em 1em } #note:empty { display: none }
#note:not(:empty) + main { opacity: .45 } #note:not(:empty) + main .well { display: none }
.well { color: #17692b } .problem { border-left: 4px solid #b3261e; padding-left: .8em; margin: .8em 0 }
footer { color: #666; margin-top: 2em }
@media (prefers-color-scheme: dark) {
  body { color: #ddd; background: #181818 } th, td { border-color: #444 }
  .well { color: #7bd88f } footer, a { color: #999 }
}
"""
_SCRIPT = f"""
const find = (selector) => document.querySelector(selector);
let shownAt = Date.now();
async function refresh() {{
  try {{
    const response = await fetch(location.href, {{ signal: AbortSignal.timeout({STALE_SECONDS * 1000}) }});
    const main = new DOMParser().parseFromString(await response.text(), "text/html").querySelector("main");
    if (!response.ok || !main) throw new Error(`unexpected response, with status ${{response.status}}`);
    find("main").replaceWith(main);
    shownAt = Date.now();
  }} catch (error) {{
    console.warn("cannot refresh the page:", error);
  }}
  setTimeout(refresh, {REFRESH_SECONDS * 1000});
}}
setTimeout(refresh, {REFRESH_SECONDS * 1000});
setInterval(() => {{
  const stale = Date.now() - shownAt > {STALE_SECONDS * 1000}, since = new Date(shownAt).toLocaleString();
  const note = stale ? `This node is not responding. The data below is out of date: it is from ${{since}}.` : "";
  if (find("#note").textContent !== note) find("#note").textContent = note;
}}, 500);
"""


class StatusPage:
    """Renders and caches the status page. Thread-safe. `url` is this node's native port."""

    def __init__(self, caller: NodeCaller, url: str) -> None:
        self._surveyor = Surveyor(self._call, [url])
        self._caller = caller
        self._lock = threading.Lock()
        self._before: Survey | None = None
        self._made_at, self._page = float("-inf"), b""

    def _call(self, endpoint: str, method: Method, request: bytes) -> bytes:
        failure, body = self._caller.call(method, request, time.monotonic() + RESPONSE_SECONDS_MAX, endpoint)
        if failure:
            raise errors.Unavailable(failure)
        return body

    def render(self) -> Page:
        with self._lock:
            if time.monotonic() - self._made_at > PAGE_SECONDS_MIN:
                self._page = self._make().encode()
                self._made_at = time.monotonic()
            return 200, HTML, self._page

    def _make(self) -> str:
        try:
            now = self._surveyor.survey()
        except errors.KvorumError as error:
            return document("kvorum", f"<h1>kvorum</h1><p class=problem>No member answers: {escape(error.text)}")
        before = self._before if self._before and time.monotonic() - self._made_at < BASELINE_SECONDS_MAX else now
        self._before = now
        summary = view(before, now)
        return document(summary.title, "\n".join(content(summary)))


def document(title: str, main: str) -> str:
    return f"""<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>{escape(title)}</title>
<noscript><meta http-equiv="refresh" content="{REFRESH_SECONDS}"></noscript>
<style>{_STYLE}</style>
<p id="note" role="alert"></p>
<main>
{main}
</main>
<footer><a href="/metrics">metrics</a> <a href="/health">health</a></footer>
<script>{_SCRIPT}</script>
</html>
"""


def content(view: View) -> Iterator[str]:
    yield f"<h1>{escape(view.title)}</h1>"
    yield from (f'<p class="facts">{escape(fact)}' for fact in view.facts)
    for member, what, remedy in view.problems:
        where = f"<b>{escape(member)}:</b> " if member else ""
        yield f'<p class="problem">{where}{escape(what)}<br><small>{escape(remedy)}</small>'
    if not view.problems:
        yield '<p class="well">All is well.'
    yield f'<p class="{"" if view.problems else "well"}">{escape(view.tolerance)}'
    yield table(view.combined)


def table(table: Table) -> str:
    head = "".join(f"<th>{escape(cell)}" for cell in table.header)
    rows = "\n".join("<tr>" + "".join(f"<td>{escape(cell)}" for cell in row) for row in table.rows)
    return f'<div class="wide"><table>\n<tr>{head}\n{rows}\n</table></div>'
