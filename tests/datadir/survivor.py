"""The data directory of a member that has outlived its cluster, with a real WAL and store."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from cluster.config.initial_cluster import Member
from cluster.config.node import NodeConfig, resolve
from cluster.datadir import force_new_cluster, whole_log
from cluster.runtime import last_quorum
from kvorum import etcd_pb2 as pb
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.log.entry import Entry, EntryKind, HardState
from storage.log.wal import Recovered, WriteAheadLog
from storage.state.membership import NOBODY
from tests.support.stores import entry

NOW_MS = 1_800_000_000_000


class Survivor:
    """Member 1 of a cluster that began with members 1 and 2. The members in `running` respond at their peer ports."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        members = tuple(Member(id, f"m{id}", f"tcp://m{id}:2380") for id in (1, 2))
        self.config: NodeConfig = resolve({"data-dir": str(directory)})._replace(member_id=1, members=members)
        self.running: set[int] = set()
        monkeypatch.setattr(last_quorum, "now_ms", lambda: NOW_MS)
        monkeypatch.setattr(force_new_cluster, "is_running", self._is_running)

    def _is_running(self, cluster_id: int, addresses: Sequence[str], config: object) -> bool:
        return any(f"tcp://m{id}:2380" in addresses for id in self.running)

    def open_log(self) -> tuple[WriteAheadLog, Recovered]:
        directory, cluster_id = Path(self.config.wal_dir), self.config.cluster_id
        return WriteAheadLog.open(directory, cluster_id=cluster_id, member_id=1, segment_bytes=1 << 16)

    def write(self, changes: Sequence[bytes], *, commit: int, applied: int = 0) -> None:
        """The log gets a leader's empty entry, the changes, and another empty entry."""
        entries = [
            Entry(1, index, EntryKind.CONFIG if data else EntryKind.NORMAL, data)
            for index, data in enumerate([b"", *changes, b""], 1)
        ]
        with closing(self.open_log()[0]) as journal:
            journal.append(HardState(1, 1, commit), entries)
        with closing(RocksEngine(Path(self.config.store_dir))) as engine:
            keyspace = Keyspace(engine, NOBODY)
            turn = keyspace.begin()
            for index, data in enumerate([b"", *changes, *[b""] * applied][:applied], 1):
                (turn.configure if data else turn.apply)(index, 1, data)
            keyspace.commit(turn)

    def write_keys(self, applied: int) -> None:
        """The log gets lease 5 and three puts, of which `applied` entries are committed and in the store."""
        puts = pb.PutRequest(key=b"lock", value=bytes(2000), lease=5), pb.PutRequest(key=b"a"), pb.PutRequest(key=b"b")
        requests = enumerate([pb.LeaseGrantRequest(ID=5, TTL=60), *puts], 1)
        entries = [Entry(1, index, EntryKind.NORMAL, entry(index, request)) for index, request in requests]
        with closing(self.open_log()[0]) as journal:
            journal.append(HardState(1, 1, applied), entries)
        with closing(RocksEngine(Path(self.config.store_dir))) as engine:
            whole_log.apply(Keyspace(engine), entries[:applied])
            engine.flush()

    def force(self, *, has_flag: bool = True) -> int:
        path = f"{self.config.data_dir}/node.json"
        self.config._replace(force_new_cluster=has_flag).save(path)
        return force_new_cluster.main([path])

    def log(self) -> tuple[list[Entry], int]:
        """The entries and the commit index."""
        journal, found = self.open_log()
        with closing(journal):
            return journal.read(1, found.last_index, 1 << 20), found.hard_state.commit
