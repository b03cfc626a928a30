"""The pages use all that is typed, say what they leave out, and offer only what works."""

import json
import shutil
import subprocess
import sys
from functools import partial
from itertools import product
from pathlib import Path
from urllib.parse import quote

import pytest

import kvorum
from kvorum import txn
from ops import browser
from tests.system.console.pages import click, shows
from tests.system.harness.cluster import ROOT
from tests.system.harness.commands import kvorumctl


def rows(page):
    return page.locator("[data-row]").all_inner_texts()


def test_each_button_uses_the_typed_prefix_text_and_revision(page, url, client):
    client.put("old/k", "needle")
    past = client.put("typed/gone", "needle").header.revision
    client.delete("typed/gone")
    client.put("typed/k", "needle")
    page.goto(f"{url}keys?prefix=old/")
    page.fill("[name=prefix]", "typed/")
    page.fill("[name=text]", "needle")
    click(page, "Search")
    shows(page, "1 key found")
    assert rows(page) == ["typed/k"]

    page.fill("[name=at]", str(past))
    click(page, "View the past")
    shows(page, f"found in 1 key at revision {past}")
    assert rows(page) == ["typed/gone"]

    page.fill("[name=prefix]", "old/")
    click(page, "Go")
    page.wait_for_url(f"{url}keys?prefix=old/&rev={past}")
    page.fill("[name=prefix]", "typed/")
    click(page, "View the past")
    page.wait_for_url(f"{url}keys?prefix=typed/&rev={past}")


@pytest.mark.soak
def test_a_binary_prefix_applies_until_another_is_typed(page, url, client):
    client.put(b"\xff/k", "pin")
    client.put("plain/k", "pin")
    page.goto(f"{url}keys?prefix=%FF/")
    page.fill("[name=text]", "pin")
    page.press("[name=text]", "Enter")
    shows(page, "1 key found")
    assert rows(page) == ["\\xff/k"]
    page.fill("[name=prefix]", "plain/")
    page.press("[name=prefix]", "Enter")
    shows(page, "plain/k")


@pytest.mark.parametrize("count", [100, pytest.param(101, marks=pytest.mark.soak)])
def test_a_search_offers_a_next_page_only_if_it_has_a_match(page, url, client, count):
    puts = [txn.put(f"full{count}/{number:03}", "match" if number < count else "other") for number in range(110)]
    client.transaction([], puts)
    page.goto(f"{url}search?prefix=full{count}/&text=match")
    shows(page, "100 keys found")
    assert len(rows(page)) == 100
    if count == 101:
        click(page, "Next page")
        shows(page, "101 keys found in 110 keys")
        assert rows(page) == ["full101/100"]
    assert page.get_by_text("Next page").count() == 0


@pytest.mark.soak
def test_a_later_page_that_has_become_empty_leads_back(page, url, client):
    client.put("emptied/a", "")
    page.goto(f"{url}keys?prefix=emptied/&from=emptied/b")
    shows(page, "No further keys")
    click(page, "First page")
    shows(page, "1 key")


def test_a_long_queue_says_how_many_are_left_out(page, url, client):
    for _ in range(7):
        lease = client.lease_grant(600).ID
        client.put(f"queue/{lease:x}", "", lease)
    page.goto(f"{url}leases")
    shows(page, "6 waiting")
    click(page, "and 1 more")
    shows(page, "7 keys")


def test_a_conflict_says_that_the_present_value_is_shortened(page, url, client):
    value = b"0123456789abcde\n" * 9125
    client.put("long", "first")
    page.goto(f"{url}edit?key=long")
    client.put("long", value)
    click(page, "Save")
    shows(page, "Only the beginning is shown.")
    with page.expect_download() as download:
        click(page, "Download the whole value")
    assert Path(download.value.path()).read_bytes() == value


