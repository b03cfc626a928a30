"""The console's deletions, undos and edits do what they have shown."""

import html
import re
import threading
from unittest.mock import Mock
from urllib.parse import parse_qs

import pytest
from werkzeug.test import Client as WebClient

import kvorum
from kvorum import txn
from kvorum.ctl.console import app, review
from kvorum.ctl.console.context import Console
from kvorum.ctl.console.deleting import DeletionPlan
from kvorum.undo import Conflict
from kvorum.undo.applying import Applier
from kvorum.undo.selection import Selection
from ops import browser
from tests.system.console.pages import click, shows
from tests.system.harness.commands import kvorumctl


def keys_of(client, prefix):
    return [meta.key.decode().removeprefix(prefix) for _, meta in client.get_prefix(prefix)]


def action_of(response):
    return html.unescape(re.search(r'method="post" action="(.*?)"', response.text)[1])


@pytest.fixture(params=["endpoints", "etcd"])
def either(request):
    return request.getfixturevalue(request.param)


def test_a_key_that_arrives_after_the_review_is_not_deleted(page, url, client):
    client.transaction(success=[txn.put(f"queue/{n}", "job") for n in (1, 2)])
    page.goto(f"{url}delete?prefix=queue/")
    client.transaction(success=[txn.delete("queue/1"), txn.put("queue/3", "job")])
    click(page, "Delete 2 keys")
    shows(page, "Nothing was deleted")
    assert keys_of(client, "queue/") == ["2", "3"]
    client.put("queue/4", "job")
    click(page, "Delete those that stay unchanged")
    shows(page, "Deleted 2 keys.")
    assert keys_of(client, "queue/") == ["4"]


@pytest.mark.parametrize("action", ["delete?", "undo?rev={}&"])
def test_a_prefix_without_its_slash_names_a_neighbour_and_offers_the_folder(client, action):
    action = action.format(client.delete_prefix("slip").header.revision)
    client.transaction(success=[txn.put(key, "") for key in ("slip/a", "slipper/a")])
    web = WebClient(app.create(Console(client, Mock(name="sampler"), "", "", read_only=False), "s"))
    wide = web.get(f"/s/{action}prefix=slip").text
    assert "such as <code>slipper/a</code>" in wide
    assert "2 keys, also outside slip/</button>" in wide
    narrow = web.get(html.unescape(re.search(r'href="([^"]*)">Plan only slip/', wide)[1])).text
    assert ("1 key</button>" in narrow, "slipper" in narrow) == (True, False)


@pytest.mark.parametrize(("selected", "left"), [("prefix=beat/", []), ("key=beat/1", ["2"])])
def test_a_heartbeat_can_be_deleted(client, monkeypatch, selected, left):
    monkeypatch.setattr(review, "WAIT_SECONDS", 60)
    client.transaction(success=[txn.put(f"beat/{n}", "") for n in (1, 2)])
    web = WebClient(app.create(Console(client, None, "", "", read_only=False), "s"))
    action = action_of(web.get(f"/s/delete?{selected}"))
    client.put("beat/1", "")
    web.post(action, headers={"Origin": "http://localhost"})
    button = re.search(r'formaction="(.*?)".*>Delete even if values change', web.get(action).text)
    client.put("beat/1", "")
    web.post(html.unescape(button[1]), headers={"Origin": "http://localhost"})
    assert keys_of(client, "beat/") == left


def test_a_deletion_that_accepts_rewrites_stops_at_a_new_key(client):
    client.put("busy/beat", "")
    with DeletionPlan(client, Selection(b"busy/")) as plan:
        client.transaction(success=[txn.put("busy/beat", ""), txn.put("busy/new", "")])
        plan.accepts_rewrites = True
        with pytest.raises(Conflict, match="busy/new"):
            plan.apply()
    assert keys_of(client, "busy/") == ["beat", "new"]


@pytest.mark.soak
def test_a_deletion_is_one_revision_and_guards_against_a_key_after_its_check(either, monkeypatch):
    check = Applier.check

    def check_then_put(applier):
        yield from check(applier)
        client.put("atomic/late", "")

    with kvorum.client(either.split(","), timeout=60) as client:
        for part in range(3):
            client.transaction(success=[txn.put(f"atomic/{part}/{n}", "") for n in range(100)])
        with DeletionPlan(client, Selection(b"atomic/")) as plan, monkeypatch.context() as patch:
            patch.setattr(Applier, "check", check_then_put)
            with pytest.raises(Conflict, match="atomic/late"):
                plan.apply()
        assert len(keys_of(client, "atomic/")) == 301
        with DeletionPlan(client, Selection(b"atomic/")) as plan:
            plan.apply()
            assert plan.written_revisions == [plan.base_revision + 1]
        assert keys_of(client, "atomic/") == []


