"""Imports from a real etcd that has a past, still runs, or was stopped under writes."""

from __future__ import annotations

import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
import time
import urllib.request
from contextlib import contextmanager, suppress
from http.client import HTTPException

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.datadir import data_dir
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.etcd import etcd_files, etcd_state
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from tests.conftest import environment
from tests.system.harness.cluster import Cluster, eventually
from tests.system.operations.etcd_swaps import LAZY, VERSIONS, Api, b64, program_of, running, start

pytestmark = pytest.mark.soak


def restore(source, data):
    return main.main(["snapshot", "restore", str(source), "--skip-hash-check", "--data-dir", str(data)])


@contextmanager
def writing(apis, value=""):
    """Put keys through each member, and yield the set of those that were acknowledged."""
    acknowledged, done = set(), threading.Event()

    def write(number, api):
        for count in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
            with suppress(OSError, HTTPException):  # the member stops
                api.put(f"{number}/{count}", value)
                acknowledged.add(f"{number}/{count}")

    threads = [threading.Thread(target=write, args=pair) for pair in enumerate(apis)]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        done.set()
        for thread in threads:
            thread.join()


def await_more(acknowledged):
    wanted = len(acknowledged) + 30
    eventually(lambda: len(acknowledged) >= wanted, what="writes")


class Members:
    """A cluster of etcd that can be stopped and started again."""

    def __init__(self, version, directory, base, count=3):
        self.program = program_of(version)
        self.data = [directory / f"m{number}" for number in range(count)]
        self.apis = [Api(f"127.0.0.1:{base + number}") for number in range(count)]
        self.peers = [f"http://127.0.0.1:{base + count + number}" for number in range(count)]
        self.processes = []

    def settings(self, number):
        listed = ",".join(f"m{other}={url}" for other, url in enumerate(self.peers))
        own = {"name": f"m{number}", "data-dir": str(self.data[number]), "initial-cluster": listed}
        return own | dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), self.peers[number])

    @contextmanager
    def running(self):
        self.processes = []
        logs = [data.with_suffix(".log") for data in self.data]
        try:
            for number, api in enumerate(self.apis):
                logs[number].write_text("")
                settings = self.settings(number) | LAZY | {"logger": "zap", "log-outputs": logs[number]}
                settings |= dict.fromkeys(("listen-client-urls", "advertise-client-urls"), f"http://{api.endpoint}")
                settings |= {"heartbeat-interval": 50, "election-timeout": 500}
                flags = [f"--{name}={value}" for name, value in settings.items()]
                self.processes.append(subprocess.Popen([self.program, *flags], env=environment()))
            eventually(lambda: all("serving client traffic" in log.read_text() for log in logs), what="etcd")
            yield
        finally:
            self.stop(signal.SIGKILL, *range(len(self.processes)))

    def stop(self, number, *members):
        for member in members:
            self.processes[member].send_signal(number)
        for member in members:
            self.processes[member].wait(60)

    def messages(self):
        """What the node of each member prints."""
        found = []
        for number in range(len(self.data)):
            with pytest.raises(UnusableDataDir, match="not the only member") as caught:
                data_dir.inspect(resolve(self.settings(number)))
            found.append(str(caught.value))
        return found

    def import_from(self, source):
        """Run each member's command with the database of the member `source`. Returns which have succeeded."""
        results = []
        for data, message in zip(self.data, self.messages(), strict=True):
            shutil.copy(self.data[source] / etcd_files.DATABASE, data / "member/import.db")
            results.append(main.main(shlex.split(message.partition("Command: kvorum ")[2])) == 0)
            for path in data.iterdir():
                if path.name != "member":
                    shutil.rmtree(path) if path.is_dir() else path.unlink()
        return results

    def keys(self, member):
        database = Database.from_bytes((self.data[member] / etcd_files.DATABASE).read_bytes())
        return {pb.KeyValue.FromString(row).key.decode() for _, row in database.entries(b"key")}


def numbers(pattern, messages):
    return [int(found[1]) if (found := re.search(pattern, message)) else 0 for message in messages]