@pytest.mark.parametrize("is_deleted", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_saved_goes_when_another_client_writes(page, url, client, is_deleted):
    page.goto(f"{url}edit?key=saved")
    click(page, "Save")
    shows(page, "Saved.")
    if is_deleted:
        client.delete("saved")
    else:
        client.put("saved", "theirs")
    shows(page, "This key does not exist" if is_deleted else "theirs")
    assert "Saved." not in page.inner_text("main")


@pytest.mark.soak
def test_the_notice_of_an_undo_goes_when_another_client_writes(page, url, client):
    revision = client.put("undone", "first").header.revision
    page.goto(f"{url}undo?key=undone&change={revision}")
    click(page, "Undo 1 key")
    shows(page, "Put 1 key back.")
    client.put("undone", "theirs")
    shows(page, "theirs")
    assert "Put 1 key back." not in page.inner_text("main")


def test_a_new_key_that_exists_can_get_another_name(page, url, client):
    client.put("new/taken", "theirs")
    page.goto(f"{url}edit?prefix=new/")
    page.fill("#name", "taken")
    page.fill("textarea", "mine")
    click(page, "Save")
    shows(page, "This key already exists")
    assert (page.input_value("#name"), page.input_value("textarea")) == ("taken", "mine")
    page.fill("#name", "free")
    click(page, "Save")
    shows(page, "Saved.")
    assert (client.get("new/taken")[0], client.get("new/free")[0]) == (b"theirs", b"mine")


RARE_PREFIXES = [b"app/", b"bare", b"--yes", b"\xff\n\\" + "\u202e/".encode(), b"zero\0byte/", b"\0/", b"a.env"]


@pytest.mark.parametrize(
    ("prefix", "format"),
    [
        (b'-it\'s  "$HOME"', "yaml"),
        *(pytest.param(*case, marks=pytest.mark.soak) for case in product(RARE_PREFIXES, ["json", "yaml"])),
    ],
)
def test_the_command_of_an_export_imports_it(page, url, client, tmp_path, prefix, format):
    values = {prefix: b"itself", prefix + b"/a": b"\xff", prefix + b"x/b": b"two\nlines"}
    client.transaction([], [txn.put(key, value) for key, value in values.items()])
    with page.expect_download() as download:
        page.goto(f"{url}exporting?prefix={quote(prefix)}&format={format}")
    download.value.save_as(tmp_path / download.value.suggested_filename)
    client.delete_prefix(prefix)
    script = f'kvorumctl() {{ "$0" -m kvorum.ctl.main "$@"; }}; {page.inner_text("#command")} --yes'
    variables = {"PYTHONPATH": str(ROOT), "KVORUMCTL_ENDPOINTS": f"ipc://{tmp_path}/another-cluster"}
    subprocess.run([shutil.which("bash"), "-c", script, sys.executable], cwd=tmp_path, env=variables, check=True)
    assert {meta.key: value for value, meta in client.get_prefix(prefix)} == values


def limit_ada(endpoints):
    """Enable authentication, with a user who may read only mine/."""
    for line in (
        *("user add root:r", "user grant-role root root", "user add ada:her-password", "role add some"),
        *("user grant-role ada some", "role grant-permission some read mine/ --prefix", "auth enable"),
    ):
        assert kvorumctl(endpoints, "--command-timeout=30s", *line.split()).code == 0


def test_a_limited_user_searches_exports_and_sees_leases(page, endpoints, client):
    for key in "mine/k", "second/k", "secret/k":
        client.put(f"{key}/leased", "", client.lease_grant(600).ID)
        client.put(key, "text")
    limit_ada(endpoints)
    as_root = partial(kvorumctl, endpoints, "--command-timeout=30s", "--user=root:r")
    try:
        with browser.console(endpoints, "--user=ada:her-password", "--command-timeout=20s") as url:
            page.goto(url)
            with page.expect_download() as download:
                click(page, "Export JSON")
            assert json.loads(Path(download.value.path()).read_text()) == {"k": "text"}
            shows(page, "this covers only mine/")
            assert "--user=ada import" in page.inner_text("#command")
            assert "her-password" not in page.content()

            page.goto(f"{url}leases")
            shows(page, "only the leases of the keys that you may read")
            assert page.locator(".lease-keys a").all_inner_texts() == ["mine/k/leased"]

            page.goto(f"{url}search?text=text")
            shows(page, "this covers only mine/")
            assert rows(page) == ["mine/k"]
            assert as_root("role", "grant-permission", "some", "read", "second/", "--prefix").code == 0
            page.goto(f"{url}search?text=text")
            assert rows(page) == ["mine/", "second/"]
            click(page, "second/")
            shows(page, "1 key found")
            assert rows(page) == ["second/k"]
    finally:
        assert as_root("auth", "disable").code == 0


@pytest.mark.soak
def test_etcd_tells_a_limited_user_the_reason(page, etcd):
    with kvorum.client(etcd, timeout=60) as client:
        client.put("mine/k", "text")
    limit_ada(etcd)
    with browser.console(etcd, "--user=ada:her-password", "--command-timeout=20s") as url:
        for path in "exporting?format=json", "search?text=text":
            page.goto(url + path)
            shows(page, "permission to read all keys with the prefix")
        page.fill("[name=prefix]", "mine/")
        click(page, "Search")
        shows(page, "1 key found")
