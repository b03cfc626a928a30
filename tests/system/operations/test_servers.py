"""kvorum on servers: the packages on bare Debian machines with systemd (tests/system/harness/machines.py).

The machines have no compiler, no clone, and no network but their own. The commands are those of the manual (docs/).
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from pathlib import Path

import pytest

import kvorum
from native.prerequisites import PYTHON
from tests.releases.trees import NEWEST, VERSIONS
from tests.support import manual, pythons
from tests.support.manual import commands, steps
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.deploying import writing
from tests.system.harness.machines import DEBIAN_13, SUITES, Machine, booted
from tests.system.harness.packages import built, previous_tarball

pytestmark = [pytest.mark.soak, pytest.mark.machine]

AS_ANOTHER_RELEASE = """cd /opt/kvorum; old=$(readlink current) new=releases/0.0.0-$(date +%s%N)
mv $old $new; ln -sfn $new current; sed -i "s|${old#*/}|${new#*/}|" $new/release.json; systemctl restart kvorum"""
"""Renames the installed release, so that the same archive is an upgrade."""


@pytest.fixture(scope="module")
def package() -> Path:
    return built("dist")


def here(text: str, machines: list[Machine]) -> str:
    """The runbook's addresses are those of these machines."""
    return re.sub(r"10\.0\.0\.(\d)", lambda found: machines[int(found[1]) - 1].address, text)


def check_manual(machine: Machine) -> None:
    """The alerts lead to the runbook, and the manual's links to the dashboards and the rules."""
    rules = machine.run("cat /usr/share/kvorum/prometheus/rules.yml")
    (runbook,) = set(re.findall(r"runbook_url: (\S+)#", rules))
    assert runbook == "/usr/share/doc/kvorum/docs/monitoring.md"
    machine.run(f"test -s {runbook} && test -s /usr/share/kvorum/grafana/overview.json")
    machine.run("cd /usr/share/doc/kvorum && ls README.md ops/grafana/node.png ops/prometheus/rules.yml")


def goes_to_the_previous_release_and_upgrades(machines: list[Machine]) -> None:
    for machine in machines:  # as an upgrade from that release leaves it
        machine.copy(previous_tarball(), "/var/tmp/old.tar.gz")
        machine.run("mkdir /opt/old && tar -xf /var/tmp/old.tar.gz -C /opt/old && rm /var/tmp/old.tar.gz")
        machine.run("export KVORUM_RESTART=no; /opt/old/*/install && /opt/kvorum/previous/install && rm -r /opt/old")
    with writing(kvorum.Client([f"{machine.address}:2381" for machine in machines], timeout=30)):
        for machine in machines:
            machine.run("/opt/kvorum/previous/install")
            machine.await_release("kvorum", VERSIONS[NEWEST])
        for machine in machines:
            for command in commands("Upgrade"):
                machine.run(here(command, machines))
            machine.await_release("kvorum", kvorum.__version__)


def test_three_machines_from_nothing_to_the_loss_of_one(package: Path, tmp_path: Path) -> None:
    """The sections of the runbook."""
    settings = manual.settings("Set up three machines")
    make, install, start, check = commands("Set up three machines")
    assert make == "make dist"
    with booted(4, SUITES) as all_machines:
        machines, spare = all_machines[:3], all_machines[3]
        for number, machine in enumerate(all_machines, 1):
            machine.copy(package, "/var/tmp/kvorum.tar.gz")
            machine.run(install)
            own, members = settings.split("initial-cluster", 1)
            own = own.replace('"n1"', f'"n{number}"').replace("10.0.0.1", f"10.0.0.{number}")
            machine.write("/etc/kvorum/kvorum.toml", here(f"{own}initial-cluster{members}", all_machines))
        check_manual(spare)
        for machine in machines:
            machine.run(start)
        for machine in machines:
            eventually(lambda machine=machine: machine.state("kvorum") == "active", what="the member serves")
        assert machines[0].run(here(check, machines)).count("is healthy") == 3

        machines[1].run(f"kvorumctl --endpoints={machines[1].address}:2381 put greeting early")
        for command in commands("Schedule daily backups"):
            shown = machines[0].run(here(command, machines))
        (backup,) = re.findall(r"\S+\.db", shown)
        assert "HASH" in machines[0].run(f"kvorumctl snapshot status /var/lib/kvorum/backups/{backup} -w table")
        saved = tmp_path / "kvorum.db"
        saved.write_bytes(b64decode(machines[0].run(f"base64 /var/lib/kvorum/backups/{backup}")))

        goes_to_the_previous_release_and_upgrades(machines)

        write = f"kvorumctl --endpoints={machines[1].address}:2381 put greeting"
        machines[1].run(f"{write} late")
        for machine in machines:
            machine.copy(saved, "/var/backups/kvorum.db")
        for every, command in steps("Restore a backup"):
            command = here(command, machines).replace("sudo -u kvorum", "runuser -u kvorum --")
            for machine in machines if every else machines[:1]:
                machine.run(command)
            if "start --no-block" in command:
                for machine in machines:
                    eventually(lambda machine=machine: machine.state("kvorum") == "active", what="the member serves")
        assert machines[2].run(write.replace("put", "get")) == "greeting\nearly\n"

        show, remove, add, begin, _ = (here(command, all_machines) for command in commands("Replace a member"))
        machines[2].run("systemctl stop kvorum")
        (lost,) = re.findall(r"\| *([0-9a-f]+) \|[^|]*\| *n3 \|", machines[0].run(show))
        machines[0].run(remove.replace("ID", lost))
        printed = dict(re.findall('^KVORUM_(.*)="(.*)"$', machines[0].run(add), re.M))
        text = spare.run("cat /etc/kvorum/kvorum.toml").split("initial-cluster")[0]
        for name in ("INITIAL_CLUSTER", "INITIAL_CLUSTER_STATE"):
            text += f'{name.lower().replace("_", "-")} = "{printed[name]}"\n'
        spare.write("/etc/kvorum/kvorum.toml", text)
        spare.run(begin)
        spare.run("systemctl is-enabled kvorum")
        assert spare.run(f"kvorumctl --endpoints={spare.address}:2381 get greeting") == "greeting\nearly\n"
        assert machines[0].run(here(check, machines)).count("is healthy") == 3