@pytest.mark.parametrize("stop", ["in turn", "at once", "one killed", "all killed"])
@pytest.mark.parametrize("version", VERSIONS)
def test_the_printed_steps_lose_no_write_of_clients_that_were_not_stopped(tmp_path, ports, version, stop):
    etcd = Members(version, tmp_path, ports.base)
    with etcd.running(), writing(etcd.apis * 2) as acknowledged:
        await_more(acknowledged)
        if stop in ("in turn", "one killed"):
            statuses = [api.call("maintenance/status") for api in etcd.apis]
            order = sorted(range(3), key=lambda at: statuses[at]["leader"] == statuses[at]["header"]["member_id"])
            etcd.stop(signal.SIGKILL if stop == "one killed" else signal.SIGTERM, order[0])
            await_more(acknowledged)
            etcd.stop(signal.SIGTERM, order[1])
            etcd.stop(signal.SIGTERM, order[2])  # the leader, with entries that it cannot commit
        else:
            etcd.stop(signal.SIGKILL if stop == "all killed" else signal.SIGTERM, 0, 1, 2)
    for source in range(3):
        assert not all(etcd.import_from(source)) or etcd.keys(source) >= acknowledged
    reached = numbers(r"this member's is (\d+)", etcd.messages())
    needs_etcd = max(reached) < max(numbers(r"up to index (\d+)", etcd.messages()))
    assert needs_etcd == (stop == "all killed")
    if needs_etcd:
        with etcd.running():
            for api in etcd.apis:
                api.put("any")
            etcd.stop(signal.SIGTERM, 0, 1, 2)
        reached = numbers(r"this member's is (\d+)", etcd.messages())
    newest = reached.index(max(reached))
    assert all(etcd.import_from(newest))
    assert etcd.keys(newest) >= acknowledged


@pytest.mark.parametrize("version", VERSIONS)
def test_a_copy_without_temporary_files_does_not_hide_a_kill(tmp_path, ports, version):
    etcd = Members(version, tmp_path, ports.base)
    with etcd.running():
        for api in etcd.apis:
            api.put("a")
        for api in etcd.apis:
            api.call("kv/range", key=b64("a"))
            api.snapshot()  # commits the database
        committed = time.time()
        eventually(lambda: time.time() > committed + 0.02, what="the next tick of the files' clock")
        etcd.apis[0].put("last")  # no member writes its commit index to disk
        etcd.stop(signal.SIGKILL, 0, 1, 2)
    for data in etcd.data:
        killed = data.rename(data.with_suffix(".killed"))
        shutil.copytree(killed, data, ignore=shutil.ignore_patterns("*.tmp"))
        shutil.rmtree(killed)
    assert not all(etcd.import_from(0)) or "last" in etcd.keys(0)


CHANGES = {
    "a put": ("kv/put", {"key": b64("b")}, "it has revision 2, and etcd has reached 3"),
    "a lease": ("lease/grant", {"TTL": 600}, "it lacks a new lease"),
    "a user": ("auth/user/add", {"name": "u", "password": "p"}, "it lacks a change of users"),
}


@pytest.mark.parametrize("kill", [False, True], ids=["stopped", "killed"])
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("version", VERSIONS)
def test_an_older_snapshot_is_restored_only_without_etcds_files(tmp_path, capsys, version, change, kill):
    data, (path, body, cause) = tmp_path / "data", CHANGES[change]
    with running(version, data, LAZY, kill=kill) as api:
        api.put("a")
        (tmp_path / "saved").write_bytes(api.snapshot())
        api.call(path, **body)
    assert restore(tmp_path / "saved", data) == 64
    error = capsys.readouterr().err
    assert ("it lacks a put" if kill and change == "a put" else cause) in error
    assert error.endswith(f"lose etcd's other writes, move `member` out of {data}\n")
    assert os.listdir(data) == ["member"]
    (data / "member").rename(tmp_path / "member")
    assert restore(tmp_path / "saved", data) == 0


