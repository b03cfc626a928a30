"""The playbook (docs/install/deploy.md) on booted machines. Each stage begins with the cluster that the one before has
left."""

import json
import re
import shutil
import time

import pytest

import kvorum
from cluster.certificates import issuing, reading
from tests.releases.trees import NEWEST, VERSIONS
from tests.system.harness.cluster import eventually
from tests.system.harness.deploying import Operator, claim_release, interrupt, offer_prometheus, restarted, writing
from tests.system.harness.machines import ADMIN, DEBIAN_11, DEBIAN_12, DEBIAN_13, booted
from tests.system.harness.packages import built, previous_package, previous_playbook, previous_tarball
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.machine]


def refuses_unsuitable_hosts(operator):
    first, second, _ = operator.members
    second.power_off()
    assert "not founded while a host is unreachable" in operator.deploy(fails=True)
    second.power_on()
    first.run("systemd-run --unit=squatter python3 -m http.server 2379")
    assert "host1: another program listens on port 2379" in operator.deploy(fails=True)
    first.run("systemctl stop squatter")
    assert "start host3 as a founding member" in operator.deploy("--check")
    assert not operator.secrets.exists()
    assert first.attempt("test -e /opt/kvorum").returncode


def founds(operator):
    operator.variables["kvorum_users"] = {"app": {"readwrite": "/app/"}}
    interrupt(operator, "as a founding member")
    assert "$ kvorumctl get greeting greeting hello" in operator.deploy("-vvv")
    operator.check_healthy()
    assert operator.secrets.stat().st_mode & 0o777 == 0o700
    done = operator.shell("kvorumctl put /app/a 1; etcdctl get /app/a; kvorumctl put /other 1", "app")
    assert (done.stdout.split(), done.stderr.count("\n")) == (["OK", "/app/a", "1"], 1)
    assert "permission denied" in done.stderr
    password = (operator.secrets / "clients/root/password").read_text().strip()
    for machine in operator.members:
        machine.run("ls /var/lib/kvorum/backups/*.db; systemctl is-active kvorum-backup.timer")
        assert machine.run("kvorumctl get /app/a") == "/app/a\n1\n"
        assert machine.attempt(f"runuser -u {ADMIN} -- kvorumctl --command-timeout=1s get /app/a").returncode
        assert not re.search(f"PRIVATE KEY|secret-key|{password}", machine.run("journalctl"))


def changes_nothing(operator):
    starts = operator.starts()
    operator.members.reverse()
    assert set(re.findall(r"changed=(\d+)", operator.deploy())) == {"0"}
    operator.members.reverse()
    assert "Nothing to change" in operator.deploy("--check")
    assert "--limit leaves out host2, host3" in operator.deploy("--limit", "host1", fails=True)
    hidden = operator.secrets.rename(operator.directory / "hidden")
    assert "is missing" in operator.deploy(fails=True)
    hidden.rename(operator.secrets)
    assert operator.starts() == starts


def changes_a_setting(operator):
    starts = operator.starts()
    operator.variables["kvorum_settings"] = {"client-crl-file": "/etc/kvorum/missing.crl"}
    assert "missing.crl does not exist" in operator.deploy(fails=True)
    operator.variables["kvorum_settings"] = {"cipher-suites": "ROT13"}
    assert "the member would not start" in operator.deploy(fails=True)
    operator.variables["kvorum_settings"] = {"max-txn-ops": 256, "audit-log": "/var/log/kvorum/audit.log"}
    assert len(restarted(operator.deploy("--check"))) == 3
    assert operator.starts() == starts
    interrupt(operator, ": restart")
    output = operator.deploy()
    assert output.count("the leader") == 1
    assert "the leader" in output.rpartition(": restart")[2]
    assert all(new != old for new, old in zip(operator.starts(), starts, strict=True))
    for machine in operator.members:
        machine.run("grep -x 'max-txn-ops = 256' /etc/kvorum/kvorum.toml; test -e /var/log/kvorum/audit.log")


def stops_at_a_member_that_does_not_return(operator):
    starts, good = operator.starts(), operator.variables["kvorum_settings"]
    operator.variables["kvorum_settings"] = good | {"listen-metrics-urls": "https://0.0.0.0:22"}  # sshd's port
    output = operator.deploy(fails=True)
    assert "the member has exited" in output
    assert sum(new != old for new, old in zip(operator.starts(), starts, strict=True)) == 1
    operator.variables["kvorum_settings"] = good
    assert restarted(operator.deploy()) == restarted(output)
    operator.check_healthy()


