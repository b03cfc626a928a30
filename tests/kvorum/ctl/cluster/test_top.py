"""kvorumctl top: its numbers, its layout, and the terminal."""

from __future__ import annotations

import json
import os
import pty
import select
import signal
import subprocess
import sys
import termios

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.survey import Seen, Survey
from kvorum._shared.overview.tables import View, number, view
from kvorum.ctl.cluster import top
from kvorum.ctl.cluster.report import report
from tests.kvorum.fake import FakeNode
from tests.support.children import Child
from tests.support.ctl import ctl
from tests.support.surveys import seen
from tests.timing import HANG_SECONDS

FSYNC = "etcd_disk_wal_fsync_duration_seconds"


def at(seconds: float, one: Seen) -> Seen:
    one.at = seconds
    return one


def example(*, hex: bool = False) -> View:
    """n1 has done 4200 puts in 2 seconds, n2 has restarted in between, and n3 is gone."""
    changes = [pb.PrefixChanges(prefix=b"/pods/", count=15), pb.PrefixChanges(prefix=b"/\x1b[2J/", count=5)]
    before = Survey(
        0xC1,
        [
            at(10, seen(1, metrics={"etcd_mvcc_put_total": 800, f"{FSYNC}_count": 10, f"{FSYNC}_sum": 1.0})),
            at(10, seen(2, metrics={"etcd_mvcc_range_total": 500})),
            seen(3),
        ],
    )
    metrics = {"etcd_mvcc_put_total": 5000, "etcd_mvcc_delete_total": 0, f"{FSYNC}_count": 30, f"{FSYNC}_sum": 1.1}
    now = [
        at(12, seen(1, metrics=metrics, header=pb.ResponseHeader(revision=70_000), changes=changes)),
        at(12, seen(2, metrics={"etcd_mvcc_range_total": 20}, raftAppliedIndex=99_990)),
        seen(3, error="connection refused"),
    ]
    return view(before, Survey(0xC1, now), hex=hex)


def test_prefixes_in_hexadecimal() -> None:
    assert example(hex=True).prefixes.rows[0] == (r"\x2f\x70\x6f\x64\x73\x2f", "75%")


def test_the_numbers_follow_from_two_surveys() -> None:
    shown = example()
    assert shown.title == "Cluster c1   3 members   leader n1 (term 2)   revision 70000"
    assert shown.facts[0].startswith("2,100 puts/s   0 deletes/s")
    assert [row[:3] for row in shown.members.rows] == [
        ["n1", "leader", "0"],
        ["n2", "follower", "10"],
        ["n3", "silent", "-"],
    ]
    assert [row[4] for row in shown.members.rows] == ["5.00", "-", "-"], "20 fsyncs took 0.1 s"
    assert [row[:2] for row in shown.load.rows] == [["n1", "-"], ["n2", "-"]], "a counter that fell has no rate"
    assert shown.prefixes == (
        ("BUSIEST PREFIXES", "OF THE LAST 20 CHANGES"),
        [("/pods/", "75%"), ("/\\x1b[2J/", "25%")],
    )


def test_native_calls_have_a_rate_failures_and_a_mean_latency() -> None:
    names = ("calls_started_total", "calls_failed_total", "call_duration_seconds_count", "call_duration_seconds_sum")

    def survey(seconds: float, *values: float) -> Survey:
        metrics = {f"kvorum_native_{name}": value for name, value in zip(names, values, strict=True)}
        return Survey(0xC1, [at(seconds, seen(1, metrics=metrics)), at(seconds, seen(2, metrics={}))])

    shown = view(survey(10, 100, 1, 100, 1.0), survey(12, 700, 9, 600, 2.25))
    assert shown.native.rows == [["n1", "300", "4", "2.50"], ["n2", "-", "-", "-"]], "n2 runs an earlier release"
    assert any("NATIVE CALLS/s" in line for line in top.lines(shown, 80, "12:00:00"))


def test_callers_are_summed_over_the_members_that_report_them() -> None:
    members = [seen(1), seen(2), seen(3), seen(4)]
    ada, odd = (pb.CallerCount(name=name, calls=calls) for name, calls in ((b"ada", 100), (b"\x1b[2J\n", 120)))
    members[0].callers = pb.CallersResponse(seconds=5, calls=250, users=[odd, ada])
    members[1].callers = pb.CallersResponse(
        seconds=10, calls=100, users=[ada], addresses=[{"name": b"::1", "calls": 60}]
    )
    members[2].callers_error = errors.Unavailable("no response")
    members[3].callers = pb.CallersResponse()  # it has just started
    survey = Survey(0xC1, members)
    shown = view(survey, survey)
    assert shown.users.rows == [("ada", "30", "50%", "0"), (r"\x1b[2J\n", "24", "40%", "0")]
    assert shown.addresses.rows == [("::1", "6", "10%", "0")]
    assert list(top.lines(shown, 80, ""))[-1] == "The callers of n3 are not included: no response."
    assert json.loads(json.dumps(report(survey, survey)))["callers"] == {
        "calls_per_second": 60,
        "users": [
            {"name": "ada", "calls_per_second": 30, "used_seconds_per_second": 0},
            {"name": r"\x1b[2J\n", "calls_per_second": 24, "used_seconds_per_second": 0},
        ],
        "addresses": [{"name": "::1", "calls_per_second": 6, "used_seconds_per_second": 0}],
        "missing_members": ["n3"],
    }


