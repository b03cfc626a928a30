"""F1 to F3: a noisy client beside a polite one. Work is counted in the rows that scans visit, so there is no clock."""

from __future__ import annotations

from itertools import count

import pytest

from cluster import scheduler
from cluster.apply.writes import entries
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.mvcc import limits, reads
from tests.simulation.calm import calm
from tests.simulation.clients import METHOD_OF
from tests.simulation.node import Store
from tests.simulation.run import Run
from tests.simulation.world import MILLISECOND, SECOND
from tests.support.memory_engine import MemoryValues
from tests.support.stores import put_op, range_op

KEYS, SLICE_ROWS, TURN_ROWS, WORKERS = 640, 64, 100, 40
ROW_SECONDS = scheduler.TURN_SECONDS / TURN_ROWS
CHARGE = scheduler.Scheduler.charge
ALL = {"key": b"data/", "range_end": b"data0"}
NOISE = {
    "lists": pb.RangeRequest(**ALL),
    "newest key": pb.RangeRequest(**ALL, limit=1, sort_target="MOD", sort_order="DESCEND"),
    "sorted lists": pb.RangeRequest(**ALL, sort_target="VALUE"),
    "read-only transactions": pb.TxnRequest(success=[range_op(b"data/", b"data0")]),
    "sorting writes": pb.TxnRequest(
        success=[put_op(b"noise"), range_op(b"data/", b"data0", limit=1, sort_target="MOD")]
    ),
}


def roomy(plan):
    """The leader accepts an entry with all of the noise."""
    calm(plan)
    plan.sizes.uncommitted_bytes = 1 << 20


