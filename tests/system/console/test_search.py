"""The console's search and its view of Kubernetes' values, in a real Chromium."""

import threading

import pytest
from werkzeug.serving import make_server

from kvorum import txn
from kvorum.ctl.console import app, search
from kvorum.ctl.console.context import Console
from tests.system.console.pages import click, shows
from tests.system.harness.cluster import ROOT


def find(page, text):
    page.wait_for_load_state()
    page.keyboard.press("f")
    page.keyboard.type(f"{text}\n")


def test_a_search_now_and_in_the_past(page, url, client):
    client.put("find/<db>", "up")
    client.put("outside", "<db>")
    past = client.put("find/config", "port=1\n" + "host=<DB>:5432\n" * 5).header.revision
    client.delete("find/config")
    page.goto(f"{url}keys?prefix=find/&rev={past}")
    find(page, "<db>")
    shows(page, "2 keys found in 2 keys")
    assert page.locator("mark").all_inner_texts() == ["<DB>"] * 3
    click(page, "find/config")
    shows(page, "port=1")
    page.go_back()
    click(page, "Back to now")
    shows(page, "1 key found in 1 key")
    find(page, "absent")
    shows(page, "Nothing found in 1 key")


def test_the_next_page_has_the_same_revision(page, url, client):
    client.transaction([], [txn.put(f"paged/{number:03}", "match") for number in range(102)])
    page.goto(f"{url}search?prefix=paged/&text=match")
    shows(page, "100 keys found")
    client.delete("paged/101")
    click(page, "Next page")
    shows(page, "102 keys found in 102 keys")
    assert page.locator("[data-row]").all_inner_texts() == ["paged/100", "paged/101"]


@pytest.fixture
def gate():
    """While it is not set, the requests that continue a search wait."""
    return threading.Event()


@pytest.fixture
def stepwise_url(client, gate, monkeypatch):
    """A console that searches one page of keys in each request."""
    monkeypatch.setattr(search, "STEP_SECONDS", 0)
    guard = app.create(Console(client, None, "", "", True), "secret")

    def gated(environ, start_response):
        if "pinned=" in environ["QUERY_STRING"]:
            gate.wait()
        return guard(environ, start_response)

    server = make_server("127.0.0.1", 0, gated, threaded=True)
    threading.Thread(target=server.serve_forever).start()
    yield f"http://127.0.0.1:{server.port}/secret/"
    gate.set()
    server.shutdown()


def test_a_long_search_stops_continues_and_reports_a_compaction(page, stepwise_url, gate, client):
    keys = [f"long/{number}" for number in range(8)]
    for key in keys:
        client.put(key, "x" * 700_000 + "\na needle")

    def start_and_stop():
        gate.clear()
        page.goto(f"{stepwise_url}search?prefix=long/&text=needle")
        shows(page, "found in the first")
        click(page, "Stop")
        shows(page, "Continue")
        assert page.locator("[data-row]").all_inner_texts() == keys[:1]
        gate.set()

    start_and_stop()
    click(page, "Continue")
    shows(page, "8 keys found in 8 keys")
    assert page.locator("[data-row]").all_inner_texts() == keys
    start_and_stop()
    client.compact(client.put("long/0", "").header.revision)
    click(page, "Continue")
    shows(page, "This revision is compacted. The search is incomplete.")


def test_a_pod_is_listed_found_shown_and_compared(page, url, client):
    for name in "pod", "pod-updated":
        client.put(
            "/registry/pods/shop/web-0", (ROOT / f"tests/kvorum/ctl/values/kubernetes_values/{name}.bin").read_bytes()
        )
    page.goto(f"{url}keys?prefix=/registry/pods/shop/")
    shows(page, "Pod shop/web-0 (v1)")
    find(page, "nginx")
    shows(page, "nginx:1.28")
    click(page, "/registry/pods/shop/web-0")
    shows(page, "Kubernetes protobuf")
    click(page, "Versions")
    shows(page, "as formatted Kubernetes protobuf")
    assert '2: "nginx:1.27"' in page.locator(".diff .removed").last.inner_text()
