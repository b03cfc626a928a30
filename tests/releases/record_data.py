"""Records the data of a release, which the tests then open without building it.

    .venv/bin/python -m tests.releases.record_data COMMIT

It writes into tests/releases/COMMIT/, where the tests find it:

    stopped.tar.xz      the only member of a cluster, with an alarm, stopped cleanly; and its snapshot
    killed.tar.xz       three members that were killed, each at another applied index (`killed` below)
    wals.tar.xz         WALs with released segments, cuts and a torn tail (record_wals.py)
    backup.tar.xz       from 0.2.0 on: a plain and an encrypted backup archive, and a key that only tests use
    deployment.tar.xz   from 0.3.0 on: a secrets directory, and the files of its hosts (record_deployment.py)
    data.json           what the release has reported about each

RocksDB writes the host name into its tables, so the script runs itself under another one, with unshare(1).
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage import row_keys, store_state
from storage.engine.rocks import RocksEngine
from storage.mvcc.range_tombstones import KEYS_MAX
from tests.releases import archives, contents, format_5, trees
from tests.releases.contents import call
from tests.support.backup_agents import await_backup
from tests.system.harness.cluster import ROOT, alive, eventually

HOST_NAME = "kvorum-release"
TTL = 1_000_000
LEASES = (1001, 1002, -1003)
LARGE_LEASE = 2000
SIZES = (0, 5, 100, 10_000)
"""Of values, in pairs of bytes."""


class Release(trees.Versions):
    def __init__(self, directory: Path, nodes: int, tree: Path) -> None:
        super().__init__(directory, nodes)
        self.source = tree
        del self.settings["bcrypt-cost"]  # the first release lacks it

    def kvorumctl(self, *words: str | Path) -> list[str | Path]:
        """The command line of the release's own kvorumctl."""
        return [*trees.python(self.source), "-m", "kvorum.ctl.main", f"--endpoints={self.endpoint(0)}", *words]

    def healthy(self, node: int) -> bool:
        return contents.serves(self, node)


def change_keys(client: kvorum.Client, dice: random.Random, count: int, sizes: tuple[int, ...] = SIZES) -> None:
    t = client.transactions
    for _ in range(count):
        key, choice = f"k/{dice.randrange(30):02}", dice.random()
        if choice < 0.5:
            client.put(key, dice.randbytes(2) * dice.choice(sizes))
        elif choice < 0.65:
            client.delete(key)
        elif choice < 0.8:
            client.put(key, "leased", lease=dice.choice(LEASES))
        elif choice < 0.82:
            client.delete_prefix(key[:-1])
        else:
            client.transaction([t.version(key) > 1], [t.put(key, "a"), t.delete(key + "x")], [t.put(key + "x", "b")])


def put_many(client: kvorum.Client, prefix: str, count: int, lease: int | None = None) -> None:
    for first in range(0, count, 128):
        keys = [f"{prefix}{number:04}" for number in range(first, min(first + 128, count))]
        client.transaction([], [client.transactions.put(key, "", lease=lease) for key in keys], [])


def fill(cluster: Release, dice: random.Random, sizes: tuple[int, ...] = SIZES) -> None:
    """Keys with a history, leases, a finished compaction, and a user if the release has users."""
    with kvorum.client(cluster.endpoints, timeout=30) as client:
        for lease in LEASES:
            call(cluster, 0, Method.LEASE_GRANT, ID=lease, TTL=TTL + lease)
        for key in (b"\0", b"\0\xff\0", b"\xff\xff"):
            client.put(key, key)
        change_keys(client, dice, 80, sizes)
        client.compact(client.put("k/00", "compacted").header.revision - 30, physical=True)
        change_keys(client, dice, 60, sizes)
    if contents.users(cluster, 0) is not None:
        call(cluster, 0, Method.USER_ADD, name="alice", options=pb.UserAddOptions(no_password=True))


