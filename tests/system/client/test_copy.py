"""copy and move on a real node and on etcd."""

import json
import re
import shlex

import pytest

import kvorum
from kvorum import txn
from kvorum.ctl.base import plans
from kvorum.undo import batches
from tests.support import etcds, manual
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl

pytestmark = pytest.mark.xdist_group("copy")


@pytest.fixture(autouse=True)
def state_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


@pytest.fixture(scope="module", params=["kvorum", "etcd"])
def endpoint(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("copy")
    if request.param == "etcd":
        with etcds.etcd(directory, ["a"], {"bcrypt-cost": "4"}) as running:
            yield f"http://{running.endpoints[0]}"
    else:
        with Cluster(directory, nodes=1, settings={"bcrypt-cost": "4"}, shared=True) as cluster:
            yield cluster.endpoint(0)


@pytest.fixture
def client(endpoint):
    with kvorum.client(endpoint, timeout=30) as client:
        client.delete_prefix(b"")
        client.transaction(success=[txn.put("a/1", "one"), txn.put("a/2", "two")])
        yield client


@pytest.fixture
def ctl(endpoint):
    return lambda line: kvorumctl(endpoint, "--command-timeout=30s", *shlex.split(line))


A = {"a/1": "one", "a/2": "two"}
B = {"b/1": "one", "b/2": "two"}


def stored(client):
    return {meta.key.decode(): value.decode() for value, meta in client.get_prefix(b"")}


def revert(ctl, text, flags=""):
    for command in re.search(r"To revert .*, run:\n  (.*)", text)[1].split(" && "):
        done = ctl(f"{command.removeprefix('kvorumctl ')} --yes {flags}")
        assert done.code == 0, done.err


def meanwhile(monkeypatch, change):
    """Make a change while the next command asks for confirmation."""
    monkeypatch.setattr(plans, "confirm", change)


@pytest.mark.parametrize(
    ("line", "after"),
    [
        ("copy --prefix a/ b/", A | B),
        ("move a/ b/ --prefix", B),
        ("copy a/1 a/10", A | {"a/10": "one"}),
        ("move a/1 a/2 --overwrite", {"a/2": "one"}),
        ("move --prefix a/ b --force", {"b1": "one", "b2": "two"}),
    ],
)
def test_one_transaction_and_its_undo(ctl, client, line, after):
    revision = client.get_response("a/1").header.revision
    assert ctl(f"{line} --dry-run").code == 0
    assert "Give --yes" in ctl(line).err
    done = ctl(f"{line} --yes")
    assert (done.code, stored(client)) == (0, after)
    assert client.get_response("a/1").header.revision == revision + 1
    revert(ctl, done.out)
    assert stored(client) == A


def test_the_manual(ctl, client):
    for line in manual.commands("Copy a prefix and rename a key"):
        assert ctl(line.removeprefix("kvorumctl ")).code == 0
    assert stored(client).keys() - A.keys() == {"draft/url", "live/address"}


@pytest.mark.parametrize(
    ("names", "text"),
    [
        ("a/1 a/1", 'are both "a/1"'),
        ("--prefix a/ a/ --force", 'are both "a/"'),
        ("--prefix a/ a/old/ --force", 'such as "tmp/a/"'),
        ("--prefix a/old/ a/", "overlap"),
        ("--prefix a ab", 'as in "a/" and "ab/"'),
        ("--prefix a b", 'also selects "ab/1"'),
        ("--prefix a/ b", 'would become "bx"'),
        ("a/1 b/", 'such as "b/1"'),
        ("a/ b/", "add --prefix"),
        ("a/3 b", 'there is no key "a/3"'),
        ("--prefix c/ b/", 'no key starts with "c/"'),
        ("--prefix '' b/", "is empty"),
        ("a/1 ''", "is empty"),
        ("a/1 a/2", "add --overwrite"),
    ],
)
def test_a_mistake_changes_nothing(ctl, client, names, text):
    client.put("ab/1", "other")
    for verb in "copy", "move":
        done = ctl(f"{verb} {names} --yes")
        assert done.code
        assert text in done.err
    assert stored(client) == A | {"ab/1": "other"}


def test_a_skipped_destination_keeps_its_source(ctl, client):
    client.put("b/1", "theirs")
    done = ctl("move --prefix a/ b/ --yes --skip-conflicts -w json")
    assert json.loads(done.out.splitlines()[-1])["counts"] == {"conflict": 1, "create": 1, "delete": 1}
    assert stored(client) == {"a/1": "one", "b/1": "theirs", "b/2": "two"}


@pytest.mark.parametrize("verb", ["copy", "move"])
@pytest.mark.parametrize("key", ["a/1", "b/1"])
def test_another_clients_change_is_kept(ctl, client, monkeypatch, verb, key):
    meanwhile(monkeypatch, lambda: client.put(key, "theirs"))
    line = f"{verb} --prefix a/ b/ --overwrite"
    assert "add --skip-conflicts" in ctl(line).err
    assert stored(client) == A | {key: "theirs"}
    assert ctl(f"{line} --skip-conflicts --yes").code == 0
    assert stored(client).items() >= {"a/1": "one", "b/2": "two", key: "theirs"}.items()


def test_a_new_source_key_is_reported(ctl, client, monkeypatch):
    meanwhile(monkeypatch, lambda: client.put("a/3", "new"))
    done = ctl("move --prefix a/ b/")
    assert (done.code, stored(client)) == (1, B | {"a/3": "new"})
    assert 'such as "a/3"' in done.err
    assert ctl("move --prefix a/ b/ --yes").code == 0
    assert stored(client) == B | {"b/3": "new"}


def test_leases(ctl, client):
    lease = client.lease(600)
    lock = f"a/lock/{lease.id:x}"
    for key in "a/service", lock:
        client.put(key, "me", lease=lease)
    before = stored(client)
    assert ctl("copy a/service c --yes").code == 1
    assert ctl("copy a/1 a/service --overwrite --yes").code == 1
    done = ctl("move --prefix a/ b/ --live-leases overwrite --yes")
    assert (done.code, stored(client)) == (1, B | {"b/service": "me", lock: "me"})
    assert client.get("b/service")[1].lease_id == lease.id
    revert(ctl, done.out)
    assert ctl("copy --prefix a/ b/ --yes").code == 0
    assert stored(client) == before | B
    assert "2 keys not moved" in ctl("move --prefix a/ b/ --yes").err
    assert stored(client) == B | {"a/service": "me", lock: "me"}


def test_a_value_that_does_not_fit_stays(ctl, client):
    client.put("a/large", b"x" * 1_572_000)
    done = ctl(f"move --prefix a/ {'b' * 1000}/ --yes")
    assert done.code == 1
    assert "1 key not moved" in done.err
    assert [key[-2:] for key in stored(client)] == ["ge", "/1", "/2"]


def test_an_interrupted_move_is_resumed(ctl, client, monkeypatch):
    client.transaction(success=[txn.put(f"a/x{n}", str(n)) for n in range(128)])
    before = stored(client)
    transaction = batches.transaction

    def failing_after_the_first(rows, values):
        if rows[0].id > 1:
            raise kvorum.errors.TimedOut
        return transaction(rows, values)

    with monkeypatch.context() as patch:
        patch.setattr(batches, "transaction", failing_after_the_first)
        first = ctl("move --prefix a/ b/ --yes")
    assert "stopped after 128 of 260 keys" in first.err
    assert sorted(stored(client).values()) == sorted(before.values())
    second = ctl("move --prefix a/ b/ --yes")
    assert stored(client) == {f"b{key[1:]}": value for key, value in before.items()}
    revert(ctl, second.out)
    revert(ctl, first.err)
    assert stored(client) == before


def test_a_full_quota_deletes_no_source(ctl, client):
    client.create_alarm()
    try:
        done = ctl("move --prefix a/ b/ --yes")
        assert (done.code, "database space exceeded" in done.err) == (1, True), done
        assert stored(client) in (A, B)  # etcd can apply a write that it reports as failed
    finally:
        assert ctl("alarm disarm").code == 0


def test_a_lease_that_ends_meanwhile_is_not_revived(ctl, client, monkeypatch):
    lease = client.lease(600)
    client.put("a/0", "me", lease=lease)
    meanwhile(monkeypatch, lease.revoke)
    done = ctl("move --prefix a/ b/ --live-leases overwrite --skip-conflicts")
    assert "Wrote 4 keys and skipped 1" in done.out
    assert stored(client) == B


def test_a_user_with_two_prefixes(ctl, client):
    for line in (
        *("user add root:pw", "role add root", "user grant-role root root"),
        *("user add ann:pw", "role add ann", "user grant-role ann ann"),
        *(f"role grant-permission ann --prefix {grant}" for grant in ("readwrite a/", "readwrite b/", "read c/")),
        "put c/1 one",
        "auth enable",
    ):
        assert ctl(line).code == 0
    try:
        assert 'may not read the destination "d/"' in ctl("--user ann:pw move --prefix a/ d/ --yes").err
        assert 'may not write "c/1"' in ctl("--user ann:pw move --prefix c/ b/ --yes").err
        revert(ctl, ctl("--user ann:pw move --prefix a/ b/ --yes").out, "--user ann:pw")
    finally:
        assert ctl("--user root:pw auth disable").code == 0
    assert stored(client) == A | {"c/1": "one"}
