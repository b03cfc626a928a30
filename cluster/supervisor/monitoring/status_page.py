"""The HTML status page of the metrics port: http://HOST:2384/ shows the members and their problems.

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
from kvorum._shared.overview.look import STYLE, prose
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum._shared.overview.tables import LEGEND, Table, View, view
from kvorum.wire import Method

HTML = "text/html; charset=utf-8"
REFRESH_SECONDS = 2
STALE_SECONDS = 10
"""The age at which the page marks its content as out of date.

Members that do not respond can delay a survey by several seconds.
"""
PAGE_SECONDS_MIN = 1.0
RESPONSE_SECONDS_MAX = 1.0
BASELINE_SECONDS_MAX = 60.0
"""The maximum age of the previous survey of the members, against which rates such as writes a second are computed.

If it is older, the page shows no rates until its next refresh.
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
        self._rendered_at = float("-inf")
        self._page = b""

    def _call(self, endpoint: str, method: Method, request: bytes) -> bytes:
        failure, body = self._caller.call(method, request, time.monotonic() + RESPONSE_SECONDS_MAX, endpoint)
        if failure:
            raise errors.Unavailable(failure)
        return body

    def render(self) -> Page:
        with self._lock:
            if time.monotonic() - self._rendered_at > PAGE_SECONDS_MIN:
                self._page = self._make().encode()
                self._rendered_at = time.monotonic()
            return 200, HTML, self._page

    def _make(self) -> str:
        try:
            now = self._surveyor.survey()
        except errors.KvorumError as error:
            return document("kvorum", f'<p class="notice problem">No member answers: {escape(error.text)}')
        # Rates are computed against the previous survey. Without a recent one, the page shows none.
        before = self._before if self._before and time.monotonic() - self._rendered_at < BASELINE_SECONDS_MAX else now
        self._before = now
        summary = view(before, now)
        return document(summary.title, "\n".join(content(now, summary)))


def document(title: str, main: str) -> str:
    """The whole HTML page around the content `main`.

    The links are relative, so that they also work below the path of a proxy, such as `kubectl proxy`.
    """
    return f"""<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>{escape(title)}</title>
<noscript><meta http-equiv="refresh" content="{REFRESH_SECONDS}"></noscript>
<style>{STYLE}</style>
<header class="bar"><span class="brand">kvorum</span><nav aria-label="Pages">
<a href="." aria-current="page">Status</a> <a href="metrics">Metrics</a> <a href="health">Health</a>
<a href="readyz?verbose">Readiness</a> <a href="version">Version</a>
</nav></header>
<p id="note" role="alert"></p>
<main>
{main}
</main>
<script>{_SCRIPT}</script>
</html>
"""


def content(survey: Survey, view: View) -> Iterator[str]:
    yield f"<h1>Cluster {survey.cluster_id:x}</h1>"
    # The view's lines separate their facts by three spaces. The first fact, the cluster's id, is the heading. A fact
    # that begins with "- " has an unknown value.
    facts = [fact for line in (view.title, *view.facts) for fact in line.split("   ")][1:]
    known = [fact for fact in facts if not fact.startswith("- ")]
    yield f'<p class="facts">{escape(" · ".join(known))}'
    for member, what, remedy in view.problems:
        where = f"<b>{escape(member)}:</b> " if member else ""
        yield f'<p class="notice problem">{where}{escape(what)}<br>{prose(remedy)}'
    if view.problems:
        yield f'<p class="notice caution">{escape(view.tolerance)}'
    else:
        yield f'<p class="notice well"><b>All is well.</b> {escape(view.tolerance)}'
    yield table(view.combined)
    legend = "".join(f"<div><dt>{column}<dd>{escape(meaning)}</div>" for column, meaning in LEGEND.items())
    yield f'<dl class="legend">{legend}</dl>'
    yield '<p class="faint">For keys, history and load, run <code>kvorumctl ui</code>.'


def table(table: Table) -> str:
    head = "".join(f"<th>{escape(cell)}" for cell in table.header)
    rows = "\n".join("<tr>" + "".join(f"<td>{escape(cell)}" for cell in row) for row in table.rows)
    return f'<div class="card wide"><table class="figures">\n<tr>{head}\n{rows}\n</table></div>'
