"""Inventories as people write them, and `kvorum deploy`."""

import io
import json
from dataclasses import asdict
from pathlib import Path

import pytest

from cluster.cli.main import main
from cluster.deploy import secrets_directory, settings
from cluster.deploy.inventory import Given, validate
from cluster.deploy.steps import Refusal
from tests.deploy.world import PACKAGE, blank

HOSTS = ("h2", "h1", "h3")


def given(groups=None, playing=HOSTS, source="/site/hosts.yml", of_h1=None, **variables):
    of_hosts = dict.fromkeys(HOSTS, variables) | {"h1": variables | (of_h1 or {})}
    return Given(source, {"all": HOSTS, **(groups or {})}, playing, of_hosts, "/built.deb")


def validated(*arguments, **options):
    return validate(given(*arguments, **options), lambda path: "text", lambda path: PACKAGE)


def test_three_names_are_enough():
    inventory = validated()
    assert [host.alias for host in inventory.hosts] == ["h1", "h2", "h3"]


@pytest.mark.parametrize("value", [False, "false", "False", "no"])
def test_a_host_can_turn_the_backup_agent_off(value):
    """An INI file gives the value as text."""
    inventory = validated(kvorum_backup_agent="{}", of_h1={"kvorum_backup_agent": value})
    assert [host.backup_agent for host in inventory.hosts] == [None, {}, {}]


def test_values_may_be_strings():
    inventory = validated(
        {"kvorum": ("h1", "h2"), "kvorum_monitoring": ("h3",), "web": ("h3",)},
        kvorum_settings='{"MAX_TXN_OPS": 5, "log-level": "warn"}',
        kvorum_rotate="CA, curve",
        kvorum_retire="Yes",
        kvorum_secrets="../keys",
        kvorum_users={"app": {"read": ["/a", "/b"], "write": "/a"}, "odd": {"read": {"literal": "/a, *"}}},
        of_h1={"kvorum_host_settings": {"log-level": "debug"}, "kvorum_address": "DB1.Example.com."},
    )
    assert inventory.hosts[0].settings == {"max-txn-ops": 5, "log-level": "debug"}
    assert (inventory.hosts[0].address, inventory.monitoring) == ("db1.example.com", ("h3",))
    assert (inventory.rotate, inventory.retire, inventory.secrets) == (("ca", "curve"), True, "/site/../keys")
    assert inventory.users == {"app": ("read /b", "readwrite /a"), "odd": ("read /a, *",)}


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"groups": {"etcd": HOSTS}}, "put the members into `kvorum`"),
        ({"groups": {"kvorum": HOSTS, "kvorum-monitoring": ("h1",)}}, "did you mean kvorum_monitoring"),
        ({"groups": {"kvorum": ()}}, "names 0 members"),
        ({"playing": ("h1",)}, "--limit leaves out h2, h3"),
        ({"kvorum_setings": {}}, "did you mean kvorum_settings"),
        ({"kvorum_log_level": "debug"}, "go into kvorum_settings"),
        ({"kvorum_settings": {"max-txn-op": 1}}, "no such setting.*max-txn-ops"),
        ({"kvorum_settings": {"initial-cluster-state": "new"}}, "the playbook manages"),
        ({"kvorum_settings": {"log-level": False}}, "YAML reads"),
        ({"kvorum_settings": {"max-txn-ops": 1.5}}, "expected a string, an integer"),
        ({"kvorum_settings": {"compatible-with": 0.5}}, "put the value in quotes"),
        ({"kvorum_settings": "max-txn-ops=1"}, "must be a mapping"),
        ({"kvorum_rotate": "tls"}, "expected ca, curve"),
        ({"kvorum_retire": "maybe"}, "true or false"),
        ({"kvorum_certificate_days": 0}, "from 1 to 3650"),
        ({"kvorum_name": "a,b"}, "a member's name"),
        ({"kvorum_address": "https://h1:2380"}, "not a host name"),
        ({"kvorum_users": {"../x": {}}}, "kvorum_users"),
        ({"kvorum_users": {"app": {"rw": "/"}}}, "read, write or readwrite"),
        ({"kvorum_users": {"app": {"read": "/a/, /b/"}}}, r'Did you mean \["/a/", "/b/"\]'),
        ({"kvorum_users": {"app": {"read": "/a/ /b/"}}}, r'Did you mean \["/a/", "/b/"\]'),
        ({"kvorum_users": {"app": {"read": "[/a/]"}}}, r'Did you mean \["/a/"\]'),
        ({"kvorum_users": {"app": {"write": ["/a/", "/shop/*"]}}}, r'Did you mean \["/shop/"\]'),
        ({"kvorum_at": "5m ago"}, "RESTORE names, but that is missing"),
        ({"kvorum_restore": "a.db", "kvorum_survivor": "h1"}, "give one of them"),
        ({"kvorum_restore": "h7:/a.db"}, "the host h7"),
        ({"kvorum_restore": "https://example.com/a.db"}, "expected a file"),
        ({"kvorum_backup_agent": {"ARCHIVE": "/a"}}, "BACKUP_"),
        ({"kvorum_peer_ca": "ca.pem"}, "kvorum_peer_cert is missing"),
        (dict.fromkeys(("kvorum_peer_ca", "kvorum_peer_cert", "kvorum_peer_key"), "a"), "/site/a: it contains no"),
        ({"kvorum_wait_seconds": 5, "of_h1": {"kvorum_wait_seconds": 6}}, "the whole cluster"),
    ],
)
def test_a_mistake_is_named(options, text):
    with pytest.raises(Refusal, match=text):
        validated(**options)


