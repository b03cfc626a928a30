"""History jumps to a revision or a time, lists only deletions, and undoes exactly what is selected."""

import random
import re
import time
from contextlib import contextmanager
from urllib.parse import quote

import pytest
from werkzeug.test import Client as WebClient

from kvorum import txn
from kvorum.ctl.console import app
from kvorum.ctl.console import timeline as history_page
from kvorum.ctl.console.context import Console
from kvorum.ctl.history import timeline
from ops import browser
from tests.system.console.pages import click, shows
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl
from tests.timing import eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("history"), nodes=1, settings={"bcrypt-cost": "4"}, shared=True) as cluster:
        yield cluster


def put(client, key, value=""):
    return client.put(key, value).header.revision


def write(client, *operations):
    return client.transaction(success=list(operations)).responses.revision


def contents(client, prefix):
    return {meta.key.decode().removeprefix(prefix): value.decode() for value, meta in client.get_prefix(prefix)}


def press(page, revision, name):
    with page.expect_navigation():
        page.locator(f"#r{revision} a", has_text=re.compile(f"^{name}$")).click()


def jump(page, text):
    page.get_by_label("Revision or time").fill(str(text))
    with page.expect_navigation():
        page.keyboard.press("Enter")


def listed(page, kind="revision"):
    page.locator(".revision").first.wait_for()
    return page.locator(f".{kind}").evaluate_all("cards => cards.map(card => Number(card.id.slice(1)))")


def test_300_deletions_among_the_writes_of_others_are_undone_in_six_clicks(page, url, client):
    for start in range(0, 300, 100):
        write(client, *(txn.put(f"story/{n}", str(n)) for n in range(start, start + 100)))
    write(client, txn.put("story/earlier", ""), txn.put("story/theirs", ""), txn.put("story/later", ""))
    client.delete("story/earlier")
    deletions = []
    for n in range(300):
        beside = [txn.put("story/beside", "stays")] if n == 7 else []
        deletions.append(write(client, txn.delete(f"story/{n}"), *beside))
        if n % 30 == 0:
            write(client, txn.put("story/busy", str(n)), txn.put("elsewhere", str(n)))
        if n == 150:
            theirs = write(client, txn.delete("story/theirs"))
    client.delete("story/later")
    client.put("story/5", "written again")

    page.goto(f"{url}history?prefix=story/")
    click(page, "Only deletions")
    press(page, deletions[-1], "Select")
    press(page, deletions[0], "Select to here")
    press(page, theirs, "Leave out")
    assert listed(page, "selected") == deletions[::-1]
    assert page.locator(".revision .badge:not(.delete)").count() == 0
    click(page, "Undo the selection…")
    shows(page, "only the deletions in those revisions")
    click(page, "Undo 299 keys")
    shows(page, "Put 299 keys back, and skipped 1.")
    others = {"5": "written again", "busy": "270", "beside": "stays"}
    assert contents(client, "story/") == {str(n): str(n) for n in range(300)} | others


@pytest.mark.soak
def test_a_selection_lasts_across_pages_and_refreshes_until_the_view_widens(page, url, client):
    prefix = b"across\xff/"
    revisions = [put(client, prefix + b"%02d" % n) for n in range(60)]
    page.goto(f"{url}history?prefix={quote(prefix)}")
    page.get_by_label("Revision or time").fill("half typ")
    shows(page, f"Revision {put(client, prefix + b'new')}")
    assert page.get_by_label("Revision or time").input_value() == "half typ"
    press(page, revisions[57], "Select")
    before = listed(page)
    put(client, prefix + b"newer")
    for _ in range(3):
        page.wait_for_event("response", lambda response: "history?" in response.url)
    assert listed(page) == before
    jump(page, revisions[5])
    press(page, revisions[2], "Select to here")
    assert listed(page, "selected") == revisions[5:1:-1]
    with page.expect_navigation():
        click(page, "Newer")
    assert listed(page, "selected") == revisions[30:5:-1]
    press(page, revisions[20], "Leave out")
    press(page, revisions[21], "Leave out")
    press(page, revisions[21], "Select")
    selected = page.url
    click(page, "Undo the selection…")
    click(page, "Undo 55 keys")
    shows(page, "Put 55 keys back")
    left = [meta.key.removeprefix(prefix) for _, meta in client.get_prefix(prefix)]
    assert left == [b"00", b"01", b"20", b"58", b"59", b"new", b"newer"]

    page.goto(selected)
    click(page, "Only deletions")
    shows(page, "Selected: the deletions in")
    with page.expect_navigation():
        click(page, "All changes")
    assert "selected" not in page.url
    page.goto(selected)
    page.get_by_label("Prefix").fill("a")
    jump(page, "")
    assert page.url == f"{url}history?prefix=a"


