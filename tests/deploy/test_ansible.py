"""`make deploy` with the real Ansible, up to the point at which it would contact a host."""

import os
import select
import shlex
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from tests.deploy.make import ROOT, Make
from tests.timing import HANG_SECONDS, eventually

ASKING_PLUGIN = """
from ansible.plugins.action import ActionBase
from ansible_collections.kvorum.cluster.plugins.action import converge

class ActionModule(ActionBase):
    def run(self, tmp=None, task_vars=None):
        with open("answer", "w") as file:
            print(converge._prompt("Which name?"), file=file)
        return {}
"""


@pytest.fixture
def make(tmp_path):
    make = Make(tmp_path)
    (tmp_path / "ops/ansible").symlink_to(ROOT / "ops/ansible")
    (tmp_path / "hosts.yml").write_text("all: {hosts: {db1.invalid: {kvorum_retire: true}}}\n")
    return make


def use_ansible(make, arguments):
    program = shlex.quote(str(Path(sys.executable).with_name("ansible-playbook")))
    make.install(".venv/bin/ansible-playbook", f"ANSIBLE_HOME=$PWD/home exec {program} {arguments} >&2")


def test_the_option_of_one_run_is_refused_only_in_the_inventory(make):
    use_ansible(make, '"$@"')
    assert "kvorum_retire applies to one run" in make("PACKAGE=/missing.deb")[0]
    assert "/missing.deb: No such file" in make("PACKAGE=/missing.deb RETIRE=no")[0]


def test_a_run_whose_output_is_in_a_pipe_asks_at_the_terminal(make, tmp_path):
    (tmp_path / "action_plugins").mkdir()
    (tmp_path / "action_plugins/ask.py").write_text(ASKING_PLUGIN)
    (tmp_path / "ask.yml").write_text("- {hosts: localhost, gather_facts: false, tasks: [ask: {}]}\n")
    use_ansible(make, "--inventory hosts.yml ask.yml")
    keyboard, terminal = os.openpty()
    command = ["setsid", "--ctty", "sh", "-c", "make deploy INVENTORY=hosts.yml RESTORE=/a.db 2>&1 | cat > log"]
    streams = {"stdin": terminal, "stdout": terminal, "stderr": terminal}
    with subprocess.Popen(command, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, **streams) as process:
        try:
            assert select.select([keyboard], [], [], HANG_SECONDS)[0], (tmp_path / "log").read_text()
            assert os.read(keyboard, 1000).startswith(b"Which name?")

            def has_ended():
                if not termios.tcgetattr(terminal)[3] & termios.ICANON:  # Ansible discards what was typed too early
                    os.write(keyboard, b"hosts\r")
                return process.poll() is not None

            eventually(has_ended)
        finally:
            os.close(keyboard)
            os.close(terminal)
    assert (tmp_path / "answer").read_text() == "hosts\n"
