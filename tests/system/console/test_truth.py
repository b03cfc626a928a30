"""The console loses no input, and shows nothing that has ceased to be true."""

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest

import kvorum
from kvorum import txn
from kvorum.core import api
from kvorum.ctl.console import listing
from ops import browser
from tests.system.console.pages import click, shows
from tests.system.harness.cluster import Cluster
from tests.system.harness.restores import backup_of, restore

pytestmark = pytest.mark.soak


def test_a_click_survives_a_refresh_that_would_move_its_target(page, url, client):
    client.put("press/b", "")
    page.goto(f"{url}keys?prefix=press/")
    page.hover("[data-row]")
    page.mouse.down()
    client.put("press/a", "")
    for _ in range(3):
        page.wait_for_event("requestfinished", lambda request: request.resource_type == "fetch")
    page.mouse.up()
    page.wait_for_url(f"{url}key?key=press/b")


def test_the_focus_survives_a_refresh(page, url, client):
    client.put("focus", "first")
    page.goto(f"{url}key?key=focus")
    page.focus("pre")
    client.put("focus", "second")
    shows(page, "second")
    assert page.evaluate("document.activeElement.tagName") == "PRE"


@pytest.mark.parametrize("is_returned", [False, True])
def test_a_draft_disables_the_shortcuts_and_leaving_it_asks(chromium, url, client, is_returned):
    client.put("draft", "")
    with chromium.new_page() as page:
        dialogs = []
        page.on("dialog", lambda dialog: (dialogs.append(dialog.type), dialog.dismiss()))
        page.goto(f"{url}edit?key=draft")
        page.locator("#value").press_sequentially("mine")
        if is_returned:
            client.put("draft", "theirs")
            with page.expect_navigation():
                click(page, "Save")
        page.locator("#value").press("Escape")
        page.keyboard.press("1")
        with page.expect_event("dialog"):
            page.click(".brand", no_wait_after=True)
        assert page.input_value("#value") == "mine"
        click(page, "Cancel")
        shows(page, "Changed at revision")
        assert dialogs == ["beforeunload"]


@pytest.mark.parametrize("source", ["endpoints", "etcd"])
def test_a_lock_is_found_among_more_leases_than_are_listed(page, request, source):
    endpoints = request.getfixturevalue(source)
    with kvorum.client(endpoints.split(","), timeout=60) as client, browser.console(endpoints) as url:
        with client.pipeline() as pipeline:
            for _ in range(1200):
                pipeline.call(api.lease_grant(600))
        last = client.leases()[-1]
        client.put(f"nightly/{last:x}", "", last)
        page.goto(f"{url}leases")
        shows(page, "1,200 leases · 1 lock")
        shows(page, "the first 1,000 of 1,200")


def test_an_open_page_shows_another_value_of_the_same_revision(page, tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster, browser.console(cluster.endpoints[0], "--command-timeout=30s") as url:
        revisions = set()
        backup = backup_of(cluster)
        for value in "first-restore", "second-restore":
            restore(cluster, backup)
            with kvorum.client(cluster.endpoints, timeout=60) as client:
                revisions.add(client.put("db", value).header.revision)
            for path in "keys", "key?key=db":
                assert value in page.request.get(url + path).text()
        assert len(revisions) == 1


def test_the_browser_gets_neither_a_file_nor_the_secret(page, endpoints):
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={endpoints}", "ui"]
    with subprocess.Popen(command, env=os.environ | {"BROWSER": "echo"}, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().strip()
            argument = process.stdout.readline().strip()
            assert argument.startswith("http://127.0.0.1:")
            assert url.split("/")[3] not in argument
            page.goto(argument)
            assert page.url == f"{url}keys"
            assert page.goto(argument).status == 403
        finally:
            process.terminate()


def test_a_level_of_etcd_needs_a_round_trip_only_for_each_large_folder(etcd, monkeypatch):
    streams = Mock(wraps=listing.Stream)
    monkeypatch.setattr(listing, "Stream", streams)
    with kvorum.client(etcd, timeout=60) as client:
        for folder, count in ("a", 3000), *((f"b{number:03}", 10) for number in range(110)):
            puts = [txn.put(f"trips/{folder}/{number}", "") for number in range(count)]
            for start in range(0, count, 100):
                client.transaction(success=puts[start : start + 100])
        page = listing.Lister(client, True).page(b"trips/", b"", 0)
    assert [row.keys for row in page.rows] == [3000] + [10] * 99
    assert page.following == b"trips/b099/"
    assert streams.call_count <= 2
