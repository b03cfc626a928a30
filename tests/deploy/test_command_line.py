"""What `make deploy` passes to Ansible."""

import json
import re
import shlex
import subprocess
from types import SimpleNamespace

import pytest

from cluster.deploy import commands, situations
from cluster.deploy.inventory import Inventory
from cluster.deploy.keyring import Keyring
from tests.deploy.make import Make
from tests.deploy.world import PACKAGE


@pytest.fixture
def make(tmp_path):
    return Make(tmp_path)


def variables(arguments):
    given = json.loads(arguments[arguments.index("--extra-vars") + 1])
    return {name.removeprefix("kvorum_").upper(): value for name, value in given.items() if name.startswith("kvorum_")}


@pytest.mark.parametrize(
    "words",
    [
        "",
        "RESTORE=s3://backups/LIVE AT='10m ago' HISTORY=2 AGAIN=yes",
        "RESTORE=h1:/a.db PACKAGE=/old.tar.gz",
        "SURVIVOR=h1",
        "REMOVE=h2 ROTATE=ca RETIRE=yes TAKE_OVER=yes",
        "FROM_ETCD=etcd:2379 FROM_UNIT=etcd UNDO=yes PREPARE=no CONFIRM=hosts PACKAGE=previous",
    ],
)
def test_documented_options_become_variables(make, words):
    error, arguments = make(words)
    assert (error, "--check" in arguments) == ("", False)
    assert variables(arguments) == dict(word.split("=") for word in shlex.split(words))


@pytest.mark.parametrize("words", ["ARGS=--check", "--check", "-s --check -j2", "CHECK=1", "DRY_RUN=yes", "DRYRUN=on"])
def test_spellings_of_a_dry_run(make, words):
    error, arguments = make(f"RESTORE=/a.db {words}")
    assert (error, "--check" in arguments) == ("", True)


@pytest.mark.parametrize("words", ["-n", "--dry-run"])
def test_the_dry_run_of_make_runs_nothing(make, words):
    assert make(f"RESTORE=/a.db {words}") == ("", [])


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("check", "does not take `check`"),
        ("-- --check", "does not take `--check`"),
        ("AT=10m ago", "does not take `ago`"),
        ("-C", "requires an argument"),
        ("--diff", "unrecognized option"),
        ("ARG=--check", "a dry run is CHECK=yes"),
        ("PREPAIR=yes", "did you mean PREPARE?"),
        ("CHECK=", "CHECK is empty"),
        ("check=yes", "a dry run is CHECK=yes"),
        ("DRY-RUN=1", "has no option DRY-RUN"),
        ("NOOP=1", "has no option NOOP"),
    ],
)
def test_a_mistake_is_an_error(make, words, text):
    error, arguments = make(f"RESTORE=/a.db {words}")
    assert (text in error, arguments) == (True, []), error


@pytest.mark.parametrize("name", ["RESTORE", "SURVIVOR", "FROM_ETCD"])
def test_a_recovery_is_not_inherited_from_the_shell(make, name):
    error, arguments = make("", **{name: "yes"})
    assert (f"{name} is set in the environment" in error, arguments) == (True, []), error


@pytest.mark.parametrize("name", ["AT", "AGAIN", "UNDO", "PREPARE", "CONFIRM"])
def test_an_inherited_option_stops_a_recovery_and_is_ignored_otherwise(make, name):
    error, arguments = make("RESTORE=/a.db", **{name: "yes"})
    assert (f"{name} is set in the environment" in error, arguments) == (True, []), error
    assert variables(make("", **{name: "yes"})[1]) == {}


def test_what_is_typed_replaces_what_is_inherited(make, tmp_path):
    assert variables(make("RESTORE=a.db", RESTORE="/old.db")[1]) == {"RESTORE": str(tmp_path / "a.db")}


def test_a_printed_command_passes_the_shell_and_make_unchanged(make, tmp_path):
    backup, site = "/it's $HOME/a #1.db", {"site": "a 'b' $c"}
    parsed = {"extra_vars": [json.dumps(site), "@/site.yml"]}
    inventory = Inventory((), PACKAGE, "", path=str(tmp_path / "hosts.yml"), arguments=parsed)
    command = commands.line(inventory, RESTORE=backup, AT="sha256 0f")
    error, arguments = make(command.strip().removeprefix("make deploy"))
    assert error == ""
    assert variables(arguments) == {"RESTORE": backup, "AT": "sha256 0f", "PACKAGE": "/kvorum.deb@sha256:first"}
    assert f"--extra-vars={json.dumps(site)}" in arguments
    after_the_file = arguments[arguments.index("--extra-vars=@/site.yml") :]
    assert variables(after_the_file) == variables(arguments), "the file cannot override them"


@pytest.mark.parametrize("order", ["{dry_run} {options}", "{options} {dry_run}"])
def test_the_advised_dry_run_keeps_the_arguments_of_a_printed_command(make, order):
    inventory = Inventory((), PACKAGE, "", arguments={"remote_user": "me"})
    site = SimpleNamespace(inventory=inventory, keyring=Keyring("", {}), holders=[])
    command, advice = situations.way_back(site).splitlines()[-2:]
    options, dry_run = command.strip().removeprefix("make deploy"), re.search(r"\w+=\S+", advice)[0]
    error, arguments = make(order.format(options=options, dry_run=dry_run))
    assert error == ""
    assert {"--check", "--user=me"} <= set(arguments)


def test_another_makefile_may_pass_on_its_own_variables(make):
    error, arguments = make("STAGE=production", MAKELEVEL="1")
    assert (error, variables(arguments)) == ("", {})


def test_make_clean_spares_the_deployed_packages(make, tmp_path):
    for name in ("build/deploy/kvorum-0f.tar.gz", "build/packages/kvorum.tar.gz", "build/.hidden"):
        make.install(name, "")
    for name in ("kvorum", "cluster", "storage", "native", "tests"):
        (tmp_path / name).mkdir()
    subprocess.run(["make", "--old-file=down", "clean"], cwd=tmp_path, check=True)
    assert sorted(path.name for path in (tmp_path / "build").rglob("*")) == ["deploy", "kvorum-0f.tar.gz"]
