"""The raft process's link, and the clock of all links."""

from __future__ import annotations

import os
from itertools import pairwise
from pathlib import Path

import pytest

from cluster.config.node import resolve
from cluster.ipc.tickets import make_ticket
from cluster.ipc.transport import Ticker
from cluster.replica.links.link_limits import FETCHERS_MAX, LINKS_MAX, REMOVED_LINKS_MAX
from cluster.replica.links.raft_link import RaftLink
from cluster.runtime.metrics import RaftMetrics
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.conftest import PortBlock


def test_there_is_a_socket_for_each_of_the_most_members(tmp_path: Path, ports: PortBlock) -> None:
    """Without one the raft process would end, at every start and on every member."""
    config = resolve({"listen-peer-urls": f"http://127.0.0.1:{ports.base}"})._replace(run_dir=str(tmp_path))
    reader, writer = os.pipe()
    link = RaftLink(config, RaftMetrics(), reader)
    urls = {id: f"http://127.0.0.1:{ports.base + id}" for id in range(1, 190)}
    present = {id: urls[id] for id in range(1, LINKS_MAX)}
    removed = {id: urls[id] for id in range(LINKS_MAX, 190)}
    link.connect(present, removed)
    for id in removed:
        link.send_removed(id, 1)
    for number in range(FETCHERS_MAX + 1):
        call = wire.encode(Method.SNAPSHOT, Kind.CALL, 0, 1, b"")
        challenge = link._snapshots.on_request(b"%d" % number, 1, make_ticket(""), call)
        assert challenge is not None
        link._snapshots.on_verified(1, challenge.number)
    assert [*link._removed_sockets] == [*removed][-REMOVED_LINKS_MAX:]
    link.connect({id: url.replace("127.0.0.1", "127.0.0.2") for id, url in present.items()}, removed)  # all move
    os.close(reader)
    os.close(writer)


def test_a_process_ticks_with_another_one_and_alone_when_that_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both have intervals of 0.1 s. Otherwise each tick of the other one would be a wake-up more."""
    now = 0.0
    monkeypatch.setattr("cluster.ipc.transport._now", lambda: now)
    ticker = Ticker(0.1)
    ticked, woken = list[float](), 0
    others = [0.13 + 0.1 * i for i in range(10)] + [2.03 + 0.1 * i for i in range(10)]
    for ms in range(3000):
        now = ms / 1000
        if others and now >= others[0]:
            others.pop(0)
            woken += 1
            if ticker.follow():
                ticked.append(now)
        elif ticker.wait_ms() <= 1 and ticker.due():
            woken += 1
            ticked.append(now)
    gaps = [after - before for before, after in pairwise(ticked)]
    assert 0.05 <= min(gaps) <= max(gaps) < 0.16, ticked
    assert 28 <= len(ticked) <= 31
    assert woken <= len(ticked) + 2


@pytest.mark.parametrize(("slept", "ticks"), [(0.05, 0), (0.11, 1), (0.31, 3), (0.501, 5), (60.0, 5)])
def test_deferred_ticks_wake_nobody_and_are_not_lost(monkeypatch: pytest.MonkeyPatch, slept: float, ticks: int) -> None:
    """A process that was stopped for a minute does not find all its time limits over."""
    now = 0.0
    monkeypatch.setattr("cluster.ipc.transport._now", lambda: now)
    ticker = Ticker(0.1)
    ticker.deferred = 4
    assert 500 <= ticker.wait_ms() <= 501
    now = slept
    assert ticker.overdue() + ticker.due() == ticks
