"""The meter of native calls against a simple model, and its counters on /metrics."""

from __future__ import annotations

import random
from bisect import bisect_left
from collections import Counter
from collections.abc import Container
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from cluster.runtime import native_calls
from cluster.runtime.native_calls import BOUNDS_SECONDS, ENDED, LASTED, SECONDS, STARTED
from cluster.supervisor.monitoring.call_metrics import native_by_method
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method, Record
from native._fast_path import lib
from native.call_meter import CHECKS_PER_TICK, CallMeter

GATEWAY = b"gateway"


def new_meter(directory: Path, gone: Container[bytes] = (), process: str = "apply") -> CallMeter:
    def address(identity: bytes) -> str | None:
        return None if identity in gone else "" if identity == GATEWAY else "10.0.0.1"

    return CallMeter(native_calls.open_rows(str(directory / process)), BOUNDS_SECONDS, address)


def batch(method: int, kind: int, *ids: int, status: int = 0) -> bytes:
    return b"".join(wire.encode(method, kind, status, id, b"") for id in ids)


def counted(directory: Path) -> Counter[tuple[int, int]]:
    """The cells that are not 0, by row and column."""
    rows = enumerate(native_calls.read(str(directory)))
    return Counter({(row, at): n for row, cells in rows for at, n in enumerate(cells) if n})


class Model:
    """One client. Only the first of the calls in flight with the same method and ID is timed."""

    def __init__(self, cells: Counter[tuple[int, int]]) -> None:
        self.cells, self.untimed = cells, Counter[int]()
        self.calls: dict[tuple[int, int], float] = {}
        self.cancelled: set[int] = set()

    def end(self, key: tuple[int, int], code: int, now: float) -> None:
        seconds = now - self.calls.pop(key)
        self.cells[key[0], ENDED.start + code] += 1
        self.cells[key[0], LASTED.start + bisect_left(BOUNDS_SECONDS, seconds)] += 1
        self.cells[key[0], SECONDS] += seconds  # type: ignore[assignment]

    def received(self, record: Record, now: float) -> None:
        key = record.method if record.method in wire.METHODS else 0, record.id
        if record.kind in (Kind.CALL, Kind.STREAM_OPEN):
            self.cells[key[0], STARTED] += 1
            self.untimed[key[0]] += key in self.calls
            self.calls.setdefault(key, now)
        elif record.kind == Kind.STREAM_CLOSE and (key in self.calls or self.untimed[key[0]]):
            self.cancelled.add(key[0])
            self.sent(record._replace(status=Code.CANCELLED), now)

    def sent(self, record: Record, now: float) -> None:
        key = record.method if record.method in wire.METHODS else 0, record.id
        code = record.status if record.status <= Code.UNAUTHENTICATED else Code.UNKNOWN
        if record.kind not in (Kind.REPLY, Kind.STREAM_CLOSE, Kind.RECORDED_ERROR):
            return
        if key in self.calls:
            self.end(key, code, now)
        elif self.untimed[key[0]] or (code and not (record.id and key[0] in self.cancelled)):
            if self.untimed[key[0]]:
                self.untimed[key[0]] -= 1
            else:
                self.cells[key[0], STARTED] += 1
            self.cells[key[0], ENDED.start + code] += 1

    def disconnected(self, now: float) -> None:
        for key in list(self.calls):
            self.end(key, Code.CANCELLED, now)
        for row, count in self.untimed.items():
            self.cells[row, ENDED.start + Code.CANCELLED] += count


