"""The page for people at the metrics port, without a node: a fake answers for all members."""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
import time
from html.parser import HTMLParser
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from cluster.supervisor.monitoring import status_page
from cluster.supervisor.monitoring.status_page import StatusPage
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method

EVIL = "<script>alert(1)</script>"


class Members:
    """Two members, as NodeCaller reaches them: the second one does not answer."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, Method]] = []
        self.silent = {"tcp://b:1"}
        self.ids = {"tcp://a:1": 1, "tcp://b:1": 2}

    def call(self, method: Method, request: bytes, deadline: float, url: str = "") -> tuple[str, bytes]:
        self.calls.append((url, method))
        if url in self.silent:
            return "context deadline exceeded", b""
        metrics = {"etcd_mvcc_put_total": len(self.calls), 'kvorum_version{version="9.8.7"}': 1}
        metrics |= {"kvorum_time_seconds": time.time(), "process_start_time_seconds": time.time() - 3.5 * 3600}
        answers = {
            Method.HELLO: pb.HelloResponse(
                header=pb.ResponseHeader(member_id=self.ids[url]),
                members=[pb.Endpoint(member_id=1, native="tcp://a:1"), pb.Endpoint(member_id=2, native="tcp://b:1")],
            ),
            Method.MEMBER_LIST: pb.MemberListResponse(members=[pb.Member(ID=1, name="n1"), pb.Member(ID=2, name=EVIL)]),
            Method.STATUS: pb.StatusResponse(
                leader=1, raftTerm=3, metrics=[pb.Metric(name=name, value=value) for name, value in metrics.items()]
            ),
            Method.RANGE: pb.RangeResponse(),
        }
        if method is Method.STATUS:
            assert not pb.StatusRequest.FromString(request).changes, "the page names no keys"
        return "", answers[method].SerializeToString()


class Cells(HTMLParser):
    """The text in each element that is not style or script, and what the page loads."""

    def __init__(self, page: bytes) -> None:
        super().__init__()
        self.found: list[tuple[str, str]] = []
        self.loaded: list[str | None] = []
        self._tag = ""
        self.feed(page.decode())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._tag = tag
        self.loaded += [value for name, value in attrs if name in ("src", "href") and tag != "a"]

    def handle_data(self, data: str) -> None:
        if data.strip() and self._tag not in ("style", "script"):
            self.found.append((self._tag, data.strip()))


@pytest.fixture
def members() -> Members:
    return Members()


def page_of(members: Members) -> StatusPage:
    return StatusPage(members, "tcp://a:1")  # type: ignore[arg-type]


def test_the_page_shows_the_members_and_what_is_wrong(members: Members) -> None:
    status, content_type, body = page_of(members).render()
    assert (status, content_type) == (200, "text/html; charset=utf-8")
    page = Cells(body)
    assert ("th", "MEMBER") in page.found
    assert page.found.index(("td", "n1")) == page.found.index(("td", "leader")) - 1
    assert ("b", f"{EVIL}:") in page.found, "names are text, not HTML"
    assert page.loaded == [], "no outside resources"


def test_one_table_has_each_members_address_version_and_uptime(members: Members) -> None:
    body = page_of(members).render()[2]
    assert body.count(b"<table") == 1
    assert b"<td>n1<td>leader<td>9.8.7<td>0<td>-<td>a:1<td>3 h<td>" in body
    assert b"<td>silent<td>-<td>-<td>-<td>b:1<td>-<td>" in body
    assert len({line.count(b"<td>") + line.count(b"<th>") for line in body.splitlines() if b"<tr>" in line}) == 1
    assert b"Failure tolerance: none." in body


def test_it_is_made_at_most_once_a_second_for_all_viewers(members: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    page = page_of(members)
    first, asked = page.render(), len(members.calls)
    assert page.render() == first
    assert len(members.calls) == asked
    monkeypatch.setattr(status_page, "PAGE_SECONDS_MIN", 0.0)
    assert b" puts/s" in page.render()[2]
    assert b"- puts/s" not in page.render()[2], "the second survey gives rates"


def test_a_member_whose_endpoint_leads_to_another_is_not_shown_as_up(members: Members) -> None:
    members.silent, members.ids["tcp://b:1"] = set(), 1
    body = page_of(members).render()[2]
    assert ("td", "unknown") in Cells(body).found
    assert b"its endpoint b:1 leads to member 1" in body


def test_it_says_so_when_no_member_answers(members: Members) -> None:
    page = page_of(members)
    members.silent = {"tcp://a:1", "tcp://b:1"}
    assert b"No member answers: context deadline exceeded" in page.render()[2]


SCRIPT_RUNNER = """
const [script, ...responses] = process.argv.slice(1), note = { textContent: "" }, timers = [], seen = [];
let now = 0;
Date.now = () => now;
const later = (run, ms, again) => timers.push({ run, at: now + ms, again });
globalThis.setTimeout = (run, ms) => later(run, ms);
globalThis.setInterval = (run, ms) => later(run, ms, ms);
AbortSignal.timeout = (ms) => ms;
globalThis.location = {};
globalThis.document = { querySelector: (name) => (name === "#note" ? note : { replaceWith() {} }) };
globalThis.DOMParser = class { parseFromString = (text) => ({ querySelector: () => text === "page" || null }); };
globalThis.fetch = (_, { signal }) => new Promise((resolve, reject) => {
  const text = responses[Math.floor(now / 30000)];
  if (text === "hangs") later(reject, signal);
  else if (text === "refused") reject();
  else resolve({ ok: text !== "error", text: async () => text });
});
eval(script);
(async () => {
  for (; now < 30000 * responses.length; now += 500) {
    for (const timer of timers.filter((one) => one.at === now)) timer.run(), (timer.at += timer.again);
    await new Promise(setImmediate);
    if (now % 15000 === 14500) seen.push(note.textContent.includes("out of date"));
  }
  console.log(JSON.stringify(seen));
})();
"""
"""Runs the page's script on a simulated clock. The node behaves in each given way for 30 s. Prints whether the page
warns in the middle and at the end of each."""


@pytest.mark.integration
@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node")
def test_the_page_warns_while_its_node_does_not_deliver(members: Members) -> None:
    script = page_of(members).render()[2].decode().rpartition("<script>")[2].partition("</script>")[0]
    ways = ["page", "hangs", "page", "refused", "page", "error", "page", "another page", "page"]
    done = subprocess.run(["node", "-e", SCRIPT_RUNNER, script, *ways], capture_output=True, check=True, timeout=60)
    assert json.loads(done.stdout) == [way != "page" for way in ways for _ in range(2)]


BROWSER = shutil.which("chromium-headless-shell") or shutil.which("chromium")


@pytest.mark.soak
@pytest.mark.skipif(BROWSER is None, reason="needs a browser: apt-get install chromium-headless-shell")
def test_a_browser_shows_the_page_and_refreshes_it(members: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second member comes back while the page is open."""
    monkeypatch.setattr(status_page, "PAGE_SECONDS_MIN", 0.0)
    page = page_of(members)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, content_type, body = page.render() if self.path == "/" else (404, "text/plain", b"")
            members.silent.clear()
            self.send_response(status)
            self.send_header("Content-Type", content_type)
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        flags = ["--no-sandbox", "--disable-gpu", "--virtual-time-budget=5000", "--dump-dom"]
        shown = subprocess.run([str(BROWSER), *flags, url], capture_output=True, check=True, timeout=120).stdout
        server.shutdown()
    found = Cells(shown).found
    assert ("td", "silent") not in found, "the first page had it"
    assert ("td", "follower") in found
    assert "does not answer" not in shown.decode().partition("<script>")[0]