class Cluster:
    """Three members without other clients. Requests go to a follower, whose turns and rows are counted."""

    def __init__(self, monkeypatch):
        self.rows = self.turns = self.turn_rows_max = 0
        self.responses: dict[int, wire.Record] = {}
        self._ids = count(1)
        monkeypatch.setattr(reads, "SLICE_BYTES", SLICE_ROWS * reads.KEY_COST)
        monkeypatch.setattr(entries, "WINDOW", KEYS)
        self.run = run = Run(0, plan=roomy)
        for node in run.nodes.values():
            node.reply = self._receive
            for actor in node.actors:
                node.start(actor)
        run.let(3 * SECOND)
        self.leader = run.leader
        self.node = next(node for node in run.nodes.values() if node is not self.leader)
        for first in range(0, KEYS, 128):
            self.call(pb.TxnRequest(success=[put_op(b"data/%04d" % at) for at in range(first, first + 128)]))
        self.call(pb.PutRequest(key=b"own/key"))
        monkeypatch.setattr(limits, "ENTRY_BYTES", KEYS * limits.KEY_BYTES)  # one sorting write ends an entry
        self._count_work(monkeypatch)

    def _count_work(self, monkeypatch):
        engine, applyd, turn = self.node.engine, self.node.applyd, self.node.applyd.turn
        clock = applyd._clock

        def counted(rows):
            for row in rows:
                self.rows += engine.in_turn
                yield row

        def counted_turn():
            before = self.rows
            turn()
            self.turns += 1
            self.turn_rows_max = max(self.turn_rows_max, self.rows - before)

        engine.scan = lambda *range, **options: counted(Store.scan(engine, *range, **options))
        engine.values = lambda *range, once: MemoryValues(counted([kv for _, kv in Store.scan(engine, *range)]))
        applyd._calls.scheduler.clock = lambda: self.rows * ROW_SECONDS
        applyd._clock = lambda: clock() + self.rows * ROW_SECONDS
        applyd.turn = counted_turn

    def _receive(self, name, frame):
        self.responses |= {record.id: record for record in wire.decode(frame)}

    def send(self, name, request):
        id = next(self._ids)
        record = wire.encode(METHOD_OF[type(request)], Kind.CALL, 0, id, request.SerializeToString())
        self.node.apply.receive("clients", name, record)
        return id

    def wait(self, ids):
        world = self.run.world
        deadline = world.now + 20 * SECOND
        while not all(id in self.responses for id in ids):
            assert world.now < deadline
            world.run(world.now + MILLISECOND // 10)
        assert [self.responses[id].status for id in ids] == [0] * len(ids)

    def call(self, request, name=b"polite"):
        """Returns the turns and the rows that the call has waited for."""
        turns, rows = self.turns, self.rows
        self.wait([self.send(name, request)])
        return self.turns - turns, self.rows - rows


@pytest.mark.soak(
    except_for=[
        "lists-many",
        "newest key-the polite client's",
        "sorted lists-one",
        "read-only transactions-one",
        "sorting writes-one",
    ]
)
@pytest.mark.integration
@pytest.mark.parametrize("connections", ["the polite client's", "one", "many"])
@pytest.mark.parametrize("noise", NOISE)
def test_short_requests_overtake_the_noise_and_nothing_starves(noise, connections, monkeypatch):
    cluster = Cluster(monkeypatch)
    names = {"the polite client's": [b"polite"], "one": [b"noisy"], "many": [b"%d" % n for n in range(WORKERS)]}
    noisy = [cluster.send(name, NOISE[noise]) for name in (names[connections] * WORKERS)[:WORKERS]]
    cluster.run.let(10 * MILLISECOND)
    step_rows = 2 * KEYS if noise == "sorting writes" else SLICE_ROWS  # a write is applied at once
    for request in (pb.RangeRequest(key=b"own/key"), pb.RangeRequest(key=b"own/", range_end=b"own0")):
        request.serializable = True
        turns, _ = cluster.call(request)
        assert turns <= (2 if connections == "one" else 2 + WORKERS * SLICE_ROWS // TURN_ROWS)
    _, rows = cluster.call(pb.PutRequest(key=b"own/key"))
    assert noise != "sorting writes" or rows <= 3 * step_rows
    assert not all(id in cluster.responses for id in noisy), "the noise was over too soon"
    cluster.wait(noisy)
    assert cluster.rows >= WORKERS * KEYS
    assert cluster.turn_rows_max <= TURN_ROWS + step_rows
    assert cluster.run.leader is cluster.leader


@pytest.mark.parametrize(
    ("noise", "owner", "name", "mutant"),
    [
        ("lists", scheduler, "TURN_SECONDS", 1e9),
        ("lists", scheduler.Scheduler, "charge", lambda self, job, cost, more: CHARGE(self, job, -cost, more)),
        ("sorting writes", entries.Entries, "has_room", lambda self, ranged: True),
    ],
    ids=["a turn has no budget", "the heaviest job goes first", "a lane has no window"],
)
def test_unfair_mutants_are_caught(noise, owner, name, mutant, monkeypatch):
    monkeypatch.setattr(owner, name, mutant)
    with pytest.raises(AssertionError):
        test_short_requests_overtake_the_noise_and_nothing_starves(noise, "one", monkeypatch)


@pytest.mark.parametrize("begun", [False, True])
def test_abandoned_reads_cost_nothing_more(begun, monkeypatch):
    cluster = Cluster(monkeypatch)
    noisy = [cluster.send(b"noisy", NOISE["newest key"]) for _ in range(WORKERS)]
    while begun and cluster.rows < 2 * KEYS:
        cluster.run.let(MILLISECOND // 10)
    cancellations = [wire.encode(Method.RANGE, Kind.STREAM_CLOSE, 0, id, b"") for id in noisy]
    cluster.node.apply.receive("clients", b"noisy", b"".join(cancellations))
    before = cluster.rows
    cluster.run.let(SECOND)
    assert cluster.rows == before
    assert cluster.node.applyd.metrics.reads_abandoned.value == len(set(noisy) - set(cluster.responses)) > WORKERS // 2