def goes_back_and_forth(machine: Machine) -> None:
    install = "/var/tmp/kvorum/ops/install"

    def running(unit: str = "kvorum") -> str:
        return machine.run(f"readlink /proc/{machine.pid(unit)}/exe").split("/")[4]

    node, release = machine.pid("kvorum"), running()
    machine.run(install)
    assert machine.pid("kvorum") == node, "nothing was new, so the node was not restarted"
    machine.run(AS_ANOTHER_RELEASE)
    older = running()
    machine.run(f"KVORUM_RESTART=no {install}; test -e /run/kvorum/restart-needed")
    assert running() == older
    machine.run(f"{install}; test ! -e /run/kvorum/restart-needed")
    assert running() == release
    machine.run("/opt/kvorum/previous/install")
    assert running() == older
    eventually(lambda: machine.pid("kvorum-continuous-backup") and running("kvorum-continuous-backup") == older)
    machine.run("/opt/kvorum/previous/install")
    assert running() == release
    machine.run(f"{AS_ANOTHER_RELEASE}; {install}")
    assert older not in machine.run("ls /opt/kvorum/releases"), "it is neither the current nor the previous release"


def test_the_wheels_serve_without_a_compiler() -> None:
    with booted(1) as (machine,):
        machine.copy(pythons.portable(PYTHON), "/opt/python")  # Debian's is too old
        machine.run("mkdir /var/tmp/wheels; /opt/python/bin/python -m venv --without-pip /var/tmp/venv")
        for wheel in built("wheel").parent.glob("*.whl"):
            machine.copy(wheel, "/var/tmp/wheels")
        pip = "cd /var/tmp/wheels; /var/tmp/venv/bin/python $(echo pip-*.whl)/pip install --no-index --find-links ."
        machine.run(f"{pip} 'kvorum-server[age,s3]'")
        program = (
            "from kvorum import testing\nwith testing.cluster() as one: one.client().put('a', 'b'); print(one.log())"
        )
        machine.write("/var/tmp/trial.py", program)
        assert "running compiled" in machine.run("/var/tmp/venv/bin/python /var/tmp/trial.py")


def test_one_node_from_its_installation_to_its_end(package: Path) -> None:
    """ops/install: twice, back and forth, with a node that hangs in between, and away again."""
    with booted(1, [DEBIAN_13]) as (machine,):
        machine.run("mkdir -p /var/tmp/kvorum/build/packages")
        machine.copy(ROOT / "ops", "/var/tmp/kvorum")
        machine.copy(package, "/var/tmp/kvorum/build/packages")
        machine.run("umask 077; /var/tmp/kvorum/ops/install && systemctl enable --now kvorum")
        assert "running compiled" in machine.run("journalctl --unit kvorum")
        check_manual(machine)
        machine.run("kvorumctl put greeting hello")
        machine.run("/opt/kvorum/bin/python -c 'import boto3'")
        recipient = machine.run("kvorumctl backup keygen /var/tmp/backup.key 2> /dev/null").strip()
        machine.write("/etc/kvorum/continuous-backup.env", f"BACKUP_OPTIONS=--age-recipient {recipient}\n")
        machine.run(*commands("Run the backup agent under systemd"))
        listing = "kvorumctl backup list /var/lib/kvorum/archive || true"
        eventually(lambda: "complete, encrypted" in machine.run(listing), what="the first snapshot in the archive")
        goes_back_and_forth(machine)

        machine.write("/etc/systemd/system/kvorum.service.d/watchdog.conf", "[Service]\nWatchdogSec=3\n")
        machine.run("systemctl daemon-reload; systemctl restart kvorum")
        hanging = machine.pid("kvorum")
        pids = json.loads(machine.run("cat /var/lib/kvorum/default.kvorum/pids.json"))
        machine.run(f"kill -STOP {pids['apply']}")
        eventually(lambda: machine.state("kvorum") == "active" and machine.pid("kvorum") != hanging, what="a new node")
        assert "apply made no progress for 1 s" in machine.run("journalctl --unit kvorum")

        machine.run("rm -r /etc/systemd/system/kvorum.service.d; systemctl daemon-reload; systemctl restart kvorum")
        assert machine.run("kvorumctl get greeting") == "greeting\nhello\n"
        machine.run("/var/tmp/kvorum/ops/install --uninstall")
        assert machine.run("ls /opt /etc/kvorum /var/lib/kvorum").split() == [
            *("/etc/kvorum:", "continuous-backup.env", "kvorum.toml", "/opt:"),
            *("/var/lib/kvorum:", "archive", "default.kvorum"),
        ]
        machine.run("/var/tmp/kvorum/ops/install --uninstall --purge")
        left = machine.run(
            "ls /etc /opt /var/lib /usr/local/bin /etc/systemd/system /usr/share /usr/share/doc; cat /etc/passwd"
        )
        assert "kvorum" not in left
