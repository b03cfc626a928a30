"""Runs `make deploy` in a copy of the Makefile and ops/deploy.sh, with a stand-in for Ansible."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
STAND_INS = {
    "ops/develop.sh": "",
    ".venv/bin/python": f'exec {shlex.quote(sys.executable)} -S "$@"',
    ".venv/bin/ansible-inventory": """echo '"kvorum_package"'""",
    ".venv/bin/ansible-playbook": r"""printf '%s\n' "$@" > arguments""",
}


class Make:
    def __init__(self, directory):
        self.directory = directory
        for name, script in STAND_INS.items():
            self.install(name, script)
        for name in ("Makefile", "ops/deploy.sh"):
            shutil.copy(ROOT / name, directory / name)
        (directory / "hosts.yml").touch()

    def install(self, name, script):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def __call__(self, words, **inherited):
        """Returns the error of `make deploy WORDS` or "", and the arguments of ansible-playbook if that has run."""
        command = ["make", "deploy", "INVENTORY=hosts.yml", *shlex.split(words)]
        environment, passed = {"PATH": os.environ["PATH"], **inherited}, self.directory / "arguments"
        done = subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True, timeout=60)
        error = done.stderr if done.returncode else ""
        arguments = passed.read_text().splitlines() if passed.exists() else []
        return error, arguments
