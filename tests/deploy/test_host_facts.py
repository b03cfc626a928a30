"""What the playbook's module (ops/ansible/plugins/module_utils/) does with the files of a host."""

import contextlib
import importlib
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from cluster.cli import running_node
from cluster.cli.main import main
from cluster.datadir.files import REFUSED
from cluster.datadir.own_log import OwnLog
from cluster.startup import space_wait
from kvorum._shared.overview.quorum import Answer

COLLECTION = "ansible_collections.kvorum.cluster"


@pytest.fixture
def facts(monkeypatch):
    """The module, imported under the name that Ansible gives it on a host."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # the directory is shipped as it is
    for name in "ansible_collections", "ansible_collections.kvorum", COLLECTION:
        sys.modules[name] = ModuleType(name)
    sys.modules[COLLECTION].__path__ = [str(Path(__file__).parents[2] / "ops/ansible")]
    yield importlib.import_module(f"{COLLECTION}.plugins.module_utils.facts")
    for name in [name for name in sys.modules if name.startswith("ansible_collections")]:
        del sys.modules[name]


@pytest.mark.parametrize("is_intact", [False, True])
def test_a_refusal_counts_unless_the_log_is_intact(facts, tmp_path, is_intact):
    assert not facts._is_refused(str(tmp_path))
    OwnLog(str(tmp_path), 5, is_new=False).record_refusal("the reason", is_intact=is_intact)
    assert facts._is_refused(str(tmp_path)) != is_intact


@pytest.mark.parametrize("content", [b"", b'{"intact": tr', b"[]", b"\xff"])
def test_a_damaged_record_counts_as_a_refusal(facts, tmp_path, content):
    (tmp_path / REFUSED).write_bytes(content)
    assert facts._is_refused(str(tmp_path))


def test_the_running_release_is_that_of_the_members_process(facts, tmp_path):
    (tmp_path / "libexec").mkdir()
    (tmp_path / "release.json").write_text('{"version": "0.7.0"}')
    program = shutil.copy(shutil.which("cat"), tmp_path / "libexec")
    with subprocess.Popen([program], stdin=subprocess.PIPE) as process:
        state = {"ActiveState": "active", "MainPID": str(process.pid)}
        assert facts._unit(facts.MEMBER, state)["release"] == "0.7.0"
    assert facts._unit(facts.MEMBER, state)["release"] == "", "the process has just ended"
    assert facts._unit(facts.MEMBER, {"ActiveState": "inactive", "MainPID": "0"})["release"] == ""


def test_only_the_old_snapshots_of_upgrades_expire(facts, tmp_path):
    recovery = importlib.import_module(f"{facts.__package__}.recovery")
    new, old = "before-upgrade-0123456789ab.db", "before-upgrade-ba9876543210.db"
    others = {"before-upgrade-by-hand.db", f"{old}.copy", "2026-01-01T000000Z.db"}
    (tmp_path / new).touch()
    for name in (old, *others):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (0, 0))
    recovery._expire_snapshots(str(tmp_path))
    assert set(os.listdir(tmp_path)) == {new, *others}


def test_a_member_is_restarted_although_the_new_release_refuses_its_former_file(facts, tmp_path, monkeypatch):
    """Release 0.8.0 has accepted empty settings, and the file keeps them until the member has stopped."""
    member = importlib.import_module(f"{facts.__package__}.member")
    (config := tmp_path / "kvorum.toml").write_text(f'data-dir = "{tmp_path}"\naudit-log = ""\n')
    (tmp_path / "node.json").write_text(json.dumps({"data_dir": str(tmp_path)}))
    (tmp_path / "LOCK.raft").touch()
    monkeypatch.setattr(running_node, "UNIT_CONFIG", str(config))
    monkeypatch.setattr(running_node, "UNIT_NODES", str(tmp_path / "node.json"))

    def attempt(program, *words):
        return subprocess.CompletedProcess(words, main(list(words)), "", "")

    commands = []
    stand_ins = dict.fromkeys(("check_and_install", "put_config", "start"), lambda *_: None)
    stand_ins |= {"state": lambda unit: "active", "attempt": attempt, "run": lambda *words: commands.append(words)}
    for name, value in (stand_ins | {"CONFIG": str(config)}).items():
        monkeypatch.setattr(member, name, value)
    member.restart({"wait_seconds": 0}, {"guarded": True})
    assert commands == [("systemctl", "stop", member.MEMBER)]


def test_a_member_that_waits_for_disk_space_fails_its_start_at_once(facts, monkeypatch):
    member = importlib.import_module(f"{facts.__package__}.member")
    unit = {"ActiveState": "activating", "StatusText": space_wait.WAITING}
    monkeypatch.setattr(member, "units", lambda name: {name: unit})
    monkeypatch.setattr(member, "run", lambda *_: "")
    monkeypatch.setattr(member, "log", lambda _: "")
    with pytest.raises(member.Failure, match=space_wait.WAITING):
        member.start({"wait_seconds": 30}, {"quorum": True})


@pytest.mark.parametrize("answer", [Answer.YES, Answer.UNKNOWN, Answer.NO])
def test_a_guarded_removal_fails_only_if_the_quorum_needs_the_member(facts, monkeypatch, answer):
    steps = importlib.import_module(f"{facts.__package__}.steps")
    calls = []
    monkeypatch.setattr(steps, "attempt", lambda *words: subprocess.CompletedProcess(words, answer, "the links", ""))
    monkeypatch.setattr(steps, "ctl_variables", lambda _: {})
    monkeypatch.setattr(steps, "call", lambda _, step: calls.append(step["kind"]) or {})
    step = {"kind": "Remove", "says": "remove it", "remedy": "", "member": "1", "guarded": True}
    refusal = pytest.raises(steps.Failure, match=r"the links\n.*`kvorumctl member remove 1`")
    with refusal if answer is Answer.NO else contextlib.nullcontext():
        steps.execute({"steps": [step], "wait_seconds": 0})
    assert calls == ([] if answer is Answer.NO else ["Remove"])
