"""The log when its reader hangs."""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.replica.health.cluster_log import ClusterLog
from cluster.runtime import log
from tests.timing import HANG_SECONDS

ROOT = Path(__file__).parents[2]
TALKER = """
import sys
from cluster.runtime import log
log.setup("n1")
for number in range(3000):
    log.warn(f"line {number} " + "x" * 100)
print("done", flush=True)
sys.stdin.readline()
log.info("at last")
"""


def test_a_log_line_never_waits_for_the_reader() -> None:
    """Lines are whole, and those that fit come in order. The next line says how many were dropped."""
    talker = subprocess.Popen(
        [sys.executable, "-c", TALKER], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    assert talker.stdin is not None
    assert talker.stdout is not None
    assert talker.stderr is not None
    with talker:
        try:
            assert talker.stdout.readline() == b"done\n", "it waits for us"
            early, pipe = b"", talker.stderr.fileno()
            while select.select([pipe], [], [], 0.0)[0]:
                early += os.read(pipe, 1 << 16)
            talker.stdin.write(b"\n")
            talker.stdin.flush()
            late = talker.stderr.read()
            assert talker.wait(HANG_SECONDS) == 0
        finally:
            talker.kill()
    lines = early.decode().splitlines()
    assert [line.split()[4] for line in lines] == [str(number) for number in range(len(lines))]
    assert 100 < len(lines) < 3000
    assert late.decode().endswith(
        f"at last (and {3000 - len(lines)} lines were dropped before this one: stderr was full)\n"
    )


def test_the_log_in_json_and_in_files(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """--log-format json --log-outputs FILE,stdout: etcd's fields, for the programs that read its log."""
    inherited = log.settings("warn", "json", (str(tmp_path / "log"), "stdout"))
    try:
        log.inherit("n1/raft", inherited)
        log.info("nothing")
        log.warn('a "word"\nand another')
        log.final_error("the end")
    finally:
        log.setup("n1")
    text = capfd.readouterr().out
    assert (tmp_path / "log").read_text() == text
    first, last = map(json.loads, text.splitlines())
    assert first.pop("ts").endswith("Z")
    assert first == {"level": "warn", "logger": "n1/raft", "msg": 'a "word"\nand another'}
    assert last["msg"] == "the end"
    with pytest.raises(FileNotFoundError):
        log.setup("n1", outputs=[str(tmp_path / "missing" / "log")])


def test_changes_of_the_cluster_are_one_line_each(capfd: pytest.CaptureFixture[str]) -> None:
    log.setup("n1")
    lines, urls = ClusterLog(1, 30, 0.1), {2: "http://two:2380", 3: "http://three:2380"}
    lines.leader(2, 5, urls)
    lines.leader(2, 5, urls)  # apply has attached again
    lines.peers(urls, {2: False, 3: False}, 30)  # this member has just started
    lines.peers(urls, {2: True, 3: False}, 31)
    lines.peers(urls, {2: False, 3: False}, 40)
    lines.leader(0, 6, urls)
    lines.leader(1, 6, urls)
    lines.peers(urls, {2: True, 3: False}, 50)
    lines.leader(0, 7, urls)
    assert [line.split(" ", 1)[1].strip() for line in capfd.readouterr().err.splitlines()] == [
        "info  n1: member 2 at http://two:2380 leads the cluster in term 5",
        "warn  n1: lost member 3 at http://three:2380: no message for 3.0 s",
        "warn  n1: lost member 2 at http://two:2380: no message for 3.0 s",
        "warn  n1: the leader, member 2, is lost: there is no leader in term 6",
        "info  n1: this member leads the cluster in term 6",
        "info  n1: member 2 at http://two:2380 is back",
        "warn  n1: this member no longer leads: there is no leader in term 7",
    ]


def test_what_anybody_can_cause_is_said_seldom_and_counted(capfd: pytest.CaptureFixture[str]) -> None:
    now = 0.0
    limited = log.RateLimited(10.0, clock=lambda: now)
    for now in (0.0, 1.0, 9.9, 10.0, 15.0):
        limited.warn(f"at {now}")
    first, second = capfd.readouterr().err.splitlines()
    assert first.endswith(": at 0.0")
    assert second.endswith(": at 10.0 (and 2 similar messages were suppressed)")


def test_a_burst_of_other_warnings_only_delays_an_hourly_one(capfd: pytest.CaptureFixture[str]) -> None:
    now = 0.0
    hourly = log.Hourly(lambda: now)
    for host in range(20):
        hourly.warn(f"10.0.0.{host}: http request")
    hourly.warn("certificate has expired")
    assert len(capfd.readouterr().err.splitlines()) == 10
    now = 60.0
    hourly.warn("certificate has expired")
    assert "certificate has expired" in capfd.readouterr().err


def test_each_of_many_misconfigured_hosts_is_logged_once_an_hour(capfd: pytest.CaptureFixture[str]) -> None:
    now = 0.0
    hourly = log.Hourly(lambda: now)
    hosts = [f"host-{number}" for number in range(150)]
    for minute in range(120):
        now = 60.0 * minute
        for host in hosts:
            hourly.warn(host)
    assert [line.split()[3] for line in capfd.readouterr().err.splitlines()] == hosts * 2
    now += 3600.0
    hourly.warn("the last")
    assert len(hourly._quiet_until) == 1
