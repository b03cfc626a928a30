"""The console in a real Chromium, on kvorum and on etcd."""

import json
import random
import re
from pathlib import Path
from urllib.parse import quote

import pytest

import kvorum
from kvorum import txn
from kvorum.ctl.console import listing
from ops import browser
from tests.system.console.pages import click, shows
from tests.system.harness.commands import kvorumctl

HOSTILE = "\"'><img src=x onerror=alert(1)></textarea></pre><script>alert(2)</script>{{7*7}}&amp;%2F?#\u202e"


def test_browsing_with_the_keyboard_and_a_live_change(page, url, client):
    client.put("browse/app/config", '{"port":1.10}')
    client.put("browse/app/logo", b"\xff\x00", client.lease_grant(600).ID)
    page.goto(url)
    page.keyboard.press("/")
    page.keyboard.type("browse/\n")
    shows(page, "2 keys")
    page.wait_for_load_state()
    page.keyboard.press("j")
    page.keyboard.press("Enter")
    shows(page, "ff 00")
    client.put("browse/app/new", "it has just arrived")
    shows(page, "it has just arrived")
    click(page, "config")
    shows(page, '"port": 1.10')
    page.go_back()
    click(page, "logo")
    shows(page, re.compile(r"\d+m\S* left"))
    page.goto(f"{url}keys?prefix=browse/")
    with page.expect_download() as download:
        click(page, "Export JSON")
    exported = json.loads(Path(download.value.path()).read_text())
    assert exported == {"app/config": '{"port":1.10}', "app/new": "it has just arrived"}
    shows(page, "The file omits 1 key")
    assert page.locator("[data-row]").all_inner_texts() == ["browse/app/logo"]


def test_a_conflicting_edit_shows_both_values_and_keeps_the_text(page, url, client):
    lease = client.lease_grant(600).ID
    client.put("edit/k", "first", lease)
    page.goto(f"{url}edit?key=edit/k")
    page.fill("textarea", "\nmine\n")
    client.put("edit/k", "theirs", lease)
    click(page, "Save")
    assert (page.inner_text("#theirs"), page.input_value("textarea")) == ("theirs", "\nmine\n")
    assert client.get("edit/k")[0] == b"theirs"
    click(page, "Save mine instead")
    shows(page, "Saved.")
    value, meta = client.get("edit/k")
    assert (value, meta.lease_id) == (b"\nmine\n", lease)
    click(page, "Versions")
    page.locator(".diff .removed", has_text="theirs").wait_for()


def test_the_back_button_does_not_hide_a_change_from_the_editor(page, url, client):
    client.put("back/key", "first")
    page.goto(f"{url}edit?key=back/key")
    page.locator("#value").press_sequentially("mine")
    click(page, "Cancel")
    shows(page, "Changed at revision")
    client.put("back/key", "theirs")
    page.go_back()
    click(page, "Save")
    shows(page, "Saved.")
    assert client.get("back/key")[0] == b"theirs"


def test_a_double_click_deletes_once_and_offers_the_undo(page, url, client):
    client.put("double/key", "")
    page.goto(f"{url}delete?prefix=double/")
    prevented = page.evaluate("""() => {
        const prevented = [];
        addEventListener("submit", (event) => prevented.push(event.defaultPrevented));
        document.querySelector("button").click();
        document.querySelector("button").click();
        return prevented;
    }""")
    assert prevented == [False, True]
    shows(page, "Deleted 1 key.")


@pytest.mark.parametrize("prefix", ["jump/back\\slash/", f"jump/{'long' * 60}/"], ids=["backslash", "long"])
def test_the_field_of_the_prefix_holds_it_literally(page, url, prefix):
    page.goto(f"{url}keys?prefix={quote(prefix)}")
    assert page.get_by_label("Prefix").input_value() == prefix