@pytest.mark.soak
def test_a_deletion_warns_of_leases_and_locks(page, either):
    with kvorum.client(either.split(","), timeout=60) as client, browser.console(either) as url:
        lease = client.lease_grant(600).ID
        client.put(f"jobs/nightly/{lease:x}", "", lease)
        client.put("jobs/worker", "10.0.0.7", lease)
        client.put("jobs/worker2", "10.0.0.8", lease)
        page.goto(f"{url}delete?prefix=jobs/")
        shows(page, "A second client can get the lock")
        assert "3 keys with a lease" in page.inner_text("main")
        assert "You can undo" not in page.inner_text("main")
        page.goto(f"{url}delete?key=jobs/worker")
        click(page, "Delete 1 key")
        shows(page, "Deleted 1 key.")
        assert keys_of(client, "jobs/work") == ["er2"]


@pytest.mark.soak
def test_the_undo_of_one_change_skips_the_conflict_that_it_showed_and_asks_about_another(page, url, client):
    for level in "replica", "logical":
        value = f'{{"ttl":30,"note":"{"x" * 130}","wal_level":"{level}"}}'
        client.transaction(success=[txn.put(f"one/{name}", value) for name in "abc"])
    client.put("one/b", "later")
    page.goto(f"{url}history?prefix=one/")
    shows(page, "Undo this change")
    page.get_by_text("Undo this change").nth(1).click()
    shows(page, "A later revision has changed it again")
    assert "logical" in page.inner_text(".diff .removed")
    assert "replica" in page.inner_text(".diff .added")
    client.put("one/c", "unseen")
    click(page, "Undo 2 keys")
    shows(page, 'somebody else has changed the key "one/c"')
    click(page, "Make a new plan")
    click(page, "Undo 1 key")
    shows(page, "Put 1 key back, and skipped 2.")
    assert [value[-9:] for value, _ in client.get_prefix("one/")] == [b'replica"}', b"later", b"unseen"]


@pytest.mark.soak
def test_a_long_change_shows_progress_and_is_applied_once(client, monkeypatch):
    may_end = threading.Event()
    runs = []

    def apply(plan, *, skip_conflicts, progress):
        runs.append(plan)
        may_end.wait(60)

    monkeypatch.setattr(DeletionPlan, "apply", apply)
    monkeypatch.setattr(review, "WAIT_SECONDS", 0)
    client.put("long/key", "")
    web = WebClient(app.create(Console(client, None, "", "", read_only=False), "s"))
    action = action_of(web.get("/s/delete?prefix=long/"))
    for _ in range(2):
        assert web.post(action, headers={"Origin": "http://localhost"}).status_code == 303
    running = web.get(action)
    assert "0 of 1 key" in running.text
    assert running.headers["Refresh"] == "1"
    may_end.set()
    next(reversed(review._reviews.values())).worker.join()
    assert "deleted=1" in web.get(action).location
    assert len(runs) == 1


def test_a_plan_outlives_a_change_of_member_or_connection(client, monkeypatch):
    monkeypatch.setattr(review, "epoch", object)
    monkeypatch.setattr(review, "WAIT_SECONDS", 60)
    client.transaction(success=[txn.put(f"balanced/{n}", "") for n in (1, 2)])
    web = WebClient(app.create(Console(client, None, "", "", read_only=False), "s"))
    web.post(action_of(web.get("/s/delete?prefix=balanced/")), headers={"Origin": "http://localhost"})
    assert keys_of(client, "balanced/") == []


@pytest.mark.parametrize("other", ["value", "unshown key", "revision", "cluster"])
def test_a_plan_does_not_outlive_a_restore(client, monkeypatch, other):
    """The plan is moved to a base that is not the one that it was made from."""
    monkeypatch.setattr(review, "epoch", object)
    client.delete_prefix("restored/")
    client.transaction(success=[txn.put(f"restored/{n}", "") for n in (1, 2)])
    web = WebClient(app.create(Console(client, None, "", "", read_only=False), "s"))
    action = action_of(web.get("/s/delete?prefix=restored/"))
    file = next(reversed(review._reviews.values())).plan._file
    if other == "cluster":
        file.update(cluster_id=1)
    elif other == "revision":
        file.update(base_revision=10**9)
    else:
        key = "restored/1" if other == "value" else "restored/3"
        file.update(base_revision=client.put(key, "other").header.revision)
    assert web.post(action, headers={"Origin": "http://localhost"}).status_code == 303
    assert "That plan has expired" in web.get(action).text
    assert keys_of(client, "restored/")[:2] == ["1", "2"]