def monitors(operator):
    host = operator.machines[4]
    offer_prometheus(host)
    unit = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
    host.write("/etc/systemd/system/grafana-server.service", unit)
    operator.monitoring = [host]
    operator.variables["kvorum_backup_agent"] = {"BACKUP_ARCHIVE": "/srv/archive"}
    operator.deploy()
    host.run("ls /var/lib/grafana/dashboards/kvorum/overview.json; systemctl is-active grafana-server")
    check_scraped(operator)
    host.run(f"ip route add blackhole {operator.members[0].address}")
    assert f"{operator.members[0].address}:2379: Get" in operator.deploy("-e", "kvorum_wait_seconds=30", fails=True)
    host.run(f"ip route del blackhole {operator.members[0].address}")
    assert set(re.findall(r"changed=(\d+)", operator.deploy())) == {"0"}


def check_scraped(operator):
    query = """promtool query instant -o json http://127.0.0.1:9090 'up{job=~"kvorum.*|continuous.*"} == 1'"""
    expected = {f"{one.address}:{port}" for one in operator.members for port in (2379, 2390)}

    def scraped():
        time.sleep(1)
        return {one["metric"]["instance"] for one in json.loads(operator.monitoring[0].run(query))} == expected

    eventually(scraped, timeout=3 * HANG_SECONDS, what="Prometheus scrapes the members and their backup agents")


def renews(operator):
    machine, starts = operator.members[0], operator.starts()
    ca = issuing.Pair(*((operator.secrets / f"peer-ca.{kind}").read_bytes() for kind in ("pem", "key")))
    chain, key = (machine.run(f"cat /etc/kvorum/peer.{kind}").encode() for kind in ("pem", "key"))
    # The CA is younger than this certificate, which no member checks.
    aged = issuing.renew(ca, chain, now=time.time() - 300 * issuing.DAY, key=key)
    machine.write("/etc/kvorum/peer.pem", aged.certificate.decode())
    assert "host1: write peer.pem" in operator.deploy()
    assert reading.ends(machine.run("cat /etc/kvorum/peer.pem").encode()) > time.time() + 360 * issuing.DAY
    assert operator.starts() == starts


def rotates(operator):
    starts, current, copy = operator.starts(), operator.secrets / "clients/root", operator.directory / "copy"
    shutil.copytree(current, copy)
    (copy / "env").write_text((copy / "env").read_text().replace(str(current), str(copy)))
    peer_ca = operator.members[0].run("cat /etc/kvorum/peer-ca.pem")

    def working(directory):
        commands = (f". {directory}/env; {tool} --command-timeout=3s get a" for tool in ("kvorumctl", "etcdctl"))
        return [operator.shell(command).returncode == 0 for command in commands]

    interrupt(operator, "write peer-ca.pem", ROTATE="ca,curve")
    assert "both valid" in operator.deploy()
    assert (working(copy), working(current)) == ([True, True], [True, True])
    assert all(peer_ca not in machine.run("cat /etc/kvorum/peer-ca.pem") for machine in operator.members)
    assert "both valid" not in operator.deploy(RETIRE="yes")
    assert (working(copy), working(current)) == ([False, False], [True, True])
    assert operator.starts() == starts
    operator.members[0].run("systemctl start kvorum-backup")
    check_scraped(operator)


def survives_a_reboot(operator):
    operator.members[1].reboot()
    eventually(lambda: operator.members[1].state("kvorum") == "active", what="the member is back")
    assert not restarted(operator.deploy())
    operator.check_healthy()


def replaces_the_first_host(operator):
    lost = operator.members[0]
    lost.power_off()
    assert "host1 is unreachable" in operator.deploy(fails=True)
    operator.members[0] = operator.machines[3]
    assert "REMOVE=host1" in operator.deploy(fails=True)
    interrupt(operator, "as a learner", REMOVE="host1")
    assert "promote host4" in operator.deploy(REMOVE="host1")
    operator.check_healthy()
    check_scraped(operator)


def replaces_a_working_host(operator):
    """The new host is the one that was lost, and still has its data."""
    returned = operator.machines[0]
    returned.power_on()
    operator.members[1] = returned
    assert "host1 is not a member, but has data" in operator.deploy(fails=True, REMOVE="host2")
    output = operator.deploy(REMOVE="host1,host2")
    assert output.index("promote host1") < output.index("remove the member host2")
    returned.run("ls /var/lib/kvorum/data.removed-*/member.json")
    operator.machines[1].run("ls /var/lib/kvorum/data/member.json")
    operator.check_healthy()