def use_format_5(cluster: Release) -> dict[str, Any]:
    """Returns its part of the report, which is empty for a release without that format."""
    if cluster.source.name.startswith(archives.BEFORE_SESSIONS):
        return {}
    references = format_5.write(cluster)
    return {"references": references, "format 5": format_5.read(cluster, 0, references)}


def report(cluster: Release) -> dict[str, Any]:
    return {"data": contents.data(cluster, 0), "identity": contents.identity(cluster, 0)}


def stopped(directory: Path, tree: Path) -> dict[str, Any]:
    with Release(directory, 1, tree) as cluster:
        fill(cluster, random.Random(1))
        found = use_format_5(cluster)
        member = call(cluster, 0, Method.PUT, key=b"k/last").header.member_id
        call(cluster, 0, Method.ALARM, action=pb.AlarmRequest.ACTIVATE, memberID=member, alarm=pb.NOSPACE)
        (directory / "backup").mkdir()
        subprocess.run(cluster.kvorumctl("snapshot", "save", directory / "backup" / "snapshot.db"), check=True)
        found |= report(cluster)
        assert cluster.stop(0) == 0
    return found


def killed(directory: Path, tree: Path) -> dict[str, Any]:
    """A range and a lease with very many keys each are deleted. At the end

    node1   has both deletions in its store, and is in the middle of a compaction
    node2   has both only in its log
    node3   has neither, and its log ends with an entry that was never committed

    All stores are behind their logs. A clean stop flushes a store, and a kill leaves it at the last flush.
    """
    dice = random.Random(2)
    with Release(directory, 3, tree) as cluster:
        fill(cluster, dice)
        call(cluster, 0, Method.LEASE_GRANT, ID=LARGE_LEASE, TTL=TTL)
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            early = client.put("k/00", "early").header.revision
            for _ in range(8):
                put_many(client, "again/", 600)
            point = client.put("k/00", "point").header.revision
            put_many(client, "range/", KEYS_MAX + 1)
            put_many(client, "lease/", KEYS_MAX + 1, LARGE_LEASE)
        leave_uncommitted_entry(cluster, 2)
        assert cluster.stop(1) == 0
        assert cluster.stop(0) == 0
        cluster.start(1, wait=False)
        failpoints = directory / "failpoints"
        cluster.start(0, KVORUM_FAILPOINT=f"@{failpoints}")
        call(cluster, 0, Method.DELETE_RANGE, key=b"range/", range_end=b"range0")
        call(cluster, 0, Method.LEASE_REVOKE, ID=LARGE_LEASE)
        call(cluster, 0, Method.COMPACT, revision=early, physical=True)  # waits for all background work
        failpoints.write_text("applyBeforeSweep:sleep(1000)")
        call(cluster, 0, Method.COMPACT, revision=point)
        time.sleep(1.5)
        apply = cluster.pid(0, "apply")
        os.kill(apply, signal.SIGTERM)  # it flushes at once, while a whole node that stops would finish the sweep
        eventually(lambda: not alive(apply))
        cluster.destroy(0)
        with contextlib.closing(RocksEngine.view(cluster.data_dir(0) / "store")) as store:
            sweep = store_state.unpack_sweep(store.get(row_keys.SWEEP))
        assert sweep.done < sweep.target, "the compaction was not interrupted: run the script again"
        cluster.start(0)
        found = use_format_5(cluster)
        with kvorum.client(cluster.endpoints[:2], timeout=30) as client:
            change_keys(client, dice, 30)
            client.put("k/last", "")
        assert not call(cluster, 0, Method.RANGE, key=b"uncommitted").kvs
        return found | report(cluster)


def leave_uncommitted_entry(cluster: Release, node: int) -> None:
    """Kill the node while it leads and no other one has its last entry."""
    others = [other for other in range(3) if other != node]
    if cluster.leader() != node:
        call(
            cluster, cluster.leader(), Method.MOVE_LEADER, targetID=call(cluster, node, Method.STATUS).header.member_id
        )
    eventually(lambda: cluster.leader() == node and cluster.healthy(node))
    for other in others:
        cluster.pause(other, "raft")
    with contextlib.suppress(TimeoutError, kvorum.KvorumError):
        cluster.request(node, Method.PUT, pb.PutRequest(key=b"uncommitted"), timeout=0.3)
    cluster.destroy(node)
    assert any(b"uncommitted" in path.read_bytes() for path in (cluster.data_dir(node) / "wal").glob("*.wal"))
    for other in others:
        cluster.kill(other, "raft")
    cluster.await_ready()


