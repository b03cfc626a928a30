"""Every option of `make deploy`, variable of an inventory and setting in it, empty. The hosts are a model.

The cases are generated from the playbook's lists, so a new variable is tested without a change here.
"""

import copy
import re

import pytest

from cluster.config import etcd_settings
from cluster.config.empty_values import MEANINGFUL
from cluster.config.settings import BY_NAME
from cluster.deploy import settings
from cluster.deploy.facts import CONFIG
from cluster.deploy.inventory import OF_CLUSTER, OF_HOST, OF_RUN
from tests.deploy.make import Make
from tests.deploy.playbook import BUCKET, Failed, Playbook
from tests.slips.bystander import SECRET, Bystander

pytestmark = pytest.mark.integration

OPTIONS = [*(name.removeprefix("kvorum_").upper() for name in OF_RUN), "INVENTORY", "ARGS", "CHECK", "DRY_RUN"]
AGENT = {"BACKUP_ARCHIVE": BUCKET, "AWS_SECRET_ACCESS_KEY": SECRET}
EMPTY = ("", " ", None, [""])
"""What an unset variable leaves in a template: with quotes, beside a space, without quotes, and in a list."""

PLACES = [
    *((name,) for name in (*OF_CLUSTER, *OF_HOST, "ansible_host")),
    *(("kvorum_backup_agent", name) for name in (*AGENT, "BACKUP_OPTIONS", "BACKUP_METRICS", "AWS_ENDPOINT_URL")),
    ("kvorum_users", "shop"),
    *(("kvorum_users", "shop", kind) for kind in ("read", "write", "readwrite")),
]
SETTINGS = sorted({*BY_NAME, *etcd_settings.DEFAULTS} - MEANINGFUL)


@pytest.fixture(scope="module")
def deployed():
    playbook = Playbook()
    playbook.variables["kvorum_backup_agent"] = AGENT
    playbook.deploy()
    return playbook


def with_value(deployed, place, value):
    """A copy of the cluster, whose inventory has `value` at the path `place`."""
    playbook = copy.deepcopy(deployed)
    *outer, last = place
    mapping = playbook.variables
    for key in outer:
        mapping = mapping.setdefault(key, {})
    mapping[last] = value
    return playbook


def assert_refused(playbook, name):
    with playbook.unchanged(), pytest.raises(Failed, match=re.escape(name)) as refusal:
        playbook.deploy()
    assert SECRET not in "".join([str(refusal.value), *playbook.notes])


@pytest.mark.parametrize("name", OPTIONS)
def test_an_empty_option_is_refused(tmp_path, name):
    make, bystander = Make(tmp_path), Bystander(tmp_path)
    for others in ("", "RESTORE=/a.db"):
        error, arguments = make(f"{others} {name}=", AWS_SECRET_ACCESS_KEY=SECRET)
        assert (name in error, SECRET in error, arguments) == (True, False, []), error
    bystander.assert_unchanged()


@pytest.mark.parametrize("name", ["PACKAGE", "RESTORE", "REMOVE", "CHECK"])
def test_an_empty_option_in_the_environment_is_refused(tmp_path, name):
    error, arguments = Make(tmp_path)("", **{name: ""})
    assert (f"{name} is empty" in error, arguments) == (True, []), error


@pytest.mark.parametrize("place", PLACES, ids=".".join)
def test_an_empty_variable_is_refused(deployed, place):
    for value in EMPTY:
        assert_refused(with_value(deployed, place, value), place[-1])


@pytest.mark.soak(except_for=["kvorum_settings"])
@pytest.mark.parametrize("variable", ["kvorum_settings", "kvorum_host_settings"])
def test_an_empty_setting_is_refused(deployed, variable):
    playbook = copy.deepcopy(deployed)
    for name in SETTINGS:
        for value in (*EMPTY, []):
            playbook.variables[variable] = {name: value}
            assert_refused(playbook, name)


@pytest.mark.parametrize("name", sorted(MEANINGFUL))
def test_a_setting_whose_empty_text_is_a_value_changes_nothing_else(deployed, name):
    playbook = with_value(deployed, ("kvorum_settings", name), "")
    if name in ("initial-cluster-token", "listen-client-urls"):  # the playbook manages the token and TLS
        assert_refused(playbook, name)
        return
    playbook.deploy()
    for alias in playbook.aliases:
        before, after = deployed.facts[alias], playbook.facts[alias]
        expected = settings.effective(settings.parse(before.files[CONFIG])) | {name: ""}
        assert settings.effective(settings.parse(after.files[CONFIG])) == expected
        assert after.data == before.data


def test_all_keys_are_granted_only_by_a_literal_prefix(deployed):
    assert_refused(with_value(deployed, ("kvorum_users",), '{"shop": {"read": ""}}'), "shop.read")  # as in an INI file
    playbook = with_value(deployed, ("kvorum_users", "shop", "read"), {"literal": ""})
    playbook.deploy()
    assert list(playbook.view.roles["shop"]) == ["read "]


@pytest.mark.parametrize(
    ("place", "advice"), [(("kvorum_users", "shop", "read"), '{literal: ""}'), (("kvorum_backup_agent",), "false")]
)
def test_a_refusal_says_how_to_write_all_keys_or_no_agent(deployed, place, advice):
    assert_refused(with_value(deployed, place, ""), f"write {advice}")


@pytest.mark.parametrize("words", [",", "h3,"])
def test_an_empty_item_of_an_option_is_refused(deployed, words):
    copy.deepcopy(deployed).refuses(f"REMOVE={words}", "kvorum_remove has an empty value")


@pytest.mark.parametrize("user", ["root", "shop"])
@pytest.mark.parametrize("text", ["", "\n"])
def test_an_empty_password_is_refused(user, text):
    playbook = Playbook(1)
    playbook.variables["kvorum_users"] = {"shop": {"read": "/shop/"}}
    playbook.secrets[f"clients/{user}/password"] = text
    assert_refused(playbook, f"clients/{user}/password")