def replaces_a_disk(operator):
    machine = operator.members[2]
    machine.run("systemctl stop kvorum; rm -r /var/lib/kvorum/data; systemctl start --no-block kvorum")
    assert "missing or unusable" in operator.deploy(fails=True)
    operator.deploy(REMOVE=machine.name)
    operator.check_healthy()


@pytest.mark.timeout(1800)
def test_the_life_of_a_cluster(tmp_path):
    with booted(5, (DEBIAN_11, DEBIAN_12, DEBIAN_13, DEBIAN_13, DEBIAN_12)) as machines:
        operator = Operator(machines, tmp_path, built("dist"))
        refuses_unsuitable_hosts(operator)
        founds(operator)
        with writing(operator.client("app")):
            changes_nothing(operator)
            changes_a_setting(operator)
            stops_at_a_member_that_does_not_return(operator)
            monitors(operator)
            renews(operator)
            rotates(operator)
            survives_a_reboot(operator)
            replaces_the_first_host(operator)
            replaces_a_working_host(operator)
            replaces_a_disk(operator)


def test_an_ini_inventory_with_the_operators_certificates(tmp_path):
    with booted(3, (DEBIAN_12, DEBIAN_13)) as machines:
        operator = Operator(machines, tmp_path, built("deb"))
        operator.inventory = tmp_path / "hosts.ini"
        lines = [f"{one.name} ansible_host={one.address} ansible_user=root" for one in machines] + ["[all:vars]"]
        lines += ['kvorum_settings={"log-level": "warn", "auto-reclaim": false}', "kvorum_peer_ca=ca.pem"]
        lines += ["kvorum_peer_cert={{ inventory_hostname }}.pem", "kvorum_peer_key={{ inventory_hostname }}.key"]
        for name in ("first", "second"):
            ca = issuing.make_ca(name, time.time())
            (tmp_path / "ca.pem").write_bytes(ca.certificate)
            for machine in machines:
                pair = issuing.issue(ca, machine.name, [machine.name], now=time.time())
                (tmp_path / f"{machine.name}.pem").write_bytes(pair.certificate)
                (tmp_path / f"{machine.name}.key").write_bytes(pair.key)
            assert not restarted(operator.deploy(text="\r\n".join(lines)))
            assert all(one.run("cat /etc/kvorum/peer-ca.pem").encode() == ca.certificate for one in machines)
        machines[0].run("grep -x 'auto-reclaim = false' /etc/kvorum/kvorum.toml; timeout 60 systemctl restart kvorum")
        assert "Nothing to change" in operator.deploy("--check", text="\n".join(lines))


def set_up_by_hand(operator, package):
    """Without the playbook, but with CURVE, peer TLS and users. Returns a client of the user ada."""
    first, ca = operator.members[0], issuing.make_ca("members of kvorum", time.time())
    (operator.directory / "ca.key").write_bytes(ca.key)
    members = ",".join(f"n{n}=https://{one.address}:2380" for n, one in enumerate(operator.members, 1))
    for number, machine in enumerate(operator.members, 1):
        machine.copy(package, "/var/tmp/kvorum.deb")
        machine.run("dpkg -i /var/tmp/kvorum.deb; mkdir /etc/kvorum/clients")
        if machine is first:
            first.run("cd /etc/kvorum; kvorum keygen server; kvorum keygen ada --user ada; cp ada.key clients")
        for name in ("server.key", "server.key_secret", "clients/ada.key"):
            machine.write(f"/etc/kvorum/{name}", first.run(f"cat /etc/kvorum/{name}"))
        pair = issuing.issue(ca, f"n{number}", [machine.address], now=time.time())
        for name, content in {
            "peer-ca.pem": ca.certificate,
            "peer.pem": pair.certificate,
            "peer.key": pair.key,
        }.items():
            machine.write(f"/etc/kvorum/{name}", content.decode())
        machine.write("/etc/kvorum/kvorum.toml", BY_HAND.format(number=number, at=machine.address, members=members))
        machine.run("chown kvorum /etc/kvorum/*.key*; systemctl enable --now --no-block kvorum")
    eventually(lambda: all(one.state("kvorum") == "active" for one in operator.members), what="the members serve")
    for name in ("server.key", "ada.key_secret"):
        (operator.directory / name).write_text(first.run(f"cat /etc/kvorum/{name}"))
    client = kvorum.Client(
        [f"{one.address}:2381" for one in operator.members],
        timeout=30,
        curve_server_key=operator.directory / "server.key",
        curve_client_key=operator.directory / "ada.key_secret",
    )
    for name in ("root", "ada"):
        client.add_user(name, "the password of $root")
        client.add_role(name)
        client.grant_role(name, name)
    client.grant_permission("ada", "readwrite", "/app/", "/app0")
    client.enable_auth()
    return client