def test_a_deletion_its_undo_and_the_past(page, url, client):
    client.put("undo0", "outside")
    client.transaction(success=[txn.put(f"undo/{n}", str(n)) for n in range(11)])
    page.goto(f"{url}keys?prefix=undo/")
    click(page, "Delete…")
    before = client.put("undo/11", "late").header.revision
    click(page, "Delete 11 keys")
    shows(page, "Nothing was deleted")
    click(page, "Delete 12 keys")
    shows(page, "Deleted 12 keys.")
    assert [meta.key for _, meta in client.get_prefix("undo")] == [b"undo0"]
    click(page, "Undo this change…")
    shows(page, "Undo 12 keys")
    client.put("undo/3", "theirs")
    click(page, "Undo 12 keys")
    shows(page, 'somebody else has created the key "undo/3"')
    click(page, "Skip the changed keys and continue")
    shows(page, "Put 11 keys back, and skipped 1.")
    assert (client.get("undo/3")[0], client.get("undo/4")[0]) == (b"theirs", b"4")

    page.goto(f"{url}history?prefix=undo/")
    page.locator(".badge.delete").first.wait_for()
    page.fill("[name=at]", str(before + 1))
    click(page, "View the past")
    shows(page, "No keys at this revision")
    client.compact(before + 2)
    page.reload()
    shows(page, "This revision is compacted")


def test_hostile_keys_and_values_stay_text_on_every_page(page, url, client):
    lease = client.lease_grant(600).ID
    folder = b"hostile/\xff" + HOSTILE.replace("/", "").encode() + b"/"
    key = folder + b"%x" % lease
    client.put(key, "first")
    revision = client.put(key, HOSTILE, lease).header.revision
    page.goto(f"{url}keys?prefix=hostile/")
    for _ in range(2):
        with page.expect_navigation():
            page.click("[data-row]")
    assert page.inner_text("pre") == HOSTILE.replace("\u202e", "\\u202e")
    click(page, "Edit")
    click(page, "Save")
    shows(page, "Saved.")
    value, meta = client.get(key)
    assert (value, meta.version) == (HOSTILE.encode(), 3)
    name, prefix = quote(key), quote(folder)
    for path in (
        *(f"{one}?key={name}" for one in ("key", "versions", "edit", "delete")),
        *(f"{one}?prefix={prefix}" for one in ("keys", "history", "edit", "delete")),
        *(f"undo?prefix={prefix}&rev={revision - 1}", f"moment?at={quote(HOSTILE)}", "leases"),
    ):
        page.goto(url + path)
        shows(page, "<img src=x")
        assert page.locator("main img, main script").count() == 0
    assert client.get(key)[1].version == 3, "no GET has changed it"


def test_a_large_value_is_cut_on_the_page_and_whole_in_the_editor(page, url, client):
    value = b"0123456789abcde\n" * 90_000
    client.put("large", value)
    assert len(page.goto(f"{url}key?key=large").body()) < 100_000
    saved = page.request.post(
        f"{url}edit?key=large&base={client.get('large')[1].mod_revision}",
        form={"value": value.decode() + "end", "form": "text"},
        headers={"Origin": url.rsplit("/", 2)[0]},
    )
    assert (saved.status, client.get("large")[0]) == (200, value + b"end")


def test_only_a_lock_has_a_holder_and_waiters(page, url, client):
    client.put("queues/blocked/config", "")
    first, second = (client.lease_grant(600).ID for _ in range(2))
    for lease in first, second:
        for name, value in ("report", ""), ("blocked", ""), ("mail", "10.0.0.7:25"), ("barrier/waiting", ""):
            client.put(f"queues/{name}/{lease:x}", value, lease)
    client.put("queues/report/10.0.0.7:25", "", second)
    page.goto(f"{url}leases")
    page.locator("li", has_text=re.compile(rf"holds\s*lease {first:016x}")).wait_for()
    for name, badges in {
        "report": ["holds", "waits"],
        "blocked": ["waits", "waits"],
        "mail": ["oldest", "joined"],
        "barrier": ["oldest", "joined"],
    }.items():
        assert page.locator(".card", has_text=f"queues/{name}").locator(".badge").all_inner_texts() == badges


