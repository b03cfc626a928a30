"""Machines whose clocks step: backwards, forwards, each by another time. Nobody notices."""

from __future__ import annotations

import itertools
import threading
import time
from pathlib import Path

import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.clocks import Clocks
from tests.system.harness.cluster import eventually
from tests.system.harness.commands import kvorumctl
from tests.system.harness.promises import LEASE_LATE_SECONDS
from tests.system.harness.stalls import no_election
from tests.timing import upper_bound

HOUR, YEAR = 3600, 365 * 86400
STEPS = ((HOUR, 0, -HOUR), (-YEAR, HOUR, YEAR), (0, 0, 0))
"""Seconds by which each node's clock is ahead."""
TTL = 6


def expect_leases_to_keep_their_time(cluster: Clocks, client: kvorum.Client) -> None:
    """While the clocks step: one that is renewed, and others that are not."""
    with client.lease(TTL) as held:
        client.put("held", "", lease=held)
        for steps in STEPS:
            began = time.monotonic()
            lease = cluster.request(0, Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=TTL))
            assert isinstance(lease, pb.LeaseGrantResponse)
            client.put("left", "", lease=lease.ID)
            for node, ahead in enumerate(steps):
                cluster.step(node, ahead)
                eventually(lambda node=node, ahead=ahead: abs(cluster.ahead(node) - ahead) < 60, what="the step")
            while client.get("left")[0] is not None:
                assert time.monotonic() - began < TTL + upper_bound(LEASE_LATE_SECONDS, busy=True), (
                    "the lease does not end"
                )
                time.sleep(0.1)
            assert time.monotonic() - began >= TTL
            assert not held.lost
            assert client.get("held")[0] == b""


@pytest.mark.alone
def test_steps_of_clocks_harm_nothing(tmp_path: Path) -> None:
    """No election, no failed write, no lease that ends early or never, no watch that misses an event."""
    written, over = itertools.count(1), threading.Event()
    with (
        Clocks(tmp_path, settings={"auto-compaction-retention": "1h"}) as cluster,
        no_election(cluster),
        kvorum.client(cluster.endpoints, timeout=20) as client,
    ):
        events, cancel = client.watch_prefix("count")

        def write() -> None:
            while not over.wait(0.1):
                last = next(written)
                client.put("count", str(last))
            client.put("count", "end")

        writer = threading.Thread(target=write)
        writer.start()
        try:
            expect_leases_to_keep_their_time(cluster, client)
        finally:
            over.set()
            writer.join()
        values = [event.value for event in itertools.takewhile(lambda event: event.value != b"end", events)]
        cancel()
        assert values == [str(number).encode() for number in range(1, next(written))]


@pytest.mark.soak
def test_one_wrong_clock_is_reported_and_spoils_no_time(tmp_path: Path) -> None:
    """At the leader, which then restarts with another error."""
    with Clocks(tmp_path) as cluster:
        node = cluster.leader()
        for ahead, restarts in ((YEAR, False), (-HOUR, False), (HOUR, True), (0, False)):
            cluster.step(node, ahead)
            if restarts:
                assert cluster.stop(node) == 0
                cluster.start(node)
            with kvorum.client(cluster.endpoint(node), timeout=20) as client:
                before = time.time()
                revision = client.put("k", "first").header.revision
                time.sleep(0.5)
                between = time.time()
                time.sleep(0.5)
                client.put("k", "second")
                assert before - 0.3 < client.revision_times([revision])[0] < between
                assert client.revision_at(between) == revision
            assert cluster.metric(node, "kvorum_clock_skew_seconds") == pytest.approx(ahead, abs=0.5)
            assert ("Its clock is" in kvorumctl(cluster.endpoint(node), "check", "health").out) == bool(ahead)
