"""kvorumctl grep on a real node, and on etcd."""

import json
import os
import shlex
import subprocess

import pytest

import kvorum
from kvorum import txn
from kvorum.ctl.kv import grep
from tests.conftest import environment
from tests.support import etcds
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.harness.commands import kvorumctl, kvorumctl_command

pytestmark = pytest.mark.xdist_group("grep")


@pytest.fixture(scope="module", params=["kvorum", "etcd"])
def endpoint(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("grep")
    if request.param == "etcd":
        with etcds.etcd(directory, settings={"bcrypt-cost": "4"}) as running:
            yield f"http://{running.endpoints[0]}"
    else:
        with Cluster(directory, nodes=1, settings={"bcrypt-cost": "4"}, shared=True) as cluster:
            yield cluster.endpoint(0)


@pytest.fixture
def client(endpoint):
    with kvorum.client(endpoint, timeout=30) as client:
        client.delete_prefix(b"")
        client.put("app/config", "host=db\nport=1\nspare=DB\n")
        client.put("app/db", "up", client.lease_grant(600).ID)
        client.put("other\x1b", "db")
        yield client


def ctl(endpoint, line):
    return kvorumctl(endpoint, "--command-timeout=30s", *shlex.split(line))


def test_names_and_values_now_and_in_the_past(endpoint, client):
    assert ctl(endpoint, "grep db") == (0, "app/config:host=db\napp/db\nother\\x1b:db\n", "")
    assert ctl(endpoint, "grep -iE '=d.$'").out == "app/config:host=db\napp/config:spare=DB\n"
    assert ctl(endpoint, "grep -il db --prefix app/").out == "app/config\napp/db\n"
    past = client.put("app/config", "").header.revision - 1
    assert ctl(endpoint, "grep port") == (1, "", "")
    assert json.loads(ctl(endpoint, f"grep port --rev {past} -w json").out) == {
        "matches": [{"name": "YXBwL2NvbmZpZw==", "text": "app/config", "lines": ["cG9ydD0x"]}],
        "revision": past,
    }


def test_every_error_exits_with_2(endpoint, tmp_path):
    for line in "grep", "grep -E '('", "--wrong grep a", "--dial-timeout x grep a", "grep a --rev 999999":
        assert ctl(endpoint, line)[:2] == (2, ""), line
    assert ctl(f"unix://{tmp_path}/none", "grep a --dial-timeout=50ms").code == 2
    assert ctl(endpoint, "--user grep get grep --wrong").code == 1


def test_output_that_cannot_be_written(endpoint, client):
    reader, writer = os.pipe()
    os.close(reader)
    command = kvorumctl_command(endpoint, "grep", "db", "--dial-timeout=30s")
    no_space = b"Error: cannot write the matches: No space left on device\n"
    for target, expected in (writer, (141, b"")), ("/dev/full", (2, no_space)):
        with open(target, "wb") as out:
            done = subprocess.run(command, stdout=out, stderr=subprocess.PIPE, cwd=ROOT, env=environment(), check=False)
        assert (done.returncode, done.stderr) == expected


@pytest.mark.soak
def test_a_search_keeps_its_revision_until_that_is_compacted(endpoint, client, monkeypatch):
    for number in range(160):
        client.transaction([], [txn.put(f"big/{number:03}/{index:02}", "x" * 1000) for index in range(100)])
    print_page = grep._print

    def change(*arguments):
        print_page(*arguments)
        return client.put("big/159/99", "changed").header.revision

    monkeypatch.setattr(grep, "_print", change)
    assert ctl(endpoint, "grep -l xx").out.count("big/") == 16_000
    monkeypatch.setattr(grep, "_print", lambda *arguments: client.compact(change(*arguments)))
    code, out, err = ctl(endpoint, "grep -l xx")
    assert (code, out[:7]) == (2, "big/000")
    assert "the result is incomplete" in err


def test_a_restricted_user_searches_a_readable_prefix(endpoint, client):
    setup = ["user add root:r", "role add root", "user grant-role root root", "user add app:a", "role add app"]
    for line in *setup, "role grant-permission app read app/ --prefix", "user grant-role app app", "auth enable":
        assert ctl(endpoint, line).code == 0
    try:
        assert ctl(endpoint, "--user app:a grep -l db --prefix app/") == (0, "app/config\napp/db\n", "")
        code, out, err = ctl(endpoint, "--user app:a grep db")
        assert (code, out) == (2, "")
        assert "give a --prefix" in err
    finally:
        assert ctl(endpoint, "--user root:r auth disable").code == 0
