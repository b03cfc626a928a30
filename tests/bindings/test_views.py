"""The recipe View (docs/internals/protocol.md, "The client contract"). Cases that wait try all languages at once."""

from __future__ import annotations

import contextlib
import time

import pytest

import kvorum
from kvorum import txn
from tests.bindings.driver import Failed, Handle
from tests.bindings.faults import isolated, member
from tests.bindings.views import ask, await_current, await_stale, changes, contents, is_current, reaches
from tests.support.relay import Relay
from tests.system.harness.cluster import eventually
from tests.system.harness.restores import backup_of, restore
from tests.timing import HANG_SECONDS, upper_bound


@pytest.fixture
def writer(connect, cluster):
    """A client whose network has no faults."""
    return connect("python", cluster.endpoints)


@pytest.fixture
def views_at(route, connect):
    """Makes a view of a prefix in each language, with a client that has only one endpoint."""

    def make(endpoint, prefix, **options):
        clients = [connect(language, [endpoint], discover=False, **options) for language in route.languages]
        return [client.create("view", key=prefix) for client in clients]

    return make


def put(client, key, value=b"v"):
    return client("put", key=key, value=value)["revision"]


def test_a_view_shows_the_keys_under_its_prefix_and_reports_whole_revisions(client, prefix):
    put(client, prefix + b"a/old")
    put(client, prefix + b"a0")
    loaded = put(client, prefix + b"a/\xff\x00", b"")
    view = client.create("view", key=prefix + b"a/")
    assert is_current(view)
    assert contents(view) == {b"old": b"v", b"\xff\x00": b""}
    assert reaches(view, loaded, timeout_ms=0)

    writes = [{"op": "put", "key": prefix + b"a/", "value": b"new"}, {"op": "delete", "key": prefix + b"a/old"}]
    revision = client("txn", then=writes)["revision"]
    assert reaches(view, revision)
    assert changes(view) == [{b"": b"new", b"old": None}]
    assert contents(view) == {b"": b"new", b"\xff\x00": b""}
    assert ask(view, "view_read")["revision"] == revision
    assert [ask(view, "view_get", key=b"")["pair"]] == client("get", key=prefix + b"a/")["pairs"]
    assert ask(view, "view_get", key=b"old")["pair"] is None
    assert not reaches(view, revision + 10**6, timeout_ms=10)


def test_a_view_of_a_whole_namespace_has_no_other_keys(connect, cluster, language, writer, prefix):
    put(writer, prefix + b"in/first")
    view = connect(language, cluster.endpoints, namespace=prefix + b"in/").create("view", key=b"")
    put(writer, prefix + b"in0")
    assert reaches(view, put(writer, prefix + b"in/second"))
    assert contents(view) == {b"first": b"v", b"second": b"v"}
    assert ask(view, "view_get", key=b"second")["pair"]["key"] == b"second"


@pytest.mark.parametrize("closed", ["view", "client"])
def test_a_closed_view_keeps_its_state_and_ends_its_waits(client, writer, prefix, closed):
    revision = put(writer, prefix + b"k")
    view = client.create("view", key=prefix)
    waiting = client.start("view_wait", handle=view.name, revision=revision + 10**6)
    if closed == "view":
        view.end()
    else:
        client.close()
    assert not is_current(view)
    assert waiting.answer() == {"reached": False}
    assert not reaches(view, put(writer, prefix + b"late") + 10**6)
    assert contents(view) == {b"k": b"v"}


@pytest.mark.parametrize("listener", ["raise", "fatal"])
def test_a_view_goes_on_after_its_callback_has_raised(client, prefix, listener):
    view = client.create("view", key=prefix, listener=listener)
    for value in b"1", b"2":
        assert reaches(view, put(client, prefix + b"k", value))
    assert changes(view) == [{b"k": b"1"}, {b"k": b"2"}]
    assert is_current(view)


def test_a_view_is_stale_from_an_outage_until_it_has_caught_up(views_at, cluster, writer, prefix):
    """The views of `compacted` must reload, and those of `resumed` are cut off later and need not."""
    for key in b"kept", b"changed", b"deleted":
        put(writer, prefix + key)
    with Relay(cluster.endpoint(0)) as early, Relay(cluster.endpoint(0)) as late:
        compacted = views_at(early.address, prefix)
        resumed = views_at(late.address, prefix)
        with contextlib.ExitStack() as outages:
            outages.enter_context(early.outage())
            await_stale(compacted)
            writer("delete", key=prefix + b"deleted")
            revision = put(writer, prefix + b"changed", b"2")
            assert all(reaches(view, revision) for view in resumed)
            writer("compact", revision=revision)
            outages.enter_context(late.outage())
            await_stale(resumed)
            put(writer, prefix + b"added")
            for view in compacted:
                assert contents(view) == {b"kept": b"v", b"changed": b"v", b"deleted": b"v"}
        await_current(compacted + resumed, {b"kept": b"v", b"changed": b"2", b"added": b"v"})
        for view in compacted:
            assert changes(view) == [{b"deleted": None, b"changed": b"2", b"added": b"v"}], view.client.language


@pytest.mark.soak
@pytest.mark.routes("native")
def test_a_view_that_cannot_load_reports_the_outage(route, connect, cluster, prefix):
    with Relay(cluster.endpoint(0)) as relay, relay.outage():
        clients = [connect(language, [relay.address], discover=False, timeout_ms=500) for language in route.languages]
        for view in [Handle(client, "view", key=prefix) for client in clients]:
            assert view.created.failure().kind == "unavailable"


