"""Limits that depend on each other but cannot share a module, because a language, a process or a layer separates them.

The chain from the request size to the WAL segment and the peer message is in tests/config/test_node.py.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cluster.apply.snapshots.sender import MEMBER_SNAPSHOTS_MAX
from cluster.config.node import resolve
from cluster.config.settings import ConfigError
from cluster.replica.links.link_limits import FETCHERS_MAX, SOURCES_NEEDED
from cluster.runtime.stop_times import GATEWAYS_MAX, node_stop_seconds
from cluster.supervisor import fork_server, forks
from cluster.watch.link import UNUSED_TICK_MS
from native import poller

ROOT = Path(__file__).parents[1]
UNIT, POD = "ops/systemd/kvorum.service", "ops/helm/kvorum/templates/statefulset.yaml"


def number_after(label: str, file: str) -> int:
    (found,) = re.findall(rf"{re.escape(label)}(\d+)\b", (ROOT / file).read_text())
    return int(found)


def test_a_node_stops_before_systemd_or_kubernetes_kills_it() -> None:
    with pytest.raises(ConfigError, match="gateway-processes"):
        resolve({"gateway-processes": str(GATEWAYS_MAX + 1)})
    longest = node_stop_seconds(GATEWAYS_MAX)
    assert longest < number_after("TimeoutStopSec=", UNIT)
    pre_stop = number_after("preStop: {sleep: {seconds: ", POD)
    assert pre_stop + longest < number_after("terminationGracePeriodSeconds: ", POD)


def test_an_unused_watch_process_does_not_count_as_hung() -> None:
    assert number_after("WatchdogSec=", UNIT) / 3 > UNUSED_TICK_MS / 1000


def test_the_sources_of_the_raft_process_fit_into_a_poller() -> None:
    assert SOURCES_NEEDED <= poller.SOURCES_MAX


def test_the_relay_evicts_no_member_to_which_apply_can_send_a_snapshot() -> None:
    assert FETCHERS_MAX > MEMBER_SNAPSHOTS_MAX


def test_the_supervisor_and_the_fork_server_receive_messages_of_the_same_size() -> None:
    assert forks.REQUEST_BYTES_MAX == fork_server.REQUEST_BYTES_MAX
