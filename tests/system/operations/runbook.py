"""A machine on which the commands of the manual run as they are written."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from cluster.runtime.exits import Exit
from tests.conftest import environment
from tests.support import manual
from tests.support.etcds import binary
from tests.timing import HANG_SECONDS

NET = f"127.{os.getpid() % 200 + 10}.{os.getpid() // 200 % 250}."
"""The first bytes of the machines' addresses. No other test listens there, so the ports can be those of the runbook."""
PROGRAMS = f"{Path(sys.executable).parent}:{Path(binary('etcdctl')).parent}:{os.environ['PATH']}"


class Machine:
    """One that has the runbook's settings."""

    def __init__(self, number: int, root: Path) -> None:
        self.number, self.address, self.root = number, f"{NET}{number}", root
        self.services = {"kvorum": contextlib.ExitStack(), "etcd": contextlib.ExitStack()}
        for directory in ("etc/kvorum", "var/backups", "var/lib/kvorum"):
            (root / directory).mkdir(parents=True)
        listening, members = manual.settings("Set up three machines").split("initial-cluster", 1)
        listening = listening.replace('"n1"', f'"n{number}"').replace("//10.0.0.1", f"//10.0.0.{number}")
        (root / "etc/kvorum/kvorum.toml").write_text(self.here(f"{listening}initial-cluster{members}"))

    def here(self, text: str) -> str:
        return re.sub(r"(?<![\w/])/(?=var/|etc/)", f"{self.root}/", text.replace("10.0.0.", NET))

    def run(self, command: str) -> str:
        """Run it and return what it prints."""
        if service := re.fullmatch(
            r"systemctl (start|stop|restart|(?:en|dis)able --now)(?: --no-block)? (kvorum|etcd)", command
        ):
            self.services[service[2]].close()
            if service[1] in ("start", "restart", "enable --now"):
                assert service[2] == "kvorum"
                self.services["kvorum"].enter_context(self.node())
            return ""
        words = self.here(command.removeprefix("sudo -u kvorum "))
        done = subprocess.run(
            words,
            shell=True,
            cwd=self.root,
            env=environment(PATH=PROGRAMS),
            capture_output=True,
            text=True,
            timeout=HANG_SECONDS,
        )
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    @contextlib.contextmanager
    def node(self) -> Iterator[None]:
        command = ["kvorum", "node", "--config-file", str(self.root / "etc/kvorum/kvorum.toml")]
        with open(self.root / "log", "ab") as log:
            process = subprocess.Popen(
                command, cwd=self.root, env=environment(PATH=PROGRAMS), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield
        finally:
            process.terminate()
            assert process.wait(HANG_SECONDS) in (0, Exit.REMOVED), (self.root / "log").read_text()

    def healthy(self) -> bool:
        with urllib.request.urlopen(f"http://{self.address}:2384/health", timeout=5) as answer:
            return bool(answer.status == 200)
