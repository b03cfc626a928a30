"""Unattended upgrades of the Debian package, and `can-stop`, on booted machines."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
from tests.releases.trees import NEWEST, VERSIONS
from tests.system.harness.cluster import eventually
from tests.system.harness.deploying import claim_release
from tests.system.harness.machines import booted
from tests.system.harness.packages import built, previous_package

pytestmark = [pytest.mark.soak, pytest.mark.machine]

CONFIG, UPGRADE = "/etc/kvorum/kvorum.toml", "dpkg -i /var/tmp/kvorum.deb"
GO_BACK = "dpkg -i /var/tmp/old.deb"
PREVIOUS = VERSIONS[NEWEST]
SEEN_VERSION = "readlink /proc/$(systemctl show -P MainPID kvorum)/exe"


def set_up(machines, settings=""):
    """Members of the previous release. Their native ports are on loopback, as by default.

    `settings` are further lines for their files, with {address} for the machine's.
    """
    members = ",".join(f"{one.name}=http://{one.address}:2380" for one in machines)
    for one in machines:
        one.copy(previous_package(), "/var/tmp/old.deb")
        one.run(GO_BACK)
        own = f'name = "{one.name}"\nlisten-peer-urls = "http://{one.address}:2380"\n'
        one.write(CONFIG, f'{own}initial-cluster = "{members}"\n{settings.format(address=one.address)}')
        one.run("systemctl enable --now --no-block kvorum")
    package = built("deb")
    for one in machines:
        one.copy(package, "/var/tmp/kvorum.deb")
        eventually(lambda one=one: one.state("kvorum") == "active", what="the member serves")


def refused(machine, command, reason):
    done = machine.attempt(command)
    assert done.returncode, done.stdout
    assert reason in done.stdout, done.stdout
    return done.returncode


def test_a_cluster_keeps_its_quorum():
    with booted(3) as machines:
        set_up(machines)
        first, second, third = machines
        first.run("kvorumctl put k v; kvorumctl user add root:secret; kvorumctl auth enable")
        settings, node = first.run(f"cat {CONFIG}"), first.pid("kvorum")

        third.run("systemctl stop kvorum")
        refused(first, UPGRADE, "the member was not restarted")
        assert first.pid("kvorum") == node
        assert PREVIOUS in first.run(SEEN_VERSION), "it keeps its own files"
        first.run("test -e /run/kvorum/restart-needed; kvorumctl --user root:secret put k w")
        third.run(UPGRADE)
        assert third.state("kvorum") == "inactive", "a member that was stopped stays so"
        assert "down already" in third.run("kvorum can-stop")
        third.run("systemctl start kvorum")
        first.run("dpkg --configure -a; test ! -e /run/kvorum/restart-needed")
        assert kvorum.__version__ in first.run(SEEN_VERSION)
        assert first.run(f"cat {CONFIG}") == settings
        assert "can stop" in second.run(UPGRADE)

        slow = "kvorum can-stop -- sh -c 'echo at $(date +%s.%N); systemctl restart kvorum; echo at $(date +%s.%N)'"
        with ThreadPoolExecutor() as pool:
            printed = list(pool.map(lambda one: one.run(slow), machines))
        turns = sorted([float(at) for at in re.findall(r"^at (\S+)", text, re.M)] for text in printed)
        assert turns[0][1] < turns[1][0] < turns[1][1] < turns[2][0], "one after the other"
        assert "found 0 leases" in first.run("kvorumctl --user root:secret lease list")
        assert refused(first, "runuser -u nobody -- kvorum can-stop", "unknown") == 1

        previous = "/opt/kvorum/previous/install"
        new = kvorum.__version__
        for command, version in ((GO_BACK, PREVIOUS), (UPGRADE, new), (previous, PREVIOUS), (previous, new)):
            first.run(command)
            first.await_release("kvorum", version)
            assert first.run("kvorumctl --user root:secret get k") == "k\nw\n"


def test_old_members_are_upgraded_only_when_all_are_stopped():
    with booted(3) as machines:
        set_up(machines, 'listen-client-urls = "http://{address}:2379"\n')
        first, second, third = machines
        first.run("kvorumctl put k v")
        claim_release(third, "0.7.0")

        refused(third, UPGRADE, "this machine runs 0.7.0")
        assert third.run("dpkg-query -Wf='${Version} ${Status}' kvorum") == f"{PREVIOUS} install ok installed"
        refused(first, UPGRADE, "host3 runs 0.7.0, but a rolling upgrade starts from 0.8.0")
        first.run(GO_BACK)
        second.run("systemctl stop kvorum")
        refused(second, UPGRADE, "host3 runs 0.7.0")
        for one in machines:
            assert kvorum.__version__ not in one.run("ls /opt/kvorum/releases")

        for command in ("systemctl stop kvorum", UPGRADE, "systemctl start --no-block kvorum"):
            for one in machines:
                one.run(command)
        for one in machines:
            eventually(lambda one=one: one.state("kvorum") == "active", what="the member serves")
            assert kvorum.__version__ in one.run(SEEN_VERSION)
            assert one.run("kvorumctl get k") == "k\nv\n"


def test_a_single_member_and_its_failures():
    with booted(1) as (machine,):
        set_up([machine])
        machine.run("kvorumctl put k v")
        settings, node = machine.run(f"cat {CONFIG}"), machine.pid("kvorum")

        machine.run(f"KVORUM_RESTART=no {UPGRADE}")
        assert refused(machine, "kvorum can-stop", "only voter") == 11
        assert refused(machine, "kvorumctl member can-stop host1", "only voter") == 11
        machine.write(CONFIG, f"{settings}heartbeat-interval = 0\n")
        refused(machine, UPGRADE, "refuses its settings")
        refused(machine, "KVORUM_RESTART=never dpkg --configure -a", "must be no or force")
        assert machine.pid("kvorum") == node
        assert PREVIOUS in machine.run(SEEN_VERSION), "also after a second upgrade"

        machine.write(CONFIG, settings)
        machine.write("/etc/systemd/system/kvorum.service.d/a.conf", "[Service]\nEnvironment=KVORUM_NONSENSE=1\n")
        for _ in range(2):
            refused(machine, "dpkg --configure -a", "does not serve after its restart")
        machine.run("rm -r /etc/systemd/system/kvorum.service.d; dpkg --configure -a")
        assert machine.run("kvorumctl get k") == "k\nv\n"

        machine.run("touch /opt/kvorum/pyvenv.cfg")
        for command in (UPGRADE, "/opt/kvorum/current/install"):
            refused(machine, command, "Install 0.8.0 first")
        machine.run("rm /opt/kvorum/pyvenv.cfg")

        machine.run(f"dpkg -r kvorum; test ! -e /opt/kvorum; {UPGRADE}")
        assert machine.run(f"cat {CONFIG}") == settings
        machine.run(f"dpkg -P kvorum; test ! -e {CONFIG}; {UPGRADE}; cmp {CONFIG} /usr/share/kvorum/kvorum.toml")