@pytest.mark.parametrize("version", VERSIONS)
def test_a_later_state_may_replace_etcds_data_but_another_clusters_may_not(tmp_path, capsys, version):
    data = tmp_path / "data"
    for directory, keys in ((tmp_path / "other", "uvwxyz"), (data, "ab")):
        with running(version, directory) as api:
            for key in keys:
                api.put(key)
            api.call("kv/deleterange", key=b64("a"))
            (tmp_path / "last").write_bytes(api.snapshot())
            api.call("kv/compaction", revision=2, physical=True)
    assert restore(tmp_path / "other" / etcd_files.DATABASE, data) == 64
    assert "is of another cluster" in capsys.readouterr().err
    assert restore(tmp_path / "last", shutil.copytree(data, tmp_path / "copy")) == 0
    with Cluster(tmp_path / "cluster", 1, {"data-dir": str(shutil.copytree(data, tmp_path / "moved"))}) as cluster:
        Api(cluster.gateway(0)).put("c")
        (tmp_path / "of kvorum").write_bytes(Api(cluster.gateway(0)).snapshot())
    assert restore(tmp_path / "of kvorum", data) == 0


@pytest.mark.parametrize("version", VERSIONS)
def test_the_members_are_those_of_rafts_snapshot_whatever_the_database_lists(tmp_path, ports, version):
    data, url = tmp_path / "data", f"http://127.0.0.1:{ports.base}"
    with running(version, data, {"snapshot-count": "10"}) as api:
        (own,) = api.call("cluster/member/list")["members"]
        for _ in range(52):
            api.put("large", "x" * 1_300_000)
        for _ in range(12):
            api.put("small")
        learner = api.call("cluster/member/add", peerURLs=[url], isLearner=True)["member"]
    min(data.glob("member/wal/*.wal")).unlink()

    class WithFormerMember(Database):
        def entries(self, bucket):
            yield from super().entries(bucket)
            if bucket == b"members":
                yield b"f0", b'{"name": "former", "peerURLs": ["%b"]}' % url.encode()

    files = etcd_files.find(data / etcd_files.DATABASE, "")
    members = etcd_state.read(files, WithFormerMember.from_bytes(files.database.read_bytes())).members
    assert members == {int(own["ID"]): ("default", own["peerURLs"]), int(learner["ID"]): ("", [url])}
    shutil.rmtree(data)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_check_rehearses_the_import_beside_a_busy_etcd(tmp_path, ports, capfd, version):
    data = tmp_path / "data"
    with running(version, data, {"backend-batch-interval": "5ms", "snapshot-count": "50"}) as api:
        check = ["node", "--check", f"--data-dir={data}", f"--listen-client-urls=http://{api.endpoint}"]
        check += [f"--advertise-client-urls=http://{api.endpoint}", f"--listen-peer-urls=http://127.0.0.1:{ports.base}"]
        with writing([api, api], "x" * 3000) as acknowledged:
            for _ in range(10):
                await_more(acknowledged)
                api.call("kv/compaction", revision=api.put("a")["header"]["revision"])
                assert main.main(check) == 0
                printed = capfd.readouterr()
                assert "can be imported once etcd has stopped" in printed.out
                assert "listens on" not in printed.err
        assert os.listdir(data) == ["member"]
        learner = api.call("cluster/member/add", peerURLs=[f"http://127.0.0.1:{ports.base + 1}"], isLearner=True)
        assert main.main(check) == 64
        assert "it is not the only member" in capfd.readouterr().err
        api.put("a")
        api.call("cluster/member/remove", ID=learner["member"]["ID"])
    assert main.main(check) == 0
    start(data_dir=data)


def test_a_check_names_every_obstacle(tmp_path, ports, capfd):
    with running("3.5", tmp_path / "data", {"enable-v2": "true"}) as api:
        request = urllib.request.Request(f"http://{api.endpoint}/v2/keys/a", b"value=1", method="PUT")
        urllib.request.urlopen(request, timeout=30).close()
        api.call("cluster/member/add", peerURLs=[f"http://127.0.0.1:{ports.base}"], isLearner=True)
        assert main.main(["node", "--check", f"--data-dir={tmp_path / 'data'}"]) == 64
    assert "not the only member of its cluster, and it has keys of the v2 API" in capfd.readouterr().err
