"""The recoveries of docs/repair/recovery.md on booted machines. The data is compared, and clients keep their
credentials."""

import json
import re
import shutil
import subprocess
import tarfile

import pytest

import kvorum
from kvorum import errors
from tests.kvorum._shared.backup.fake_s3 import ACCESS_KEY, SECRET_KEY, FakeS3
from tests.releases.trees import NEWEST, VERSIONS
from tests.support import etcds
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.deploying import Operator, interrupt, printed_options, restarted, undo_options, writing
from tests.system.harness.machines import DEBIAN_11, DEBIAN_12, DEBIAN_13, booted
from tests.system.harness.packages import built, previous_package
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.machine, pytest.mark.timeout(1800)]

USERS = {"kvorum_users": {"app": {"readwrite": "/app/"}}}


def fill(client, text):
    """Returns the revision."""
    return max(client.put(f"/app/{number}", f"{text} {number}" * 20).header.revision for number in range(50))


def contents(client):
    return [(meta.key, value, meta.mod_revision) for value, meta in client.get_prefix("/app/")]


def credentials(operator):
    files = (operator.secrets / "clients/app").iterdir()
    return {path.name: path.read_bytes() for path in files if path.name != "env"}


def check(operator, data, held):
    operator.check_healthy()
    assert credentials(operator) == held
    with operator.client("app") as client:
        assert contents(client) == data
    done = operator.shell("etcdctl get /app/1; etcdctl put /other 1", "app")
    assert (done.stdout.split()[0], "permission denied" in done.stderr) == ("/app/1", True)


def restores_wrong_data_beside_a_running_client(operator, bucket):
    with operator.client("app") as client:
        revision, data, held = fill(client, "good"), contents(client), credentials(operator)
        seen = fill(client, "wrong")
        events, _ = client.watch_prefix("/app/", start_revision=seen + 1)
        options = {"RESTORE": bucket.location, "AT": str(revision)}
        eventually(lambda: "backup.key" in operator.deploy("--check", fails=True, **options), what="the archive has it")
        shutil.copy(operator.directory / "backup.key", operator.secrets)
        starts = operator.starts()
        assert "available" in operator.deploy(fails=True, **options | {"AT": "999999"}).lower()
        plan = operator.deploy("--check", **options)
        assert f"with 50 keys, at revision {revision}" in plan
        assert "host3: switch host3" in plan
        interrupt(operator, ": restore revision", **options)
        assert operator.starts() == starts
        interrupt(operator, "stop the former member", **options)
        assert "check that the continuous backup is current" in operator.deploy(**options)
        check(operator, data, held)
        with pytest.raises(errors.Compacted):
            next(events)
        assert fill(client, "later") > seen + 10**9
        data = contents(client)
    assert "is not repeated" in operator.deploy(**options)
    check(operator, data, held)
    for machine in operator.members:
        machine.run("ls /var/lib/kvorum/data.removed-*/member.json; ! ls /var/lib/kvorum/.restore /run/*.key")
    return data, held


def restores_to_another_site(operator, bucket, data, held):
    for machine in operator.members:
        machine.power_off()
    operator.members = list(operator.machines[3:])
    operator.members[0].run("mkdir /srv/wal; mount -t tmpfs tmpfs /srv/wal")
    operator.variables["kvorum_settings"] = {"wal-dir": "/srv/wal"}
    assert f"RESTORE={bucket.location}" in operator.deploy(fails=True)
    operator.deploy(RESTORE=bucket.location)
    check(operator, data, held)
    assert "srv-wal.mount" in operator.members[0].run("systemctl show --property=After kvorum")