@pytest.mark.soak
def test_jumps_to_times_and_to_revisions_that_are_wrong(page, endpoints, client, monkeypatch):
    early = put(client, "jump/k", "early")
    compacted = put(client, "jump/k", "compacted")
    client.compact(compacted)
    wanted = put(client, "jump/k", "wanted")
    second = int(time.time())
    eventually(lambda: time.time() > second + 1.5)
    last = put(client, "jump/k", "last")
    monkeypatch.setenv("TZ", "IST-5:30")
    with browser.console(endpoints, "--command-timeout=20s") as url:
        page.goto(f"{url}history?prefix=jump/")
        shown = page.inner_text(f"#r{wanted} header .faint")
        assert shown.endswith("+05:30")
        for path in "history?prefix=jump/", "versions?key=jump/k":
            for text, expected in {
                shown: f"Up to revision {wanted}, as of {shown}",
                shown.removesuffix("+05:30"): f"Up to revision {wanted}, as of {shown}",
                f" {wanted} ": f"Up to revision {wanted}.",
                "now": f"Up to revision {last}",
                str(early): "compacted",
                str(last + 1): "This revision does not exist yet",
                "0": "is not a revision",
                "9" * 30: "is not a revision",
                "soon": "is not a time",
                "2999-01-01": "is in the future",
                "2001-01-01": "no record of that time",
            }.items():
                page.goto(url + path)
                jump(page, text)
                shows(page, expected)
                if expected.startswith(f"Up to revision {wanted}"):
                    assert page.locator("#live header b").first.inner_text() == f"Revision {wanted}"
        page.goto(f"{url}history?prefix=jump/&until={early}")
        shows(page, "This revision is compacted")
        click(page, "Newer")
        assert listed(page) == [last, wanted, compacted]
        assert page.locator(f"#r{compacted} a.button").all_inner_texts() == ["Browse"]


@pytest.mark.soak
@pytest.mark.parametrize("limit", ["SEARCHED_REVISIONS_MAX", "SKIPPED_BYTES_MAX"])
def test_bounded_pages_of_deletions_are_those_of_a_model(client, monkeypatch, limit):
    monkeypatch.setattr(timeline, limit, {"SEARCHED_REVISIONS_MAX": 20, "SKIPPED_BYTES_MAX": 3000}[limit])
    monkeypatch.setattr(timeline, "FIRST_WINDOW", 2)
    monkeypatch.setattr(history_page, "PAGE_DELETIONS", 4)
    monkeypatch.setattr(history_page, "WAIT_SECONDS", 60)
    rng = random.Random(0)
    client.compact(first := put(client, "elsewhere"))
    model = []
    for n in range(200):
        put(client, f"{limit}/k")
        if not 50 < n < 150 and rng.random() < 0.3:
            model.insert(0, write(client, txn.delete(f"{limit}/k"), txn.put(f"{limit}/other", "")))
    web = WebClient(app.create(Console(client, object(), "", "", read_only=False), "s"))

    def walk(path, button):
        while True:
            text = web.get(path, follow_redirects=True).text
            yield text
            if not (found := re.search(f'href="([^"]*)">{button}<', text)):
                return
            path = found[1].replace("&amp;", "&")

    def revisions(text):
        return [int(number) for number in re.findall(r'id="r(\d+)"', text)]

    start = f"/s/history?prefix={limit}/&deletions=1"
    pages = list(walk(start, "Older"))
    assert [number for text in pages for number in revisions(text)] == model
    assert any("have no deletions" in text and "the search has stopped" in text for text in pages)
    assert {number for text in walk(f"{start}&until={first}", "Newer") for number in revisions(text)} == set(model)