@pytest.mark.parametrize("ids", [4, 60, 3000])
def test_random_batches_are_counted_like_the_model(tmp_path: Path, ids: int) -> None:
    gone: set[bytes] = set()
    rng, meter, cells, now = random.Random(ids), new_meter(tmp_path, gone), Counter[tuple[int, int]](), 0.0
    models: dict[bytes, Model] = {}
    for step in range(500):
        now += 2.0 ** rng.choice([-15, -15, -13, -11, -8, -4, 2])  # powers of two add up exactly
        identity = rng.choice([GATEWAY, b"a%d" % (step // 170), b"b%d" % (step // 60)])
        model = models.setdefault(identity, Model(Counter() if identity == GATEWAY else cells))
        records = [
            Record(
                rng.choice([0, Method.RANGE, Method.PUT, Method.WATCH, Method.RANGE_STREAM, 63, 64, 255]),
                rng.choice([*Kind, 255, Kind.CALL, Kind.CALL, Kind.REPLY, Kind.STREAM_OPEN]),
                rng.choice([0, 0, 0, 11, 14, 16, 17, 65535]),
                rng.randrange(ids) << rng.choice([0, 48]),
                rng.randbytes(rng.randrange(20)),
            )
            for _ in range(rng.randrange(60))
        ]
        if rng.random() < 0.1:
            meter.received(identity, b"".join(wire.encode(*each) for each in records)[:-1], now)  # malformed
        elif rng.random() < 0.5 or step < 30:
            meter.received(identity, b"".join(wire.encode(*each) for each in records), now)
            for record in records:
                model.received(record, now)
        else:
            answered = rng.sample(list(model.calls), min(len(model.calls), rng.randrange(15)))
            records += [Record(method, Kind.REPLY, 0, id, b"") for method, id in answered]
            meter.received(identity, b"", now)  # a node responds only to clients that have sent something
            meter.sent(identity, b"".join(wire.encode(*each) for each in records), now)
            for record in records:
                model.sent(record, now)
        if step % 50 == 0:
            meter.tick(now)
            assert counted(tmp_path) == cells
    gone.update(models)
    meter.tick(now)
    for model in models.values():
        model.disconnected(now)
    assert counted(tmp_path) == cells
    assert all(row[STARTED] == sum(row[ENDED]) for row in native_calls.read(str(tmp_path)))


def test_calls_beyond_the_limit_are_counted_but_not_timed(tmp_path: Path) -> None:
    meter, count, size = new_meter(tmp_path), lib.METER_TIMED_MAX + wire.BATCH_RECORDS_MAX, wire.BATCH_RECORDS_MAX
    meter.received(b"a", batch(Method.PUT, Kind.CALL, *range(size + 1)), 0)  # malformed: too many records
    for first in range(0, count, size):
        meter.received(b"a", batch(Method.PUT, Kind.CALL, *range(first, first + size)), 0)
    meter.sent(b"a", batch(Method.PUT, Kind.REPLY, *range(count)), 1)
    meter.received(b"a", batch(Method.PUT, Kind.CALL, 1), 1)  # the large table has been freed
    meter.sent(b"a", batch(Method.PUT, Kind.REPLY, 1), 2)
    row = native_calls.read(str(tmp_path))[Method.PUT]
    assert row[STARTED] == row[ENDED][Code.OK] == count + 1
    assert sum(row[LASTED]) == row[SECONDS] == lib.METER_TIMED_MAX + 1


@pytest.mark.parametrize("late", [None, Code.OK, Code.UNAVAILABLE])
def test_a_cancelled_call_ends_once_with_or_without_a_late_response(tmp_path: Path, late: Code | None) -> None:
    meter = new_meter(tmp_path)
    meter.received(b"a", batch(Method.RANGE, Kind.CALL, 1, 2), 0)
    meter.sent(b"a", batch(Method.RANGE, Kind.REPLY, 1), 1)
    meter.received(b"a", batch(Method.RANGE, Kind.STREAM_CLOSE, 1, 2), 2)
    if late is not None:
        meter.sent(b"a", batch(Method.RANGE, Kind.REPLY, 2, status=late), 7)
    meter.undeliverable(b"a", 100)  # would end a call that the meter still has
    row = native_calls.read(str(tmp_path))[Method.RANGE]
    assert (row[STARTED], sum(row[ENDED]), row[ENDED][Code.CANCELLED], row[SECONDS]) == (2, 2, 1, 3)


def test_every_client_that_has_disconnected_is_found(tmp_path: Path) -> None:
    gone: set[bytes] = set()
    meter, clients = new_meter(tmp_path, gone), [b"%d" % n for n in range(3 * CHECKS_PER_TICK)]
    for identity in clients:
        meter.received(identity, batch(Method.PUT, Kind.CALL, 1), 0)
    gone.update(clients[-7:])
    for _ in range(3):
        meter.tick(1)
    assert native_calls.read(str(tmp_path))[Method.PUT][ENDED][Code.CANCELLED] == 7


def test_the_page_adds_up_both_processes_and_their_predecessors(tmp_path: Path) -> None:
    for process in ("apply", "apply", "watch"):
        meter = new_meter(tmp_path, process=process)
        meter.received(b"a", batch(Method.RANGE, Kind.CALL, 1, 2), 0)
        meter.sent(b"a", batch(Method.RANGE, Kind.REPLY, 1, status=Code.OUT_OF_RANGE), 0.25)
    families = text_string_to_metric_families(native_by_method(native_calls.read(str(tmp_path))))
    found = {(one.name, *one.labels.values()): one.value for family in families for one in family.samples}
    assert found["kvorum_native_calls_started_total", "Range", "unary"] == 6
    assert found["kvorum_native_calls_total", "OutOfRange", "Range", "unary"] == 3
    assert found["kvorum_native_calls_total", "Unavailable", "Watch", "stream"] == 0, "a rate needs a first sample"
    assert found["kvorum_native_call_duration_seconds_bucket", "Range", "unary", "0.2048"] == 0
    assert found["kvorum_native_call_duration_seconds_bucket", "Range", "unary", "0.4096"] == 3
    assert found["kvorum_native_call_duration_seconds_sum", "Range", "unary"] == 0.75