def restores_a_daily_snapshot_of_a_member(operator, data, held):
    first = operator.members[0]
    snapshot = first.run("systemctl start kvorum-backup; ls -t /var/lib/kvorum/backups/*.db").split()[0]
    with operator.client("app") as client:
        seen = fill(client, "wrong")
        assert "No such file" in operator.deploy(fails=True, RESTORE=f"{first.name}:/nothing.db")
        assert "not an intact snapshot" in operator.deploy(fails=True, RESTORE=f"{first.name}:/etc/passwd")
        replaced = contents(client)
        output = operator.deploy(RESTORE=f"{first.name}:{snapshot}")
        check(operator, data, held)
        assert fill(client, "later") > seen
        operator.deploy(**undo_options(output))
        check(operator, replaced, held)
    first.run("ls /srv/wal/lost+found/removed-*/*.wal")


def replaces_a_wal_disk_and_a_data_disk(operator, data, held):
    machine = operator.members[1]
    for lost in ("/srv/wal", "/var/lib/kvorum/data"):
        machine.run(f"systemctl stop kvorum; find {lost} -mindepth 1 -delete; systemctl start --no-block kvorum")
        assert "missing or unusable" in operator.deploy(fails=True)
        assert "and rename /srv/wal" in operator.deploy(REMOVE=machine.name)
        check(operator, data, held)