def backup(directory: Path, tree: Path) -> dict[str, Any]:
    """Two agents back up one member. Each archive has a snapshot, and then segments with every kind of change."""
    dice, folders = random.Random(3), [directory / "plain", directory / "encrypted"]
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Release(Path(stack.enter_context(tempfile.TemporaryDirectory())), 1, tree))
        client = stack.enter_context(kvorum.client(cluster.endpoints, timeout=30))

        def backed_up() -> dict[str, Any]:
            revision = client.put("k/last", "").header.revision
            for folder in folders:
                await_backup(folder, revision)
            return contents.data(cluster, 0)

        fill(cluster, dice, sizes=(0, 5, 100, 1000))  # an encrypted snapshot does not compress
        for folder in (*folders, directory / "key"):
            folder.mkdir()
        keygen = cluster.kvorumctl("backup", "keygen", directory / "key" / "identity.txt")
        recipient = subprocess.check_output(keygen, text=True).strip()
        found, agents = {"snapshot revision": client.status().header.revision}, []
        for folder, flags in zip(folders, ([], [f"--age-recipient={recipient}"]), strict=True):
            agents.append(stack.enter_context(subprocess.Popen(cluster.kvorumctl("backup", "run", folder, *flags))))
            stack.callback(agents[-1].kill)
            await_backup(folder, found["snapshot revision"])
        change_keys(client, dice, 30)
        found["middle"] = backed_up()
        change_keys(client, dice, 30)
        client.compact(found["middle"]["revision"] + 5, physical=True)
        client.put("k/leased", "", lease=client.lease_grant(TTL, LARGE_LEASE).ID)
        client.revoke_lease(LEASES[0])
        call(cluster, 0, Method.USER_ADD, name="bob", options=pb.UserAddOptions(no_password=True))
        put_many(client, "range/", KEYS_MAX + 1)
        client.delete_prefix("range/")
        found["data"] = backed_up()
        for agent in agents:
            agent.terminate()
            assert agent.wait() == 0
    return found


def run_script(name: str, directory: Path, tree: Path) -> dict[str, Any]:
    script = Path(__file__).with_name(name)
    return json.loads(subprocess.check_output([*trees.python(tree), str(script), str(directory)]))


def wals(directory: Path, tree: Path) -> dict[str, Any]:
    return run_script("record_wals.py", directory, tree)


def deployment(directory: Path, tree: Path) -> dict[str, Any]:
    return run_script("record_deployment.py", directory, tree)


def main(commit: str, real_host_name: str = "") -> None:
    if not real_host_name:
        trees.built(commit)
        again = [sys.executable, "-m", __spec__.name, commit, socket.gethostname()]
        sys.exit(subprocess.call(["unshare", "--map-root-user", "--uts", *again], cwd=ROOT))
    socket.sethostname(HOST_NAME)
    target = archives.HERE / commit[:7]
    target.mkdir(exist_ok=True)
    reports = {}
    records = [wals, stopped, killed] + [backup] * (target.name not in archives.BEFORE_SESSIONS)
    for record in records + [deployment] * (trees.built(commit) / "ops/ansible").exists():
        with tempfile.TemporaryDirectory() as directory:
            reports[record.__name__] = record(Path(directory), trees.built(commit))
            forbidden = [directory.encode(), bytes(ROOT)] + [real_host_name.encode()] * (len(real_host_name) > 6)
            archives.pack(Path(directory), target / f"{record.__name__}.tar.xz", forbidden)
    (target / "data.json").write_text(json.dumps(reports, indent=1) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