BY_HAND = """name = "n{number}"
data-dir = "/var/lib/kvorum/store{number}"
listen-peer-urls = "https://{at}:2380"
listen-client-urls = [
    "http://{at}:2379",
]
listen-native-url = "tcp://{at}:2381"
listen-watch-url = "tcp://{at}:2382"
listen-broadcast-url = "tcp://{at}:2383"
max-txn-ops = 200  # for the importer
peer-cert-file = "/etc/kvorum/peer.pem"
peer-key-file = "/etc/kvorum/peer.key"
peer-trusted-ca-file = "/etc/kvorum/peer-ca.pem"
native-curve-secret-key = "/etc/kvorum/server.key_secret"
native-curve-allowed-keys = "/etc/kvorum/clients"
initial-cluster = "{members}"
"""


def takes_over_and_upgrades(operator):
    def kept():
        return [one.run("cd /etc/kvorum; cat kvorum.toml peer* server.key_secret") for one in operator.members]

    before = kept()
    assert "write root's present password to" in operator.deploy(fails=True)
    (operator.secrets / "clients/root").mkdir(parents=True)
    (operator.secrets / "clients/root/password").write_text("the password of $root\r\n")
    assert len(restarted(operator.deploy())) == 3
    assert kept() == before
    assert all(kvorum.__version__ in machine.run("kvorum version") for machine in operator.members)
    operator.check_healthy()


def grows(operator):
    operator.members.append(operator.machines[3])
    assert "the CA's key is missing" in operator.deploy(fails=True)
    shutil.copy(operator.directory / "ca.key", operator.secrets / "peer-ca.key")
    operator.deploy()
    operator.check_healthy()
    operator.members[3].run("grep -x 'max-txn-ops = 200' /etc/kvorum/kvorum.toml; ls /etc/kvorum/clients/ada.key")


def test_the_takeover_of_a_cluster_that_was_set_up_by_hand(tmp_path):
    with booted(4) as machines:
        operator = Operator(machines, tmp_path, built("dist"))
        with writing(set_up_by_hand(operator, previous_package())):
            takes_over_and_upgrades(operator)
            grows(operator)


def goes_back_and_forth(operator):
    for package, version in ((str(previous_tarball()), VERSIONS[NEWEST]), ("previous", kvorum.__version__)):
        assert len(restarted(operator.deploy(PACKAGE=package))) == 3
        for machine in operator.members:
            for unit in ("kvorum", "kvorum-continuous-backup"):
                machine.await_release(unit, version)
        operator.check_healthy()


@pytest.mark.timeout(1200)
def test_the_upgrade_of_a_cluster_that_the_previous_release_has_deployed(tmp_path):
    with booted(3) as machines:
        operator = Operator(machines, tmp_path, previous_package())
        operator.variables = {"kvorum_users": {"app": {"readwrite": "/app/"}}, "kvorum_backup_agent": {}}
        operator.deploy(script=previous_playbook())
        with writing(operator.client("app")):
            assert not restarted(operator.deploy())
            operator.package = built("dist")
            interrupt(operator, ": restart")
            operator.deploy()
            assert "Nothing to change" in operator.deploy("--check")
            goes_back_and_forth(operator)
            machines[0].reboot()
            eventually(lambda: machines[0].state("kvorum") == "active", what="the member is back")
        for machine in machines:
            assert kvorum.__version__ in machine.run("/usr/bin/kvorum version")
            machine.run("systemctl start kvorum-backup")
            for unit in ("kvorum", "kvorum-continuous-backup"):
                assert "/releases/" in machine.run(f"readlink /proc/{machine.pid(unit)}/exe")
        operator.check_healthy()


def test_old_members_are_upgraded_only_when_all_are_stopped(tmp_path):
    with booted(3) as machines:
        operator = Operator(machines, tmp_path, previous_tarball())
        operator.deploy()
        machines[0].run("kvorumctl put k v")
        claim_release(machines[2], "0.7.0")
        operator.package = built("dist")
        nodes = [machine.pid("kvorum") for machine in machines]
        assert "host3 runs 0.7.0, but a rolling upgrade starts from 0.8.0" in operator.deploy(fails=True)
        assert [machine.pid("kvorum") for machine in machines] == nodes
        for machine in machines:
            assert kvorum.__version__ not in machine.run("ls /opt/kvorum/releases")
            machine.run("systemctl stop kvorum")
        assert len(restarted(operator.deploy())) == 3
        for machine in machines:
            machine.await_release("kvorum", kvorum.__version__)
            assert machine.run("kvorumctl get k") == "k\nv\n"
