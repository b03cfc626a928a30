"""The manual's steps in combination, on booted machines: TLS, CURVE, users, backups, rotations and a replacement.

The commands run as they are written, with each machine's name and address. The test does what the text leaves to the
reader: it copies files between machines, edits the settings, and types passwords.
"""

from __future__ import annotations

import re
from base64 import b64decode
from pathlib import Path

import pytest

from tests.support import etcds, manual
from tests.system.harness.cluster import eventually
from tests.system.harness.machines import booted
from tests.system.harness.packages import built

pytestmark = [pytest.mark.soak, pytest.mark.machine]

CONFIG = "/etc/kvorum/kvorum.toml"


def blocks(title, language="sh", page="*"):
    return manual.blocks(manual.section(title, page), language)


class Reader:
    """Works in /root. The first machine keeps the CAs, is the client, and makes the backups."""

    def __init__(self, machines):
        self.machines, self.members, self.first = machines, machines[:3], machines[0]
        self.exports = "export KVORUMCTL_ENDPOINTS=10.0.0.1:2381"

    def here(self, text, member=None):
        """With `member`, the text is about that one instead of n1."""
        if member:
            number = self.machines.index(member) + 1
            text = re.sub(r"\bn1\b(?!=)", f"n{number}", re.sub(r"(?<!n1=http://)10\.0\.0\.1", member.address, text))
        return re.sub(r"10\.0\.0\.(\d)", lambda found: self.machines[int(found[1]) - 1].address, text)

    def run(self, block, on=None, about=None):
        return (on or self.first).run(f"cd /root; umask 022\n{self.here(self.exports)}\n{self.here(block, about)}")

    def copy(self, names, target):
        if target is not self.first:
            packed = b64decode(self.first.run(f"cd /root; tar -cP {names} | base64"))
            assert not target.attempt("cd /root; tar -xP --no-same-owner", packed).returncode

    def everywhere(self, names, block):
        for one in self.members:
            self.copy(self.here(names, one), one)
            self.run(block, one, one)

    def edit(self, member, settings, without=""):
        names = {without, *re.findall(r"^(\S+) =", settings, re.M)}
        kept = [line for line in member.run(f"cat {CONFIG}").splitlines() if line.split(" =")[0] not in names]
        member.write(CONFIG, "\n".join([*kept, settings]))

    def change(self, settings, without=""):
        (restart,) = blocks("Change a setting")
        for one in self.members:
            self.edit(one, self.here(settings, one), without)
            assert "can stop" in self.run(restart, one)

    def id(self, member):
        (found,) = re.findall(rf"^([0-9a-f]+), .*//{member.address}:2380", self.run("kvorumctl member list"), re.M)
        return found

    def check_links(self):
        """Restart a member, so that new connections use the present files."""
        self.run("kvorum can-stop -- systemctl restart kvorum", self.members[1])
        assert self.run("kvorumctl endpoint health --cluster").count("is healthy") == 3


def set_up(reader):
    _, install, start, _ = blocks("Set up three machines")
    package = built("dist")
    for one in reader.machines:
        one.copy(package, "/var/tmp/kvorum.tar.gz")
        one.run(install)
    reader.first.copy(Path(etcds.binary("etcdctl")).resolve(), "/usr/local/bin/etcdctl")
    for one in reader.members:
        one.write(CONFIG, reader.here(manual.settings("Set up three machines"), one))
        one.run(start)
    for one in reader.members:
        eventually(lambda one=one: one.state("kvorum") == "active", what="the member serves")
    reader.run("kvorumctl put greeting hello; kvorumctl put config/color red")


def certify(reader, member):
    _, issue, install, _ = blocks("Create certificates")
    reader.run(issue, about=member)
    reader.copy(reader.here("n1", member), member)
    reader.run(install, member, member)


def encrypt(reader):
    authorities, _, _, client = blocks("Create certificates")
    reader.run(authorities + client)
    for one in reader.members:
        certify(reader, one)
    reader.change("".join(map(manual.settings, ("Encrypt the etcd API", "The metrics port", "Encrypt peer traffic"))))
    assert "hello" in reader.run(*blocks("Encrypt the etcd API"))
    (switch,) = blocks("Encrypt peer traffic")
    for one in reader.members:
        reader.run(switch.replace("ID", reader.id(one)), one, one)
    assert "http://" not in reader.run("kvorumctl member list")

    generate, install, client = blocks("Encrypt the native ports")
    reader.run(generate)
    reader.everywhere("curve", install)
    reader.change(manual.settings("Encrypt the native ports"), without="insecure")
    reader.run(client)
    reader.exports += "\n" + client.splitlines()[0]