def test_the_secrets_lie_where_ansible_reads_no_hosts(tmp_path):
    staging, notes = tmp_path / "staging", []
    staging.mkdir()

    def locate(source, configured=""):
        return Path(secrets_directory.locate(str(source), configured, notes.append))

    assert (locate(staging / "hosts.yml"), locate(staging)) == (
        staging / ".hosts.secrets",
        tmp_path / ".staging.secrets",
    )
    (staging / ".hosts.secrets").mkdir()
    assert (locate(staging), notes) == (staging / ".hosts.secrets", [])
    (staging / "hosts.secrets").mkdir()
    with pytest.raises(Refusal, match="both"):
        locate(staging / "hosts.yml")
    (staging / ".hosts.secrets").rmdir()
    assert locate(staging / "hosts.yml") == staging / "hosts.secrets"
    assert f"mv {staging}/hosts.secrets {staging}/.hosts.secrets" in notes[0]
    with pytest.raises(Refusal, match="reads the passwords"):
        locate(staging, str(staging / "keys"))


def test_the_command_plans_and_keeps_secrets_private(tmp_path, monkeypatch, capsys):
    def respond(request):
        monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps(request)))
        return main(["deploy"]), json.loads(capsys.readouterr().out or "null")

    request = {"given": asdict(given(source=f"{tmp_path}/hosts.ini"))}
    assert respond(request)[1]["problems"] == ["/built.deb: No such file or directory"]
    assert respond(request | {"check": "yes"}) == (64, None)

    request |= {"package": asdict(PACKAGE), "facts": {f"h{n}": asdict(blank(n)) for n in (1, 2, 3)}}
    whole = respond(request | {"check": True})[1]
    assert (whole["steps"], whole["done"][-1], list(tmp_path.iterdir())) == ([], "h3: set up daily snapshots", [])

    first = respond(request)[1]
    assert [step["kind"] for step in first["steps"]] == ["Install"] * 3
    assert [line for line in first["done"] if line not in whole["done"]] == []
    assert (tmp_path / ".hosts.secrets/.gitignore").read_text() == "*\n"
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {0o700, 0o600}


def test_a_new_member_gets_an_empty_list_as_a_list():
    """A node refuses the empty text."""
    text = settings.like({"advertise-client-urls": []}, "h2", "10.0.0.2", "10.0.0.2")
    assert settings.parse(text)["advertise-client-urls"] == []