@pytest.mark.soak
def test_a_search_for_deletions_stops_within_a_window(client, monkeypatch):
    monkeypatch.setattr(timeline, "SKIPPED_BYTES_MAX", 10_000)
    read = []
    wanted = timeline.Timeline._wanted

    def counting(self, events):
        read.extend(events := list(events))
        return wanted(self, iter(events))

    monkeypatch.setattr(timeline.Timeline, "_wanted", counting)
    for _ in range(timeline.FIRST_WINDOW):
        newest = write(client, txn.put("large/k", "x" * 1000))
    search = timeline.Timeline(client, b"large/", 0, 0, only_deletions=True)
    assert not list(search)
    assert newest - 10 <= search.unsearched < newest
    assert len(read) <= 20


@pytest.mark.soak
def test_a_newer_page_of_deletions_reaches_back_to_the_page_before(client, monkeypatch):
    monkeypatch.setattr(timeline, "SKIPPED_BYTES_MAX", 20_000)
    monkeypatch.setattr(timeline, "KEPT_BYTES", 2500)
    monkeypatch.setattr(timeline, "FIRST_WINDOW", 5)
    revisions = [write(client, txn.put("busy/k", "x" * 1000)) for _ in range(40)]
    for before in revisions[:10]:
        until = timeline.Timeline(client, b"busy/", before, 0, only_deletions=True).end_of_next(500)
        search = timeline.Timeline(client, b"busy/", until, 0, only_deletions=True)
        assert not list(search)
        assert search.unsearched <= before < until


@pytest.mark.soak
def test_on_etcd_a_jump_says_that_it_needs_kvorum(page, etcd):
    with browser.console(etcd, "--command-timeout=20s") as url:
        for path in "seek?at=10m", "seek?at=5", "seek-version?encoded=61&at=10m", "newer?until=1", "select?add=2":
            page.goto(url + path)
            shows(page, "This needs kvorum")


@contextmanager
def authentication(endpoints, *lines):
    for line in ("user add root:r", "user grant-role root root", *lines, "auth enable"):
        assert kvorumctl(endpoints, "--command-timeout=30s", *line.split()).code == 0
    try:
        yield
    finally:
        assert kvorumctl(endpoints, "--command-timeout=30s", "--user=root:r", "auth", "disable").code == 0


@pytest.mark.soak
def test_a_limited_user_gets_their_history_and_the_reason_against_an_undo(page, endpoints, client):
    write(client, txn.put("teams/a/k", "visible"), txn.put("teams/b/k", "hidden"), txn.put("single", "alone"))
    with (
        authentication(
            endpoints,
            *("user add ada:p", "role add some", "user grant-role ada some"),
            "role grant-permission some read teams/a/ --prefix",
        ),
        browser.console(endpoints, "--user=ada:p", "--command-timeout=20s") as url,
    ):
        page.goto(f"{url}key?key=teams/a/k")
        page.get_by_role("link", name="History").click()
        shows(page, "= visible")
        assert "hidden" not in page.inner_text("main")
        click(page, "Undo this change…")
        shows(page, 'the user may not write "teams/a/k"')
        assert "prefix that you may read" not in page.inner_text("main")
        page.goto(f"{url}history?prefix=teams/b/")
        shows(page, "Not permitted")
        assert kvorumctl(endpoints, "--user=root:r", "role", "grant-permission", "some", "read", "single").code == 0
        page.goto(f"{url}history")
        assert page.locator("[data-row]").all_inner_texts() == ["single", "teams/a/"]
        click(page, "single")
        shows(page, "alone")
