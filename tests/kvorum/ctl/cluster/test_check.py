"""kvorumctl check, at a fake node. test_diagnosis.py has the problems that `check health` finds."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum.ctl.cluster import check, load, one_survey
from kvorum.wire import Method, Record
from tests.kvorum._shared.backup.archived import Archived
from tests.kvorum.fake import Answer, FakeNode, Store
from tests.support.ctl import Start, ctl
from tests.support.surveys import links, seen


def test_health_says_what_is_wrong_and_what_to_do(node: FakeNode) -> None:
    code, out, err = ctl(f"--endpoints={node.address}", "check", "health")
    assert (code, err) == (1, b"")
    what, remedy, *_ = out.decode().splitlines()
    assert what == "b2: It was added and has never started."
    assert "member remove b2" in remedy


def test_an_election_is_no_problem_unless_it_lasts(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    store, leaders = Store(), [0, 0, 0xA1, 0xA1]  # a survey asks twice

    def handle(record: Record) -> Answer:
        if record.method != Method.STATUS:
            return store(record)
        return pb.StatusResponse(leader=leaders.pop(0) if leaders else 0).SerializeToString()

    command = f"--endpoints={start(handle).address}", "check", "health"
    assert b"There is no leader" not in ctl(*command)[1]
    monkeypatch.setattr(one_survey, "SETTLE_SECONDS", 0.0)
    assert b"There is no leader" in ctl(*command)[1]


@pytest.fixture
def surveys(monkeypatch: pytest.MonkeyPatch) -> list[Survey]:
    """What the next surveys find, in order."""
    found: list[Survey] = []
    monkeypatch.setattr(Surveyor, "_survey", lambda _: found.pop(0))
    return found


def test_health_shows_each_member_as_text_and_as_json(node: FakeNode, surveys: list[Survey]) -> None:
    new = seen(1, metrics=links([2, 3], unreachable=[3]) | {'kvorum_version{version="0.9.0"}': 1})
    old = seen(2, metrics={'kvorum_version{version="0.8.0"}': 1}, raftAppliedIndex=98_000)
    down = seen(3, error="late")
    down.name = "n3\x1b\n"
    surveys += [Survey(1, [new, old, down])] * 2
    command = f"--endpoints={node.address}", "check", "health"
    what, _, *table = ctl(*command)[1].decode().splitlines()
    assert what == r"n3\x1b\n: It does not answer: late."
    assert table == [
        "",
        "MEMBER    ROLE      RELEASE  LAG    CANNOT REACH",
        r"n1        leader    0.9.0    0      n3\x1b\n",
        "n2        follower  0.8.0    2,000  -",
        r"n3\x1b\n  silent    -        -      -",
    ]
    assert json.loads(ctl(*command, "-w", "json")[1])["members"] == [
        {"name": "n1", "id": "1", "role": "leader", "release": "0.9.0", "lag": 0, "cannot_reach": [down.name]},
        {"name": "n2", "id": "2", "role": "follower", "release": "0.8.0", "lag": 2000, "cannot_reach": None},
        {"name": down.name, "id": "3", "role": "silent", "release": None, "lag": None, "cannot_reach": None},
    ]


def test_a_missing_link_is_no_problem_unless_it_lasts(
    node: FakeNode, surveys: list[Survey], monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = Survey(1, [seen(1), seen(2), seen(3, metrics=links([1, 2], unreachable=[2]))])
    surveys += [broken, Survey(1, [seen(1), seen(2), seen(3)]), broken]
    command = f"--endpoints={node.address}", "check", "health"
    assert ctl(*command)[0] == 0
    monkeypatch.setattr(one_survey, "SETTLE_SECONDS", 0.0)
    assert ctl(*command)[0] == 1


@pytest.mark.parametrize("damage", ["lost old changes", "altered snapshot", "altered changes"])
def test_a_damaged_archive_is_a_problem(tmp_path: Path, damage: str) -> None:
    archived = Archived(tmp_path, start=int(time.time()))
    snapshots, segments = [], []
    for _ in range(3):
        snapshots.append(archived.snapshot())
        for _ in range(2):
            archived.put(b"k")
            segments += archived.segments()
    assert list(check._backup_problems(str(tmp_path), 7)) == []
    if damage == "lost old changes":
        segments[0].unlink()
    else:
        path = snapshots[-1] if damage == "altered snapshot" else segments[-1]
        path.write_bytes(path.read_bytes()[::-1])
    (problem,) = check._backup_problems(str(tmp_path), 7)
    assert problem.what.startswith("The archive is damaged")


@pytest.mark.integration
def test_health_of_a_cluster_that_cannot_be_reached() -> None:
    code, out, err = ctl("--endpoints=127.0.0.1:1", "--command-timeout=100ms", "check", "health")
    assert (code, out) == (2, b"")
    assert b"no endpoint answers: tcp://127.0.0.1:1: connection refused\nCheck that a member runs at" in err


@pytest.mark.integration
def test_perf_writes_at_the_rate_of_its_load_and_cleans_up(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load, "PERF_SECONDS", 0.4)
    monkeypatch.setitem(load.PERF, "s", load.Load(500, 20))
    node.store.kvs[b"other"] = pb.KeyValue(key=b"other")
    code, out, err = ctl(f"--endpoints={node.address}", "check", "perf", "--load=small", "--auto-compact")
    compacting, compacted, *verdict = out.decode().splitlines()
    assert re.fullmatch(r"Compacting with revision (\d+)\nCompacted with revision \1", f"{compacting}\n{compacted}")
    assert (code, err, verdict[-1]) in ((0, b"", "PASS"), (1, b"", "FAIL")), "a slow machine may fail"
    written = [event.kv for event in node.store.history if event.type == pb.Event.PUT]
    assert 0 < len(written) <= 200
    assert {(len(kv.key), len(kv.value)) for kv in written} == {(len("/etcdctl-check-perf/") + 256, 1024)}
    assert list(node.store.kvs) == [b"other"]


@pytest.mark.integration
def test_perf_fails_on_errors_and_on_a_low_rate(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load, "PERF_SECONDS", 0.1)
    store = Store()

    def handle(record: Record) -> Answer:
        return errors.NoSpace() if record.method == Method.PUT else store(record)

    code, out, _ = ctl(f"--endpoints={start(handle).address}", "check", "perf")
    assert code == 1
    lines = out.decode().splitlines()
    assert lines[0] == "FAIL: too many errors"
    assert re.fullmatch(r"FAIL: ERROR\(etcdserver: mvcc: database space exceeded\) -> \d+", lines[1])
    assert lines[2] == "FAIL: Throughput too low: 1 writes/s"
    assert lines[-1] == "FAIL"


def test_the_verdict_is_etcdctls(capsys: pytest.CaptureFixture[str]) -> None:
    report = load.Report()
    report.seconds, report.took = [0.01] * 90 + [0.6, 0.9], 1.0
    assert not load.verdict(report, 100)
    assert capsys.readouterr().out.splitlines() == [
        "PASS: Throughput is 93 writes/s",
        "Slowest request took too long: 0.900000s",
        "Stddev too high: 0.110158s",
        "FAIL",
    ]


def test_datascale_tells_the_memory_that_the_keys_took(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(load.DATASCALE, "s", load.Load(60, 20))
    command = f"--endpoints={node.address}", "check", "datascale"
    code, out, _ = ctl(*command)
    assert (code, out) == (1, b"FAIL: Could not read process_resident_memory_bytes before the put operations.\n")
    node.store.metrics = {"process_resident_memory_bytes": 1e6}
    code, out, err = ctl(*command)
    assert (code, err) == (0, b"")
    what = "60 key-value pairs, 1024 bytes per key-value, 20 concurrent clients"
    assert out.decode().splitlines() == [
        f"Start data scale check for work load [{what}].",
        "PASS: Approximate system memory used : 0.00 MB.",
    ]
    assert len(node.store.history) == 120
    assert node.store.kvs == {}


def test_a_prefix_with_keys_is_refused_and_kept(node: FakeNode) -> None:
    node.store.kvs[b"p/1"] = pb.KeyValue(key=b"p/1")
    code, out, err = ctl(f"--endpoints={node.address}", "check", "perf", "--prefix=p/")
    assert (code, out) == (3, b"")
    assert err == b'Error: prefix "p/" has keys. Choose another --prefix\n'
    assert list(node.store.kvs) == [b"p/1"]