@pytest.mark.soak
def test_a_view_without_changes_is_current_again_after_an_outage(views_at, cluster, writer, prefix):
    """No event shows that it has caught up, whether or not other keys have changed."""
    with Relay(cluster.endpoint(0)) as relay:
        views = views_at(relay.address, prefix + b"quiet/")
        for other_keys in [b"other"], []:
            with relay.outage():
                await_stale(views)
                for key in other_keys:
                    put(writer, prefix + key)
            await_current(views, {})


@pytest.mark.soak
def test_a_view_at_a_frozen_member_is_stale(route, views_at, cluster, connect, prefix):
    victim = member(cluster, "follower")
    views = views_at(cluster.endpoint(victim), prefix)
    writer = connect("python", [cluster.endpoint((victim + 1) % 3)])
    try:
        for process in ["supervisor"] if route.is_etcd else cluster.pids(victim):
            cluster.pause(victim, process)
        began = time.monotonic()
        await_stale(views)
        assert time.monotonic() - began < upper_bound(4 if route.is_native else 10, busy=True)
        put(writer, prefix + b"k")
    finally:
        cluster.resume()
    await_current(views, {b"k": b"v"})


@pytest.mark.soak
def test_a_view_stays_stale_while_its_member_has_no_leader(views_at, cluster, connect, prefix):
    """Such a member creates the watch again and again."""
    victim = member(cluster, "follower")
    writer = connect("python", [cluster.endpoint((victim + 1) % 3)])
    with Relay(cluster.endpoint(victim)) as relay:
        views = views_at(relay.address, prefix)
        with isolated(cluster, victim):
            await_stale(views)
            put(writer, prefix + b"k")
            until = time.monotonic() + 4
            while time.monotonic() < until:
                assert [view.client.language for view in views if is_current(view)] == []
        await_current(views, {b"k": b"v"})


@pytest.mark.soak
@pytest.mark.routes("native")
def test_a_view_is_stale_while_its_callback_holds_a_change_back(route, connect, cluster, writer, prefix):
    """asyncio is left out, because its driver could not answer while its listener blocks."""
    clients = [connect(language, cluster.endpoints) for language in route.languages if language != "python"]
    views = [client.create("view", key=prefix, listener="block") for client in clients]
    first = put(writer, prefix + b"k", b"1")
    for view in views:
        view.notice("changes")
        assert not reaches(view, first, timeout_ms=10)
    put(writer, prefix + b"k", b"2")
    await_stale(views)
    for view in views:
        assert contents(view) == {b"k": b"1"}
        view.end()


@pytest.mark.soak
@pytest.mark.routes("native", "etcd")
def test_a_view_loads_a_prefix_of_many_parts(route, connect, cluster, prefix):
    expected = {b"%05d" % number: b"%0200d" % number for number in range(10_000)}
    puts = [txn.put(prefix + key, value) for key, value in expected.items()]
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as writer:
        for first in range(0, len(puts), 100):
            writer.transaction([], puts[first : first + 100])
        views = [connect(language, cluster.endpoints).create("view", key=prefix) for language in route.languages]
        assert all(contents(view) == expected for view in views)
        revision = writer.delete_prefix(prefix).header.revision
    for view in views:
        assert reaches(view, revision)
        assert changes(view) == [dict.fromkeys(expected)]
        assert contents(view) == {}


@pytest.mark.soak
@pytest.mark.routes("native")
def test_a_view_reloads_after_a_restore(route, views_at, connect, tmp_path):
    """The restore has no bump, so the revision goes back."""
    with route.cluster(tmp_path, nodes=1) as cluster, Relay(cluster.endpoint(0)) as relay:
        backup = backup_of(cluster)
        with connect("python", cluster.endpoints) as writer:
            for key in [b"same", b"other", *[b"lost"] * 10]:
                put(writer, b"p/" + key)
        views = views_at(relay.address, b"p/")
        with relay.outage():
            restore(cluster, backup)
            writer = connect("python", cluster.endpoints)
            put(writer, b"p/same")
            put(writer, b"p/other", b"restored")
            await_stale(views)
        await_current(views, {b"same": b"v", b"other": b"restored"})
        for view in views:
            assert changes(view) == [{b"other": b"restored", b"lost": None}]


@pytest.mark.soak
@pytest.mark.routes("native")
def test_a_view_that_may_no_longer_read_fails(route, views_at, tmp_path):
    def has_failed(view):
        try:
            contents(view)
        except Failed as failed:
            return failed.kind == "refused"
        return False

    with route.cluster(tmp_path, nodes=1) as cluster:
        with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as admin:
            admin.put("p/k", "v")
            for name in "root", "app":
                admin.add_role(name)
                admin.add_user(name, "secret")
                admin.grant_role(name, name)
            admin.grant_permission("app", "read", "p/", "p0")
            admin.enable_auth()
        with Relay(cluster.endpoint(0)) as relay:
            views = views_at(relay.address, b"p/", user="app", password="secret")
            with relay.outage():
                await_stale(views)
            await_current(views, {b"k": b"v"})
            with kvorum.client(cluster.endpoints, user="root", password="secret", timeout=HANG_SECONDS) as admin:
                admin.revoke_role("app", "app")
            for view in views:
                eventually(lambda view=view: has_failed(view), what=f"a failed view in {view.client.language}")
                assert not is_current(view)
                assert view.client.start("view_wait", handle=view.name, revision=1).failure().kind == "refused"
