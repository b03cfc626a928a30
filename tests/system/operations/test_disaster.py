"""A mistake and a disaster, with real processes and the manual's commands (see test_runbook.py for the machines).

Kubernetes-like writes with leases and users run. A prefix is deleted and undone. Then the agent and all members are
killed at once and the data directories are destroyed. The cluster is restored from an encrypted bucket.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import shlex
import shutil
import string
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple, cast

import pytest

import kvorum
from kvorum import errors
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from kvorum.results import KVMetadata
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from tests.conftest import environment
from tests.kvorum._shared.backup.archived import state_of
from tests.kvorum._shared.backup.s3 import fake_s3, seaweed  # noqa: F401
from tests.support import manual
from tests.system.harness.cluster import eventually
from tests.system.operations.runbook import PROGRAMS, Machine
from tests.timing import slowness, upper_bound

LOSS_SECONDS = 5
BUCKET = "s3://backups/kvorum"
PASSWORD = "secret"


class Write(NamedTuple):
    key: bytes
    value: bytes
    lease: int
    revision: int
    acknowledged: float


class ApiServer:
    """Updates pods by compare-and-swap, and creates events with leases, until `stopping` is set."""

    def __init__(self, client: kvorum.Client) -> None:
        self._client, self.stopping = client, threading.Event()
        self.writes: list[Write] = []
        self.unacknowledged = b""
        """The key of the write that was in flight at the end."""

    def run(self) -> None:
        client, revisions, lease = self._client, dict[bytes, int](), 0
        try:
            for number in itertools.count():
                if number % 20 == 0:
                    lease = client.lease(3600).id
                key, its_lease = b"/registry/pods/%d" % (number % 7), 0
                if number % 2:
                    key, its_lease = b"/registry/events/%d" % number, lease
                value, self.unacknowledged = b"object %d " % number * 50, key
                unchanged = client.transactions.mod(key) == revisions.get(key, 0)
                put = client.transactions.put(key, value, lease=its_lease)
                succeeded, responses = client.transaction([unchanged], [put, client.transactions.get(key)])
                assert succeeded
                ((_, written),) = cast(list[tuple[bytes, KVMetadata]], responses[1])
                revisions[key], self.unacknowledged = written.mod_revision, b""
                self.writes.append(Write(key, value, its_lease, revisions[key], time.monotonic()))
                if self.stopping.wait(0.03):
                    return
        except errors.KvorumError:
            if not self.stopping.is_set():
                raise


class Site:
    """Three machines, a bucket, and the processes that the disaster kills."""

    def __init__(self, root: Path, location: str, stack: contextlib.ExitStack) -> None:
        self.machines = [Machine(number, root / f"machine{number}") for number in (1, 2, 3)]
        self.one, self.location = self.machines[0], location
        self._processes: list[subprocess.Popen[bytes]] = []
        self.key = self.one.root / "etc/kvorum/backup.key"
        for machine in self.machines:
            stack.enter_context(machine.services["kvorum"])
        stack.callback(self.kill)

    def run(self, command: str, machine: Machine | None = None) -> str:
        return (machine or self.one).run(command.replace("sudo -E -u", "sudo -u").replace(BUCKET, self.location))

    def start(self, machine: Machine, command: str) -> None:
        words = shlex.split(machine.here(command.replace(BUCKET, self.location)))
        with open(machine.root / "log", "ab") as log:
            self._processes.append(subprocess.Popen(words, env=environment(PATH=PROGRAMS), stdout=log, stderr=log))

    def wait_until_healthy(self) -> None:
        for machine in self.machines:
            eventually(machine.healthy, what=f"{machine.address} healthy")

    def client(self, user: str | None = None) -> kvorum.Client:
        endpoints = [f"{machine.address}:2381" for machine in self.machines]
        return kvorum.client(endpoints, timeout=5 * slowness(), user=user, password=user and PASSWORD)

    def kill(self) -> None:
        for process in reversed(self._processes):  # the agent first, so that it stores nothing more
            process.kill()
        for process in self._processes:
            process.wait()


def add_users(client: kvorum.Client) -> None:
    for name in ("root", "apiserver"):
        client.add_user(name, PASSWORD)
        client.add_role(name)
        client.grant_role(name, name)
    client.grant_permission("apiserver", "readwrite", *kvorum.txn.prefix_range("/registry/"))
    client.enable_auth()


def start_agent(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run what the systemd unit runs with the manual's settings."""
    (keygen,) = manual.commands("Encrypt an archive")
    site.run(f"cd /etc/kvorum && {keygen}")
    (block,) = manual.blocks(manual.section("Run the backup agent under systemd"), "ini")
    settings = dict(line.split("=", 1) for line in block.splitlines())
    monkeypatch.setenv("KVORUMCTL_ENDPOINTS", site.one.here(settings["KVORUMCTL_ENDPOINTS"]))
    monkeypatch.setenv("KVORUMCTL_USER", f"root:{PASSWORD}")
    unit = (manual.ROOT / "ops/systemd/kvorum-continuous-backup.service").read_text()
    (command,) = re.findall(r"^ExecStart=/opt/kvorum/bin/(.*)", unit, re.M)
    site.start(site.one, string.Template(command).substitute(settings))
    with open_store(site.location) as store:
        eventually(lambda: list(store.list("hashes/")), what="a snapshot and its hash in the bucket")