def add_users(reader):
    users, by_certificate = blocks("Users and roles", page="users")
    users = re.sub(r"user add \w+", r"\g<0>:secret", users).replace("--user ada", "--user ada:secret")
    assert "red" in reader.run(users)
    reader.change("client-cert-auth = true\n")
    assert "red" in reader.run(by_certificate)


def back_up(reader):
    timer, now = blocks("Schedule daily backups")
    (agent,) = blocks("Run the backup agent under systemd", "ini")
    reader.first.write("/etc/kvorum/continuous-backup.env", reader.here(agent.splitlines(keepends=True)[0]))
    reader.run(timer + "".join(blocks("Run the backup agent under systemd") + blocks("Back up a secured cluster")))
    reader.everywhere("/etc/kvorum/backup-curve.key", "cp /etc/kvorum/backup-curve.key /etc/kvorum/clients/")
    listing = "kvorumctl backup list /var/lib/kvorum/archive || true"
    eventually(lambda: "complete" in reader.run(listing), what="the first snapshot in the archive")
    assert ".db" in reader.run(now)


def rotate(reader):
    _, by_certificate = blocks("Users and roles", page="users")
    renew, install = blocks("Renew or revoke a certificate")
    for one in reader.members:
        reader.run(renew, about=one)
    reader.everywhere("n1", install)

    create, trust, renew, install, retire, rename = blocks("Rotate a CA")
    reader.run(create)
    reader.everywhere("new-ca/*.pem", trust)
    reader.run("kvorum cert trust clients-ca.pem new-ca/clients-ca.pem")  # the client's file
    for one in reader.members:
        reader.run(renew, about=one)
        reader.copy(reader.here("n1", one), one)
        reader.run(install, one, one)
        assert "red" in reader.run(by_certificate)
        reader.check_links()
    reader.everywhere("ca/*.pem", retire)
    reader.run(f"kvorum cert distrust clients-ca.pem ca/clients-ca.pem\n{rename}")
    assert "red" in reader.run(by_certificate)
    reader.check_links()

    generate, *steps = blocks("Rotate a CURVE key")
    reader.run(generate)
    for step in steps:
        reader.everywhere("curve", step)
        eventually(lambda: "true" in reader.run("kvorumctl check health -w json || true"), what="a healthy cluster")
    reader.check_links()


def replace(reader):
    _, change, start, _ = blocks("Replace a member")
    lost, new = reader.machines[2:]
    lost_id = reader.id(lost)
    lost.power_off()
    assert reader.first.attempt("kvorum can-stop").returncode == 10
    assert reader.run("kvorumctl member can-stop n2 > /dev/null || echo $?") == "10\n"
    reader.run("kvorumctl member can-stop n3")
    printed = reader.run(change.replace("ID", lost_id).replace("http://", "https://"))
    new.write(CONFIG, reader.first.run(f"cat {CONFIG}").replace(f"{reader.first.address}:", f"{new.address}:"))
    values = re.findall("^KVORUM_([A-Z_]+)=(.*)$", printed, re.M)
    reader.edit(new, "".join(f"{name.lower().replace('_', '-')} = {value}\n" for name, value in values))
    certify(reader, new)
    reader.copy("/etc/kvorum/cluster.key /etc/kvorum/cluster.key_secret /etc/kvorum/clients", new)
    new.run(f"chown kvorum /etc/kvorum/cluster.key_secret\n{start}")
    new.reboot()
    eventually(lambda: new.state("kvorum") == "active", what="the replacement serves after a reboot")
    reader.members[2] = new


def test_a_cluster_is_secured_and_kept_by_the_manual():
    with booted(4) as machines:
        reader = Reader(machines)
        for stage in (set_up, encrypt, add_users, back_up, rotate, replace):
            stage(reader)
        reader.run("kvorumctl check health; systemctl start kvorum-backup")
        (revision,) = re.findall(r'"revision":(\d+)', reader.run("kvorumctl put greeting bye -w json"))
        restore = f"kvorum snapshot restore /var/lib/kvorum/archive --data-dir restored --to-revision {revision}"
        eventually(lambda: not reader.first.attempt(restore).returncode, what="the last write in the archive")