def test_restores(tmp_path):
    with booted(6, (DEBIAN_11, DEBIAN_12, DEBIAN_13)) as machines:
        bucket = FakeS3(host=machines[0].address.rpartition(".")[0] + ".254")
        try:
            operator = Operator(machines, tmp_path, built("dist"))
            keygen = [ROOT / ".venv/bin/kvorumctl", "backup", "keygen", tmp_path / "backup.key"]
            agent = {
                "BACKUP_ARCHIVE": bucket.location,
                "BACKUP_OPTIONS": f"--age-recipient {subprocess.check_output(keygen, text=True).strip()}",
                "AWS_ENDPOINT_URL": bucket.endpoint,
                "AWS_ACCESS_KEY_ID": "mistyped",
                "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            }
            operator.variables = USERS | {"kvorum_backup_agent": agent}
            for _ in range(2):
                assert "does not know the access key" in operator.deploy(fails=True)
            agent["AWS_ACCESS_KEY_ID"] = ACCESS_KEY
            operator.deploy()
            data, held = restores_wrong_data_beside_a_running_client(operator, bucket)
            restores_to_another_site(operator, bucket, data, held)
            replaces_a_wal_disk_and_a_data_disk(operator, data, held)
            restores_a_daily_snapshot_of_a_member(operator, data, held)
        finally:
            bucket.stop()


def test_a_restore_is_prepared_confirmed_and_undone(tmp_path):
    with booted(3) as machines:
        operator = Operator(machines, tmp_path, built("dist"))
        operator.variables = dict(USERS)
        operator.deploy()
        with operator.client("app") as client:
            fill(client, "good")
            hold = client.lock("/app/lock", 30).take()
            machines[0].run("kvorumctl snapshot save /srv/good.db")
            seen, starts, restore = fill(client, "newer"), operator.starts(), {"RESTORE": "host1:/srv/good.db"}
            refusal = operator.answer("yes", fails=True, **restore)
            assert re.search(f"with 51 keys, at revision {seen} .* is not the name of this cluster", refusal)
            with writing(operator.client("app")):
                assert "Nothing was stopped" in operator.deploy(PREPARE="yes", **restore)
            assert operator.starts() == starts

            output = operator.answer("hosts", **restore)
            assert ": restore revision" not in output, "the prepared data is used"
            assert client.get("/app/49")[0].startswith(b"good")
            assert hold.wait_lost(30)
            restored = client.put("/app/49", "after the restore").header.revision
            assert restored > seen

            operator.deploy(**undo_options(output))
            assert client.get("/app/49")[0].startswith(b"newer")
            assert fill(client, "later") > restored
        operator.check_healthy()


def test_the_printed_switch_keeps_its_point_while_the_archive_grows(tmp_path):
    with booted(3) as machines:
        operator = Operator(machines, tmp_path, built("dist"))
        operator.variables = USERS | {"kvorum_backup_agent": {}}
        operator.deploy()
        with operator.client("app") as client:
            revision, data, held = fill(client, "good"), contents(client), credentials(operator)
        operator.deploy()  # returns when the archive has that
        output = operator.deploy(RESTORE="host2:/var/lib/kvorum/archive", PREPARE="yes")
        switch = printed_options(output, "To switch")
        (prepared,) = re.findall(r"^point \d+:(\d+):\d+:\d+$", switch["AT"])
        assert int(prepared) >= revision  # the playbook's own checks write too

        with operator.client("app") as client:
            seen = fill(client, "later")
        operator.deploy()
        output = operator.deploy(**switch)
        assert int(re.findall(r"up to revision (\d+) at least, is lost", output)[0]) >= seen > int(prepared)
        assert ": restore revision" not in output, "the prepared data is used"
        check(operator, data, held)
        with operator.client("app") as client:
            assert fill(client, "after the switch") > seen
            data = contents(client)
        assert "is not repeated" in operator.deploy(**switch)
        check(operator, data, held)


def test_a_snapshot_of_etcd_and_a_restore_from_a_members_archive(tmp_path):
    with etcds.etcd(tmp_path / "etcd") as server:
        etcdctl = [etcds.binary("etcdctl"), f"--endpoints=127.0.0.1:{server.port}"]
        for command in (
            *("put /app/1 one", "put greeting mine", "user add root:old", "user add legacy:secret", "role add legacy"),
            *("role grant-permission legacy read /app/ --prefix", "user grant-role legacy legacy", "auth enable"),
            f"--user=root:old snapshot save {tmp_path}/etcd.db",
        ):
            subprocess.run([*etcdctl, *command.split()], check=True, capture_output=True)
    with booted(3) as machines:
        operator = Operator(machines, tmp_path, built("dist"))
        operator.variables = USERS | {"kvorum_backup_agent": {}}
        operator.deploy(RESTORE=str(tmp_path / "etcd.db"))
        check(operator, [(b"/app/1", b"one", 2)], held := credentials(operator))
        assert operator.shell("kvorumctl get greeting --print-value-only").stdout == "mine\n"
        assert operator.shell("etcdctl --user=legacy:secret get /app/1", "app").stdout == "/app/1\none\n"
        assert not (operator.secrets / "clients/root/password").exists(), "it would not be root's"

        with operator.client("app") as client:
            revision, data = fill(client, "good"), contents(client)
            fill(client, "wrong")
        operator.deploy()  # returns when the archive has that
        operator.deploy(RESTORE="host2:/var/lib/kvorum/archive", AT=f"revision {revision}")
        check(operator, data, held)


def test_the_loss_of_the_majority(tmp_path):
    with booted(6) as machines:
        operator = Operator(machines, tmp_path, built("dist"))
        operator.members, operator.variables = list(machines[:5]), dict(USERS)
        operator.deploy()
        behind, survivor, *lost = operator.members
        assert "a quorum serves" in operator.deploy(fails=True, SURVIVOR=survivor.name)
        behind.run("systemctl stop kvorum")
        with operator.client("app") as client:
            seen = fill(client, "good")
            data, held = contents(client), credentials(operator)
            eventually(lambda: "good 49" in survivor.run("kvorumctl get /app/49"), what="the survivor has all")
        for machine in lost:
            machine.power_off()
        assert re.search("lost its majority: host3, host4, host5 .* SURVIVOR=host2", operator.deploy(fails=True))
        operator.members = [behind, survivor, machines[5]]
        assert "host2 has newer data than host1" in operator.deploy(fails=True, SURVIVOR=behind.name)
        assert "promote host6" in operator.deploy("--check", SURVIVOR=survivor.name)
        interrupt(operator, "the only member", SURVIVOR=survivor.name)
        interrupt(operator, "as a learner", SURVIVOR=survivor.name)
        undo = undo_options(operator.deploy(SURVIVOR=survivor.name))
        check(operator, data, held)
        with operator.client("app") as client:
            assert client.get_response("/app/1").header.revision >= seen + 10**9
        behind.run("ls /var/lib/kvorum/data.removed-*/member.json")
        assert "force" not in survivor.run("systemctl cat kvorum; cat /etc/kvorum/kvorum.toml")

        with writing(operator.client("app")):
            term = operator.shell("kvorumctl endpoint status -w json").stdout
            for machine in lost:
                machine.power_on()
            eventually(
                lambda: all("continues without it" in one.run("journalctl -u kvorum") for one in lost),
                timeout=2 * HANG_SECONDS,
            )
            assert not any(one.run("ss -Hltn sport = :2379") for one in lost), "they do not serve"
            assert terms(operator.shell("kvorumctl endpoint status -w json").stdout) == terms(term)
            operator.members += lost[:2]
            assert "host3 is not a member, but has data" in operator.deploy(fails=True)
            operator.deploy(REMOVE="host3,host4")
        operator.check_healthy()
        operator.deploy(**undo)
        check(operator, data, held)


def terms(status):
    return {one["Status"]["raftTerm"] for one in json.loads(status)}


def with_store_format(archive, number, directory):
    """The same release, which claims to read only older stores."""
    with tarfile.open(archive) as packed:
        packed.extractall(directory / "older")
    (description,) = directory.glob("older/*/release.json")
    description.write_text(re.sub(r'"store": \d+', f'"store": {number}', description.read_text()))
    first = f"{description.parent.name}/release.json"
    subprocess.run(["tar", "-cf", "../older.tar", first, description.parent.name], cwd=directory / "older", check=True)
    return str(directory / "older.tar")


def test_a_failed_upgrade_and_a_full_disk(tmp_path):
    with booted(3) as machines:
        former = previous_package()
        operator = Operator(machines, tmp_path, former)
        operator.variables = dict(USERS)
        operator.deploy()
        with operator.client("app") as client:
            fill(client, "good")
            data, held = contents(client), credentials(operator)
        operator.package = built("dist")
        version = VERSIONS[NEWEST]
        only_the_former = f"[Service]\nExecStartPre=/usr/bin/grep -qF {version} /opt/kvorum/current/release.json\n"
        machines[1].write("/etc/systemd/system/kvorum.service.d/fault.conf", only_the_former)
        with writing(operator.client("app")):
            output = operator.deploy(fails=True)
            assert re.search(f"the member keeps exiting.* go back to kvorum {version}", output)
            way_back = re.search(r"go back to kvorum .*? PACKAGE=(\S+@sha256:[0-9a-f]{64})", output)[1]
            (snapshot,) = re.findall(r"(host\d): save a snapshot as (\S+)", output)
            assert restarted(operator.deploy(PACKAGE=way_back))[0] == "host2"
            assert restarted(operator.deploy(PACKAGE="previous")) == []
            assert all(version in machine.run("kvorum version") for machine in machines)
            machines[1].run("rm /etc/systemd/system/kvorum.service.d/fault.conf")
            operator.deploy()
            assert all(kvorum.__version__ in machine.run("kvorum version") for machine in machines)

        older = with_store_format(operator.package, 5, tmp_path)
        assert re.search("has format 7, .* RESTORE=host.:/var/lib", operator.deploy(fails=True, PACKAGE=older))
        operator.deploy(PACKAGE=str(former), RESTORE=":".join(snapshot))
        operator.shell("kvorumctl del /app/counter")
        check(operator, data, held)

        operator.deploy()
        machines[2].run("systemctl stop kvorum; mount -t tmpfs -o size=4k tmpfs /tmp; cat /dev/zero > /tmp/a || true")
        machines[2].run("cd /var/lib/kvorum; mv data old; mkdir data; mount -t tmpfs -o size=400m tmpfs data")
        machines[2].run("cd /var/lib/kvorum; cp -a old/. data; cat /dev/zero > data/.filler || true")
        assert "host3: the disk of /var/lib/kvorum/data is full" in operator.deploy(fails=True)
        machines[2].run("rm /var/lib/kvorum/data/.filler")
        operator.deploy()
        check(operator, data, held)
