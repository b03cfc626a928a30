"""The manual's "Change the addresses", run as it is written on the machines of runbook.py, while clients write."""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from kvorum import errors
from tests.conftest import environment
from tests.support import manual
from tests.system.harness.cluster import eventually
from tests.system.operations.runbook import NET, PROGRAMS, Machine

pytestmark = pytest.mark.soak
CONFIG = "etc/kvorum/kvorum.toml"
CERTIFY, MOVE, CHECK = manual.blocks(manual.section("Change the addresses"), "sh")


class MovingMachine(Machine):
    """One that also has the address 10.0.1.N, which is 10.0.0.10N here."""

    def here(self, text: str) -> str:
        return super().here(text.replace("10.0.1.", "10.0.0.10"))

    def own(self, text: str) -> str:
        """The manual's text about n1, as the reader adapts it to this machine."""
        text = re.sub(r"\bn1\b", f"n{self.number}", text)
        return re.sub(r"(10\.0\.[01])\.1\b", rf"\1.{self.number}", text)

    def script(self, block: str) -> str:
        """Run a block in which `systemctl` may be part of another command. Returns what it prints."""
        stand_in = self.root / "systemctl"
        stand_in.write_text('#!/bin/sh\necho "systemctl $*"\nread -r done\n')
        stand_in.chmod(0o755)
        printed = ""
        with subprocess.Popen(
            ["sh", "-ec", self.here(block)],
            cwd=self.root,
            env=environment(PATH=f"{self.root}:{PROGRAMS}"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as shell:
            assert shell.stdin is not None
            assert shell.stdout is not None
            for line in shell.stdout:
                printed += line
                if line.startswith("systemctl "):
                    self.start(line.strip())
                    print(file=shell.stdin, flush=True)
        assert shell.returncode == 0, printed
        return printed

    def start(self, command: str = "systemctl restart kvorum") -> None:
        """Like systemctl, wait until the member is ready."""
        readies = self.log().count("ready to serve")
        self.run(command)
        eventually(lambda: self.log().count("ready to serve") > readies, what=f"n{self.number} ready")

    def log(self) -> str:
        path = self.root / "log"
        return path.read_text() if path.exists() else ""

    def edit(self, old: str, new: str) -> None:
        path = self.root / CONFIG
        path.write_text(re.sub(old, self.here(new), path.read_text()))

    def id(self, endpoint: str) -> str:
        listed = self.run(f"kvorumctl --endpoints={endpoint} member list")
        return str(re.findall(rf"^(\w+), started, n{self.number},", listed, re.M)[0])


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[MovingMachine]]:
    found = [MovingMachine(number, tmp_path / f"machine{number}") for number in (1, 2, 3)]
    with contextlib.ExitStack() as stack:
        for machine in found:
            stack.callback(lambda machine=machine: print(machine.log()[-4000:]))
            stack.enter_context(machine.services["kvorum"])
        yield found


def start_all(machines: list[MovingMachine]) -> None:
    with ThreadPoolExecutor(len(machines)) as pool:
        list(pool.map(MovingMachine.start, machines))


def certify(machines: list[MovingMachine], issue: str, directory: str) -> None:
    """Run the block `issue` for each member on the first machine, and install the files from `directory`."""
    first = machines[0]
    for machine in machines:
        first.script(machine.own(issue).replace("--host ", "--host 127.0.0.1,"))  # all connect from there
        shutil.copytree(first.root / machine.own(directory), machine.root / "etc/kvorum", dirs_exist_ok=True)


def encrypt(machines: list[MovingMachine]) -> None:
    authorities, issue, _, client = manual.blocks(manual.section("Create certificates"), "sh")
    machines[0].script(authorities + client)
    certify(machines, issue, "n1")
    for machine in machines:
        settings = manual.settings("Encrypt the etcd API") + manual.settings("Encrypt peer traffic")
        machine.edit(r"listen-client-urls.*\n", machine.own(settings))
        machine.edit(r"http(?=://[^:]*:2380)", "https")


@contextlib.contextmanager
def writing(client: kvorum.Client, prefix: str) -> Iterator[list[Exception]]:
    """Put new keys during the block, and check that the acknowledged ones exist. Yields the failures."""
    over = threading.Event()
    failures: list[Exception] = []

    def write() -> set[bytes]:
        written = set()
        while not over.wait(0.02):
            key = f"{prefix}{len(written) + len(failures)}".encode()
            try:
                client.put(key, "1")
                written.add(key)
            except errors.KvorumError as error:
                failures.append(error)
        return written

    with client, ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield failures
        finally:
            over.set()
        assert set() < writer.result() <= {meta.key for _, meta in client.get_prefix(prefix)}


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_all_members_move_and_no_write_fails(machines: list[MovingMachine], scheme: str) -> None:
    first = machines[0]
    tls = {}
    if scheme == "https":
        encrypt(machines)
        files = {"ca_cert": "clients-ca.pem", "cert_cert": "ada.pem", "cert_key": "ada.key"}
        tls = {option: str(first.root / name) for option, name in files.items()}
    start_all(machines)
    hosts = [f"{NET}{number}" for number in (1, 2, 3, 101, 102, 103)]
    native = kvorum.client([f"{host}:2381" for host in hosts], timeout=30)
    grpc = kvorum.client([f"{scheme}://{host}:2379" for host in hosts], timeout=30, **tls)
    with writing(native, "native/") as native_failures, writing(grpc, "grpc/") as grpc_failures:
        if scheme == "https":
            certify(machines, CERTIFY, "moved/n1")
        for machine in machines:
            id = machine.id(machine.own("10.0.0.1:2381"))
            move = machine.own(MOVE).replace("ID", id).replace("http:", f"{scheme}:")
            machine.script(move.replace("can-stop", f"can-stop --config-file /{CONFIG}"))
        first.script(CHECK)
    assert (native_failures, grpc_failures) == ([], [])
    listed = first.run("kvorumctl --endpoints=10.0.1.1:2381 member list")
    assert set(re.findall(r"//([\d.]+):", listed)) == set(hosts[3:])
    first.start()
    assert not any("is ignored" in machine.log() for machine in machines)


def test_all_addresses_have_already_changed(machines: list[MovingMachine]) -> None:
    first = machines[0]
    start_all(machines)
    first.run("kvorumctl --endpoints=10.0.0.1:2381 put before 1")
    for machine in machines:
        machine.run("systemctl stop kvorum")
    for machine in machines:
        machine.script(machine.own(MOVE.splitlines()[0]))

    settings = (first.root / CONFIG).read_text()
    (first.root / CONFIG).write_text(settings + manual.settings("Continue after the loss of the majority"))
    first.start()
    (first.root / CONFIG).write_text(settings)
    ctl = "kvorumctl --endpoints=10.0.1.1:2381"
    first.run(f"{ctl} member update {first.id('10.0.1.1:2381')} --peer-urls=http://10.0.1.1:2380")
    for machine in machines[1:]:
        printed = first.run(f"{ctl} member add {machine.own('n1 --peer-urls=http://10.0.1.1:2380')}")
        (members,) = re.findall(r"INITIAL_CLUSTER=(.*)", printed)
        machine.edit("initial-cluster =.*", f'initial-cluster = {members}\ninitial-cluster-state = "existing"')
        shutil.rmtree(machine.root / "var/lib/kvorum/data")
        machine.start()
    first.script(CHECK)
    assert first.run("kvorumctl --endpoints=10.0.1.3:2381 get before") == "before\n1\n"