def test_callers_are_ranked_by_their_time() -> None:
    members = [seen(1), seen(2)]
    lists, gets = pb.CallerCount(name=b"lists", calls=10, used_seconds=2), pb.CallerCount(name=b"gets", calls=90)
    gets.used_seconds = 0.01
    members[0].callers = pb.CallersResponse(seconds=5, calls=100, users=[lists, gets], timed=True)
    members[1].callers = pb.CallersResponse(seconds=10, calls=10, users=[lists], timed=True)
    survey = Survey(0xC1, members)
    shown = view(survey, survey)
    assert shown.users.rows == [("lists", "3", "14%", "600"), ("gets", "18", "86%", "2")]
    users = json.loads(json.dumps(report(survey, survey)))["callers"]["users"]
    assert [each["used_seconds_per_second"] for each in users] == [pytest.approx(0.6), 0.002]


def test_a_long_read_is_shown_when_its_call_no_longer_counts() -> None:
    member = seen(1)
    member.callers = pb.CallersResponse(seconds=5, users=[{"name": b"ada", "used_seconds": 5}], timed=True)
    survey = Survey(0xC1, [member])
    assert view(survey, survey).users.rows == [("ada", "0", "0%", "1,000")]


def test_everything_fits_into_80_columns() -> None:
    shown = example()
    for row in shown.members.rows:
        row[0] = f"{row[0]}.a-very-long-name.example.org"  # type: ignore[index]
    lines = list(top.lines(shown, 80, "12:00:00"))
    assert max(map(len, lines)) <= 80
    assert lines[3] == "! n3: It does not answer: connection refused."
    assert any(line.startswith("n1.a-very") and "…" in line for line in lines)


@pytest.mark.parametrize(
    ("value", "text"), [(None, "-"), (0, "0"), (0.414, "0.41"), (3, "3"), (12.34, "12.3"), (4210.4, "4,210")]
)
def test_numbers_are_short(value: float | None, text: str) -> None:
    assert number(value) == text


def test_without_a_terminal_it_prints_once(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(top, "ONCE_SECONDS", 0.01)
    monkeypatch.setattr(top, "ANSWER_SECONDS_MAX", HANG_SECONDS)
    code, out, err = ctl(f"--endpoints={node.address}", "top")
    assert (code, err) == (1, b""), "one member has never started"
    assert b"\x1b" not in out
    assert out.startswith(b"Cluster c1   2 members   leader node1 (term 2)")
    assert ctl("--endpoints=127.0.0.1:1", "top", "--command-timeout=50ms")[0] == 2


def test_on_a_terminal_it_refreshes_in_place_until_it_is_interrupted(node: FakeNode) -> None:
    master, slave = pty.openpty()
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={node.address}", "top", "--interval=50ms"]
    with Child(command, stdout=slave, stderr=subprocess.PIPE) as process:
        os.close(slave)
        try:
            out = b""
            while out.count(top.HOME.encode() + b"Cluster c1") < 2:
                out += os.read(master, 4096)
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 130
            assert process.stderr is not None
            assert process.stderr.read() == b""
        finally:
            process.kill()
            os.close(master)


@pytest.mark.parametrize("width", [5, 20, 40, 60])
def test_a_narrow_terminal_loses_columns_and_wraps_no_line(width: int) -> None:
    lines = list(top.lines(example(), width, "12:00:00"))
    assert max(map(len, lines)) <= width
    assert width < 20 or any(line.split()[:2] == ["n1", "leader"] for line in lines)


def test_q_quits_and_restores_the_terminal(node: FakeNode) -> None:
    master, slave = pty.openpty()
    mode = termios.tcgetattr(slave)
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={node.address}", "top", "--interval=50ms"]
    with Child(command, stdin=slave, stdout=slave) as process:
        out = b""
        while b"Cluster c1" not in out:
            out += os.read(master, 4096)
        os.write(master, b"q")
        while process.poll() is None:
            if select.select([master], [], [], 0.05)[0]:
                os.read(master, 4096)
        assert (process.returncode, termios.tcgetattr(slave)) == (0, mode)
    os.close(master)
    os.close(slave)