def delete_and_undo(site: Site, root: kvorum.Client) -> None:
    """The cluster has compacted the revision, so the keys come from the archive."""
    before = root.put("app/size", "3", lease=root.lease(3600)).header.revision
    root.compact(root.delete_prefix("app/").header.revision)
    with open_store(site.location) as store:
        archive = Archive(store)
        eventually(lambda: archive.catalogue().chains[-1].end.revision > before, what="the deletion in the bucket")
    undo = next(command for command in manual.commands("Undo") if "--yes" in command)
    site.run(f"{undo.replace(' 3 ', f' {before} ')} --archive {BUCKET} --age-identity /etc/kvorum/backup.key")
    assert [value for value, _ in root.get_prefix("app/")] == [b"blue", b"3"]


def restore(site: Site, keeps_lease_ids: bool) -> int:
    """Follow the manual. Returns the restored revision."""
    for machine in site.machines[1:]:
        shutil.copy(site.key, machine.root / "etc/kvorum")
    revision = 0
    for every, written in manual.steps("Restore from an archive"):
        command = f"{written} --new-lease-ids=false" if keeps_lease_ids and "snapshot restore" in written else written
        with pytest.MonkeyPatch.context() as patch:
            patch.delenv("KVORUMCTL_ENDPOINTS")  # it conflicts with --endpoints
            printed = site.run(command)
        if "snapshot restore" in command:
            (flag, revision_text), *_ = re.findall(r"(--to-point \d+:(\d+)[:\d]+)", printed)
            command, revision = f"{command} {flag}", int(revision_text)
        with ThreadPoolExecutor() as pool:
            list(pool.map(partial(site.run, command), site.machines[1:] if every else []))
        if "systemctl start" in command:
            site.wait_until_healthy()
    rows = [line.split("|") for line in printed.splitlines() if ":2381" in line]
    assert (len(rows), len({row[2] for row in rows})) == (3, 1), printed
    return revision


def check_keys(site: Site, server: ApiServer, revision: int, keeps_lease_ids: bool) -> None:
    expected = {write.key: write[1:4] for write in server.writes if write.revision <= revision}
    with site.client("apiserver") as client:
        found = {meta.key: (value, meta.lease_id, meta.mod_revision) for value, meta in client.get_prefix("/registry/")}
        if not keeps_lease_ids:
            new_ids = {lease: found[key][1] for key, (_, lease, _) in expected.items() if lease}
            assert len(set(new_ids.values()) - {0, *new_ids}) == len(new_ids), "each lease has its own new ID"
            expected = {key: (value, new_ids.get(lease, 0), mod) for key, (value, lease, mod) in expected.items()}
        if revision > server.writes[-1].revision:
            expected[server.unacknowledged] = found[server.unacknowledged]
        assert found == expected
        with pytest.raises(errors.PermissionDenied):
            client.get("app/color")
    with site.client("root") as root:
        assert [(value, bool(meta.lease_id)) for value, meta in root.get_prefix("app/")] == [
            (b"blue", False),
            (b"3", True),
        ]
        assert set(root.list_users()) == {"root", "apiserver", "late"}
        for lease in {lease for _, lease, _ in found.values() if lease}:
            assert sorted(root.get_lease_info(lease).keys) == sorted(key for key in found if found[key][1] == lease)


@pytest.mark.soak
@pytest.mark.parametrize(("server_name", "keeps_lease_ids"), [("fake_s3", False), ("fake_s3", True), ("seaweed", True)])
def test_a_mistake_is_undone_and_a_lost_cluster_restored(
    server_name: str,
    keeps_lease_ids: bool,
    request: pytest.FixtureRequest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    location = request.getfixturevalue(server_name).location
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path, location, stack)
        for machine in site.machines:
            site.start(machine, "kvorum node --config-file /etc/kvorum/kvorum.toml")
        site.wait_until_healthy()
        with site.client() as client:
            client.put("app/color", "blue")
            add_users(client)
        with site.client("root") as root, site.client("apiserver") as client, ThreadPoolExecutor() as pool:
            server = ApiServer(client)
            writing = pool.submit(server.run)
            try:
                start_agent(site, monkeypatch)
                delete_and_undo(site, root)
                root.add_user("late", PASSWORD)
                hashed = root.hash_kv()
                undone = time.monotonic()
                (verify,) = manual.commands("Verify an archive")
                report = json.loads(site.run(f"{verify} -w json"))
                assert (report["faults"], report["hashes_compared"]) == ([], 1)
                allowed = upper_bound(LOSS_SECONDS, busy=True)
                eventually(lambda: writing.done() or server.writes[-1].acknowledged > undone + allowed)
            finally:
                server.stopping.set()
            destroyed = time.monotonic()
            site.kill()
            writing.result()
        for machine in site.machines:
            data = machine.root / "var/lib/kvorum/data"
            eventually(lambda: shutil.rmtree(data) is None, what=f"{data} removed")  # noqa: B023
        with open_store(location) as store:
            assert not any(b"/registry/" in store.read(stored.name) for stored in store.list())

        scratch = tmp_path / "earlier"
        site.run(
            f"kvorum snapshot restore {BUCKET} --age-identity {site.key} --data-dir {scratch} "
            f"--keep-history --to-revision {hashed.hash_revision}"
        )
        with contextlib.closing(RocksEngine(scratch / "store")) as engine:
            state = state_of(Keyspace(engine))
        assert (state.hash, state.compacted) == (hashed.hash, hashed.compact_revision)

        revision = restore(site, keeps_lease_ids)
        lost = [destroyed - write.acknowledged for write in server.writes if write.revision > revision]
        print(f"lost the last {max(lost, default=0):.1f} s of {len(server.writes)} writes")
        assert max(lost, default=0) <= allowed
        check_keys(site, server, revision, keeps_lease_ids)