@pytest.mark.soak
def test_the_format_menu_converts(page, url, client):
    client.put("format", "hi")
    page.goto(f"{url}edit?key=format")

    def choose(form):
        with page.expect_navigation():
            page.select_option("select", form)
        return page.input_value("textarea")

    assert choose("hex") == "6869"
    page.fill("textarea", "ff00")
    assert choose("text") == "ff00"
    shows(page, "cannot be edited as text")
    page.fill("textarea", "686f")
    assert choose("text") == "ho"
    shows(page, "Nothing is saved yet")
    assert client.get("format")[0] == b"hi"
    click(page, "Save")
    shows(page, "Saved.")
    assert client.get("format")[0] == b"ho"


@pytest.mark.soak
def test_the_editor_asks_about_invalid_json_and_a_lost_lease(page, url, client):
    lease = client.lease_grant(600).ID
    client.put("leader", '{"id":1}', lease)
    page.goto(f"{url}edit?key=leader")
    page.fill("textarea", '{"id":2,}')
    click(page, "Save")
    shows(page, "valid JSON, and yours is not")
    client.put("leader", "other", lease)
    click(page, "Save invalid JSON")
    shows(page, "What saving yours changes")
    client.revoke_lease(lease)
    click(page, "Save mine instead")
    shows(page, "it never expires")
    assert keys_of(client, "leader") == []
    click(page, "Save without a lease")
    shows(page, "Saved.")
    assert client.get("leader")[0] == b'{"id":2,}'


@pytest.mark.soak
def test_a_limited_user_deletes_and_undoes(page, endpoints, client):
    client.transaction(success=[txn.put(f"own/{n}", "v") for n in (1, 2)])
    for line in (
        *("user add root:r", "user grant-role root root", "user add bob:b", "role add own"),
        *("user grant-role bob own", "role grant-permission own readwrite own/ --prefix", "auth enable"),
    ):
        assert kvorumctl(endpoints, "--command-timeout=30s", *line.split()).code == 0
    try:
        with browser.console(endpoints, "--user=bob:b", "--command-timeout=20s") as url:
            page.goto(f"{url}delete?prefix=own/")
            click(page, "Delete 2 keys")
            shows(page, "Deleted 2 keys.")
            page.goto(f"{url}undo?change={parse_qs(page.url)['written'][0]}")
            shows(page, "as far as you may read them")
            click(page, "Undo 2 keys")
            shows(page, "Put 2 keys back.")
    finally:
        assert kvorumctl(endpoints, "--command-timeout=30s", "--user=root:r", "auth", "disable").code == 0
    assert keys_of(client, "own/") == ["1", "2"]


@pytest.mark.soak
def test_a_deletion_asks_before_it_is_split_and_its_first_part_can_be_undone(client, monkeypatch):
    write = Applier._write

    def refuse(plan):
        raise kvorum.errors.ExaminesTooMuch

    def write_then_put(applier, batch):
        has_written = yield from write(applier, batch)
        client.put("split/late", "")
        return has_written

    def confirm(response):
        web.post(action_of(response), headers={"Origin": "http://localhost"})
        return web.get(action_of(response))

    for part in range(2):
        client.transaction(success=[txn.put(f"split/{part}/{n}", "") for n in range(100)])
    monkeypatch.setattr(review, "WAIT_SECONDS", 60)
    monkeypatch.setattr(Console, "is_etcd", False)
    monkeypatch.setattr(DeletionPlan, "_delete_range", refuse)
    monkeypatch.setattr(Applier, "_write", write_then_put)
    web = WebClient(app.create(Console(client, None, "", "", read_only=False), "s"))
    asked = confirm(web.get("/s/delete?prefix=split/"))
    assert len(keys_of(client, "split/")) == 200
    assert "clients see the states in between" in asked.text
    stopped = confirm(asked)
    assert "128 of 200 keys" in stopped.text
    undo = re.search(r'href="([^"]*)">Undo what was written', stopped.text)[1]
    confirm(web.get(html.unescape(undo)))
    assert len(keys_of(client, "split/")) == 201