def test_spaces_that_could_be_overlooked_are_escaped(page, url, client):
    for name in "a", "a ", "a  b", "a b", "f /k":
        client.put(f"spaces/{name}", "")
    page.goto(f"{url}keys?prefix=spaces/")
    assert page.locator("[data-row]").all_inner_texts() == [r"f\x20/", "a", r"a\x20", r"a\x20\x20b", "a b"]


def test_a_limited_user_sees_their_keys_and_a_note(page, endpoints, client):
    client.put("mine/k", "visible")
    client.put("secret/k", "hidden")
    for line in (
        *("user add root:r", "user grant-role root root", "user add ada:her-password", "role add some"),
        *("user grant-role ada some", "role grant-permission some read mine/ --prefix", "auth enable"),
    ):
        assert kvorumctl(endpoints, "--command-timeout=30s", *line.split()).code == 0
    try:
        with browser.console(endpoints, "--user=ada:her-password", "--command-timeout=20s") as url:
            page.goto(url)
            shows(page, "You may read only some keys")
            assert page.locator("[data-row]").all_inner_texts() == ["mine/"]
            assert "her-password" not in page.content()
            page.goto(f"{url}key?key=secret/k")
            shows(page, "Not permitted")
            page.goto(f"{url}edit?key=mine/k")
            page.fill("textarea", "typed")
            click(page, "Save")
            shows(page, "permission denied")
            assert page.input_value("textarea") == "typed"
            click(page, "Cancel")
            for path, text in ("history?prefix=mine/", "visible"), ("cluster", "Only root sees"), ("leases", "ease"):
                page.goto(url + path)
                shows(page, text)
                assert "hidden" not in page.inner_text("main")
    finally:
        assert kvorumctl(endpoints, "--command-timeout=30s", "--user=root:r", "auth", "disable").code == 0


def test_on_etcd_keys_are_edited_and_the_rest_needs_kvorum(page, etcd):
    with browser.console(etcd, "--command-timeout=20s") as url:
        page.goto(url)
        click(page, "New key")
        page.fill("#name", "made/here")
        page.fill("textarea", "by hand")
        page.keyboard.press("Control+Enter")
        shows(page, "Saved.")
        page.goto(f"{url}keys?prefix=made/")
        shows(page, "by hand")
        for path in "history", "versions?key=made/here", "cluster", "undo?rev=1":
            page.goto(url + path)
            shows(page, "This needs kvorum")


@pytest.mark.parametrize("source", ["present", "past", "etcd"])
def test_the_pages_of_a_level_are_those_of_a_model(client, etcd, source, monkeypatch):
    monkeypatch.setattr(listing, "PAGE_NAMES", 3)
    monkeypatch.setattr(listing, "SKIPPED_KEYS_MAX", 1)
    monkeypatch.setattr(listing, "PREVIEWS_MAX", 4)
    rng, root = random.Random(0), f"model-{source}/".encode()
    keys = {root + bytes(rng.choices(b"ab//0\0\xff", k=rng.randrange(4))) for _ in range(100)}
    with kvorum.client(etcd, timeout=60) as other:
        client = other if source == "etcd" else client
        revision = client.transaction(success=[txn.put(key, key) for key in keys]).responses.revision
        if source == "past":
            client.delete_prefix(root)
        lister = listing.Lister(client, source == "etcd")
        for prefix in root, root + b"a", root + b"/":
            model = {}
            for key in (key for key in keys if key.startswith(prefix)):
                level, separator, _ = key[len(prefix) :].partition(b"/")
                model[prefix + level + separator] = model.get(prefix + level + separator, 0) + 1
            rows, first = [], b""
            while not rows or first:
                page = lister.page(prefix, first, revision if source == "past" else 0)
                assert len(page.rows) == 3 or not page.following
                rows, first = rows + page.rows, page.following
            assert sorted(row.name for row in rows) == sorted(model)
            assert source == "past" or {row.name: getattr(row, "keys", 1) for row in rows} == model
            assert all(row.preview.size == len(row.name) for row in rows if isinstance(row, listing.Key))
