"""A watcher gets every change once, whatever is lost, stalls or restarts."""

from __future__ import annotations

import random

import pytest

import storage.mvcc.history
import storage.mvcc.range_tombstones
from cluster.ipc.message_types import Changes
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.sizes.memory import SIZES
from tests.watch.harness import World


class Client:
    """A client that resumes after a loss, and checks every event."""

    def __init__(self, name: int, rng: random.Random, world: World) -> None:
        self.name, self.world = name, world
        self.key = bytes([rng.choice(b"abcd")])
        self.end = rng.choice([b"", b"c", b"z", b"\0"])
        if self.end and self.end != b"\0" and self.end <= self.key:
            self.end = b""
        self.filters = rng.choice([[], [], [0], [1]])
        self.start = rng.choice([0, 1, max(1, world.keyspace.revision - 3), world.keyspace.revision + 4])
        self.prev_kv = rng.random() < 0.5
        self.got: list[tuple[int, bytes]] = []
        self.compacted = 0
        self.connections = 0
        self.next = self.start
        self.connect()

    def connect(self) -> None:
        self.connections += 1
        self.identity = b"%d/%d" % (self.name, self.connections)
        self.read = 0
        create = {"key": self.key, "range_end": self.end, "start_revision": self.next}
        self.world.watch(self.identity, **create, filters=self.filters, prev_kv=self.prev_kv)

    def take(self) -> None:
        records = self.world.inbox.get(self.identity, [])
        for record in records[self.read :]:
            if record.kind == Kind.STREAM_CLOSE:
                self.connect()
                return
            response = pb.WatchResponse.FromString(record.payload)
            if response.created and not self.next:
                self.next = self.start = response.header.revision + 1
            if response.canceled:
                self.compacted = response.compact_revision
                assert self.next < self.compacted
            revisions = [e.kv.mod_revision for e in response.events]
            assert revisions == sorted(revisions)
            assert all(r >= self.next for r in revisions), "told twice, or before its start"
            for event in response.events:
                event.ClearField("prev_kv")
                self.got.append((event.kv.mod_revision, event.SerializeToString()))
            if revisions:
                self.next = revisions[-1] + 1
        self.read = len(records)

    def wants(self, raw: bytes) -> bool:
        event = pb.Event.FromString(raw)
        key = event.kv.key
        inside = key == self.key if not self.end else key >= self.key and (self.end == b"\0" or key < self.end)
        return inside and event.type not in self.filters


@pytest.mark.soak(except_every=5)
@pytest.mark.parametrize("seed", range(40))
def test_every_watcher_gets_every_change_once_whatever_happens(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", (5000, 0, 1)[seed % 3])
    monkeypatch.setattr(storage.mvcc.history, "STEP_ROWS", 2)
    if seed % 2:  # few changes stay in the ring, and their history takes many slices
        monkeypatch.setattr(SIZES, "event_ring", 100)
        monkeypatch.setattr("storage.mvcc.selected_history.DROPPED_BYTES", 50)
        monkeypatch.setattr("cluster.watch.catch_up.SLICE_BYTES", 30 * 512)
        monkeypatch.setattr("storage.mvcc.selected_history.FIRST_ROWS", 3)
    rng = random.Random(seed)
    world = World(response_bytes_max=rng.choice([200, 1 << 20]))
    world.prompt = False
    clients: list[Client] = []
    for _ in range(300):
        what = rng.random()
        if what < 0.45:
            keys = rng.sample(b"abcd", rng.randint(1, 3))
            world.commit(
                *(
                    (Method.PUT, pb.PutRequest(key=bytes([k]), value=b"%d" % rng.randrange(99)).SerializeToString())
                    for k in keys
                )
            )
        elif what < 0.55:
            world.delete(b"a", rng.choice([b"", b"c", b"z"]))
        elif what < 0.60 and world.keyspace.revision > world.keyspace.compacted + 8:
            world.compact(world.keyspace.revision - rng.randint(1, 6))
            while not world.keyspace.sweep_held and world.keyspace.sweep():
                pass
        elif what < 0.70 and len(clients) < 8:
            clients.append(Client(len(clients), rng, world))
        elif what < 0.75 and clients:
            world.stalled ^= {rng.choice(clients).identity}
        elif what < 0.78 and world.to_watch:  # a message between the processes is lost with its session
            lost = [item for item in world.to_watch if isinstance(item, Changes)]
            if lost:
                world.to_watch.remove(lost[0])
        elif what < 0.80:
            world.restart_watch()
            world.stalled.clear()
            world.inbox.clear()
            world.settle(2)
            for client in clients:
                if not client.compacted:
                    client.connect()
        elif what < 0.82 and clients:  # a connection breaks: what was on its way is gone
            client = rng.choice(clients)
            if not client.compacted:
                world.gone.add(client.identity)
                client.take()
                client.connect()
        else:
            world.settle(rng.randint(0, 2))
        for client in clients:
            client.take()
    world.stalled.clear()
    for _ in range(5):
        world.feed.tick(1)
        world.settle(10)
        while world.to_watch:  # history is being fetched
            world.settle(1)
        for client in clients:
            client.take()
    assert clients
    for client in clients:
        until = world.keyspace.revision if not client.compacted else client.next - 1
        wanted = [(r, e) for r, e in world.events if client.start <= r <= until and client.wants(e)]
        assert client.got == wanted, (seed, client.name)
        if not client.compacted:
            assert client.start > world.keyspace.revision or client.start >= 1
