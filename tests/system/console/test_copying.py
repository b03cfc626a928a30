"""The console copies and moves keys, in a real browser."""

import pytest

import kvorum
from kvorum import txn
from ops import browser
from tests.system.console.pages import click, shows


def stored(client, prefix):
    return {meta.key.removeprefix(prefix): value for value, meta in client.get_prefix(prefix)}


def plan_for(page, destination):
    page.locator("#to").fill(destination)
    click(page, "Show the plan")


def test_a_prefix_is_moved_and_put_back(page, url, client):
    client.transaction(success=[txn.put("m/a/1", "1"), txn.put("m/a/2", "2"), txn.put("m/b/2", "theirs")])
    client.put("m/a/service", "me", lease=client.lease(600))
    before = stored(client, b"m/")
    page.goto(f"{url}keys?prefix=m/a/")
    click(page, "Move…")
    plan_for(page, "m/a/old/")
    shows(page, "The prefixes overlap")
    assert page.locator("#to").input_value() == "m/a/old/"
    plan_for(page, "m/b/")
    shows(page, "The destination already has 1 key with another value")
    shows(page, "This skips 1 key with a lease")
    click(page, "Plan to overwrite…")
    shows(page, "Move 2 keys?")
    client.put("m/a/new", "3")
    click(page, "Move 2 keys")
    shows(page, "Moved 2 keys, and skipped 1.")
    shows(page, "m/a/new")
    assert stored(client, b"m/") == {b"a/new": b"3", b"a/service": b"me", b"b/1": b"1", b"b/2": b"2"}
    click(page, "Undo this change…")
    click(page, "Undo 4 keys")
    shows(page, "Put 4 keys back")
    assert stored(client, b"m/") == before | {b"a/new": b"3"}


def test_a_prefix_without_its_separator_leads_to_the_folder(page, url, client):
    client.transaction(success=[txn.put("n/prod/1", "1"), txn.put("n/products/1", "2")])
    page.goto(f"{url}copy?prefix=n/prod&to=n/test")
    shows(page, 'also selects "n/products/1"')
    click(page, "Copy only n/prod/")
    plan_for(page, "n/test/")
    shows(page, "Copy 1 key?")


@pytest.mark.soak
def test_a_key_with_a_binary_name_is_copied(page, url, client):
    client.put(b"c/\xff", "1")
    page.goto(f"{url}key?key=c/%FF")
    click(page, "Copy…")
    plan_for(page, "c/<b>&/")
    click(page, "Use these names anyway")
    click(page, "Copy 1 key")
    shows(page, "Copied 1 key.")
    assert stored(client, b"c/") == {b"\xff": b"1", b"<b>&/": b"1"}


@pytest.mark.parametrize("server", ["endpoints", pytest.param("etcd", marks=pytest.mark.soak)])
def test_a_changed_destination_keeps_its_source(page, request, server):
    endpoints = request.getfixturevalue(server)
    with kvorum.client(endpoints.split(","), timeout=60) as client, browser.console(endpoints) as url:
        client.transaction(success=[txn.put("s/a/1", "1"), txn.put("s/a/2", "2")])
        page.goto(f"{url}move?prefix=s/a/&to=s/b/")
        client.put("s/b/1", "theirs")
        click(page, "Move 2 keys")
        shows(page, "The move has stopped")
        click(page, "Skip the changed keys and continue")
        shows(page, "Moved 1 key, and skipped 1.")
        assert stored(client, b"s/") == {b"a/1": b"1", b"b/1": b"theirs", b"b/2": b"2"}
