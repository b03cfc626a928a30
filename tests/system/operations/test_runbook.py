"""The procedures of the manual (docs/), run as they are written, on three or four "machines".

A machine is a loopback address and a directory that stands for /. In the commands, these replace 10.0.0.N and the paths
below /var and /etc. `systemctl` starts and stops the real programs, and `sudo -u kvorum` is left out. Each step says
whether its commands are for every machine or for one. The test makes the copies between machines that the runbook
leaves to the reader.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from tests.conftest import environment
from tests.support import manual
from tests.support.children import Child
from tests.support.etcds import etcd
from tests.support.manual import commands, steps
from tests.system.harness.cluster import eventually
from tests.system.operations.runbook import PROGRAMS, Machine
from tests.timing import HANG_SECONDS


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Machine]]:
    """Three with members, and a new one."""
    found = [Machine(number, tmp_path / f"machine{number}") for number in (1, 2, 3, 4)]
    with contextlib.ExitStack() as stack:
        for machine in found:
            for service in machine.services.values():
                stack.enter_context(service)
        yield found


def follow(title: str, machines: list[Machine]) -> dict[str, list[str]]:
    """Run a procedure. Returns what each command has printed, on each machine where it ran.

    Where a command lists the members, the reader lists these machines.
    """
    printed = {}
    members = ",".join(f"n{machine.number}=http://10.0.0.{machine.number}:2380" for machine in machines)
    for every, written in steps(title):
        command = re.sub(r"(?<=--initial-cluster )\S+", members, written)
        printed[command] = [machine.run(command) for machine in (machines if every else machines[:1])]
        if re.search("(start|enable --now) --no-block kvorum", command):
            for machine in machines:
                eventually(machine.healthy, what=f"{machine.address} healthy")
        copy_backups(machines)
    return printed


def copy_backups(machines: list[Machine]) -> None:
    for machine in machines[1:]:
        shutil.copytree(machines[0].root / "var/backups", machine.root / "var/backups", dirs_exist_ok=True)


@pytest.mark.soak
def test_from_etcd_to_kvorum_and_back_to_a_backup(tmp_path: Path, machines: list[Machine]) -> None:
    machines = machines[:3]
    client_urls = f"http://{machines[0].address}:2379"
    urls = {"listen-client-urls": client_urls, "advertise-client-urls": client_urls}
    machines[0].services["etcd"].enter_context(etcd(tmp_path, settings=urls))
    endpoints = f"--endpoints={client_urls}"
    for value in ("1", "2"):
        machines[0].run(f"etcdctl {endpoints} put from-etcd {value}")

    printed = follow("Migrate by snapshot", machines)
    assert any(output == ["from-etcd\n\n"] for output in printed.values())
    with kvorum.client(f"{machines[2].address}:2381", timeout=30) as client:
        value, meta = client.get("from-etcd")
        assert (value, meta.version, meta.mod_revision) == (b"2", 2, 3)
        client.put("before", "backup")
    for command in commands("Take a snapshot"):
        machines[0].run(command)
    copy_backups(machines)
    machines[0].run(f"etcdctl {endpoints} put after backup")

    printed = follow("Restore a backup", machines)
    checksums = [output for command, output in printed.items() if command.startswith("sha256sum")]
    assert [len({output.split()[0] for output in outputs}) for outputs in checksums] == [1]
    with kvorum.client(f"{machines[2].address}:2381", timeout=30) as client:
        assert [client.get(key)[0] for key in ("from-etcd", "before", "after")] == [b"2", b"backup", None]
        client.put("new", "x")
        assert client.get("new")[1].mod_revision > 10**9
    (hashes,) = (output[0] for command, output in printed.items() if "hashkv" in command)
    rows = [line.split("|") for line in hashes.splitlines() if ":2381" in line]
    assert (len(rows), len({row[2] for row in rows})) == (3, 1), hashes
    for title in ("Diagnose a problem", "Alerts", "Recover from a NOSPACE alarm"):
        machines[0].run("\n".join(["set -e", *commands(title)]))
    machines[0].run("systemctl stop kvorum")
    (export,) = commands("Export a stopped node")
    machines[0].run(f"{export} && kvorumctl snapshot status {export.split()[-1]}")


class Members:
    """The section "Replace a member", for a new member on the last machine."""

    def __init__(self, machines: list[Machine]) -> None:
        self.one, self.new = machines[0], machines[3]
        self.list, self.remove, self.add, self.start, self.replace = commands("Replace a member")

    def id(self, name: str) -> str:
        """The ID that a reader finds in the table, soon after the member has started."""

        def found() -> str:
            rows = [[cell.strip() for cell in line.split("|")] for line in self.one.run(self.list).splitlines()]
            return next((row[1] for row in rows if len(row) > 3 and row[3] == name), "")

        return eventually(found, what=f"{name} in the table")

    def begin(self, printed: str) -> dict[str, str]:
        """Steps 3 and 4 with the printed settings. Returns them."""
        found = re.findall('^KVORUM_(.*)="(.*)"$', printed, re.M)
        settings = {name.lower().replace("_", "-"): text for name, text in found}
        assert settings.pop("initial-advertise-peer-urls") == f"http://{self.new.address}:2380"
        file = self.new.root / "etc/kvorum/kvorum.toml"
        others = [line for line in file.read_text().splitlines() if line.split(" =")[0] not in settings]
        file.write_text("\n".join([*others, *(f'{name} = "{text}"' for name, text in settings.items())]))
        self.new.run(self.start)
        eventually(self.new.healthy, what="the new member healthy")
        return settings

    def replace_working(self, name: str) -> None:
        """Start the new member as soon as the command has printed its settings."""
        command = self.one.here(self.replace.replace("ID", self.id(name)))
        with Child(command, shell=True, env=environment(PATH=PROGRAMS), stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            printed = "".join(iter(process.stdout.readline, 'KVORUM_INITIAL_CLUSTER_STATE="existing"\n'))
            self.begin(f'{printed}KVORUM_INITIAL_CLUSTER_STATE="existing"\n')
            process.communicate(timeout=HANG_SECONDS)
            assert process.returncode == 0

    def lose(self) -> None:
        """The new machine gets an empty disk."""
        self.new.services["kvorum"].close()
        shutil.rmtree(self.new.root / "var/lib/kvorum/data")


@pytest.fixture
def members(machines: list[Machine]) -> Members:
    for machine in machines[:3]:
        machine.run("systemctl start kvorum")
    for machine in machines[:3]:
        eventually(machine.healthy, what=f"{machine.address} healthy")
    return Members(machines)


@pytest.mark.soak
def test_a_working_member_is_replaced(members: Members) -> None:
    members.replace_working("n3")
    with kvorum.client(f"{members.new.address}:2381", timeout=30) as client:
        eventually(lambda: {member.name for member in client.members} == {"n1", "n2", "n4"}, what="n4 instead of n3")


@pytest.mark.soak
def test_members_are_replaced_removed_and_added(members: Members) -> None:
    one = members.one
    members.replace_working("n3")

    add, remove = commands("Add or remove members")
    one.run(remove.replace("ID", members.id("n4")))
    members.lose()
    members.begin(one.run(add))

    members.lose()
    one.run(members.remove.replace("ID", members.id("n4")))
    settings = members.begin(one.run(members.add))
    expected = tomllib.loads(members.new.here(manual.settings("Replace a member")))
    for found in (settings, expected):
        found["initial-cluster"] = ",".join(sorted(found["initial-cluster"].split(",")))
    assert settings == expected
    with kvorum.client(f"{members.new.address}:2381", timeout=30) as client:
        eventually(lambda: {member.name for member in client.members} == {"n1", "n2", "n4"}, what="n4 has started")


@pytest.mark.soak
def test_a_backup_is_restored_after_a_replacement(machines: list[Machine]) -> None:
    for machine in machines[:3]:
        machine.run("systemctl start kvorum")
    for machine in machines[:3]:
        eventually(machine.healthy, what=f"{machine.address} healthy")
    one = machines[0]
    Members(machines).replace_working("n3")
    machines = [*machines[:2], machines[3]]
    one.run("kvorumctl --endpoints=10.0.0.1:2381 put k v")
    one.run("kvorumctl --endpoints=10.0.0.1:2381 snapshot save /var/backups/kvorum.db")
    copy_backups(machines)
    for machine in machines:
        restore = "kvorum snapshot restore /var/backups/kvorum.db --config-file /etc/kvorum/kvorum.toml --data-dir new"
        assert "Give the flag --initial-cluster" in machine.run(f"! {restore} 2>&1")

    follow("Restore a backup", machines)
    with kvorum.client(f"{machines[2].address}:2381", timeout=30) as client:
        assert client.get("k")[0] == b"v"
        assert sorted(member.name for member in client.members) == ["n1", "n2", "n4"]
