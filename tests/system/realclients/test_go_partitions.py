"""etcd's Go client, with all endpoints and short deadlines, under partitions: its history is linearizable, and no write
is applied twice.

The client resends calls by its own rules, which a history of kvorum's client cannot show. A write that times out at a
member without a majority is proposed again when the partition heals. So if the client has resent it, it is applied
twice, and the replay finds its value at two revisions. The phases are counted in calls, so a busy machine checks as
many of them.
"""

from __future__ import annotations

import base64
import json
import random
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from cluster.cli import local
from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests import skips
from tests.checkers.history import Answer, Operation, Request, values_put
from tests.conftest import environment
from tests.support.children import Child
from tests.system.harness.cluster import eventually
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.system.harness.verdict import Judge
from tests.system.realclients import go_programs
from tests.timing import HANG_SECONDS

SOURCE = go_programs.SOURCE / "history" / "main.go"


@pytest.fixture
def program(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Tests name it before `cluster`, so that no node runs during the build. Its parameter is the client's version."""
    return go_programs.build(SOURCE, tmp_path, getattr(request, "param", "3.5"))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[PartitionedCluster]:
    try:
        network = Network(3)
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")
    with PartitionedCluster(tmp_path, network) as started:
        yield started


def operation_of(id: int, call: dict[str, Any]) -> Operation:
    """A line of the program's output. The client does not say which member it has called."""
    key, value = call["key"].encode(), call["value"].encode()
    request: Request
    response: type[Answer]
    if call["kind"] == "put":
        request, response = pb.PutRequest(key=key, value=value, prev_kv=True), pb.PutResponse
    elif call["kind"] == "swap":
        request, response = pb.TxnRequest(), pb.TxnResponse
        request.compare.add(key=key, target=pb.Compare.VALUE, value=call["expected"].encode())
        request.success.add(request_put=pb.PutRequest(key=key, value=value))
        request.failure.add(request_range=pb.RangeRequest(key=key))
    else:
        request, response = pb.RangeRequest(key=key), pb.RangeResponse
    operation = Operation(id, call["caller"], 0, call["called"] / 1e9, request, call["returned"] / 1e9)
    if call["response"] is None:
        operation.error = errors.from_wire(call["code"], call["text"])
    else:
        operation.answer = response.FromString(base64.b64decode(call["response"]))
    return operation


@contextmanager
def calling(program: str, cluster: PartitionedCluster, *flags: str) -> Iterator[list[Operation]]:
    """Run the program during the block. The list grows with each call that ends."""
    endpoints = [f"{cluster.host(node)}:{place.port + local.STEP_GATEWAY}" for node, place in enumerate(cluster.places)]
    history: list[Operation] = []
    lines: list[bytes] = []
    command = [program, f"-endpoints={','.join(endpoints)}", *flags]
    with Child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment()) as process:
        assert process.stdin is not None

        def read() -> None:
            for line in process.stdout or ():
                lines.append(line)
                history.append(operation_of(len(history), json.loads(line)))

        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield history
            process.stdin.close()
            assert process.wait(HANG_SECONDS) == 0
        finally:
            process.kill()
            reader.join()
    assert len(history) == len(lines)


def await_writes(history: list[Operation], count: int, *, acknowledged: bool) -> None:
    """Wait for so many more writes that are acknowledged, or else have an unknown outcome."""
    start = len(history)

    def found() -> bool:
        writes = [op for op in history[start:] if any(values_put(op.request))]
        return sum(op.answer is not None if acknowledged else op.maybe for op in writes) >= count

    eventually(found, what=f"{count} {'acknowledged' if acknowledged else 'ambiguous'} writes")


def isolate_the_leader(network: Network, leader: int) -> None:
    network.isolate(leader)


def isolate_a_follower(network: Network, leader: int) -> None:
    network.isolate((leader + 1) % 3)


def isolate_all(network: Network, leader: int) -> None:
    network.isolate(0)
    network.part(1, 2)


def cut_the_leaders_input(network: Network, leader: int) -> None:
    network.cut((leader + 1) % 3, leader)
    network.cut((leader + 2) % 3, leader)


def mute_the_leader(network: Network, leader: int) -> None:
    network.mute(leader)


Partition = Callable[[Network, int], None]
PARTITIONS: list[Partition] = [isolate_the_leader, isolate_all, isolate_a_follower]


def run(cluster: PartitionedCluster, history: list[Operation], partitions: list[Partition], timeouts: int) -> None:
    """Each partition lasts until so many writes have timed out."""
    await_writes(history, 30, acknowledged=True)
    for partition in partitions:
        partition(cluster.network, cluster.leader())
        await_writes(history, timeouts, acknowledged=False)
        cluster.network.heal()
        cluster.await_ready()
        await_writes(history, 30, acknowledged=True)


def check(program: str, cluster: PartitionedCluster, partitions: list[Partition], seed: int) -> None:
    judge = Judge(cluster)
    with calling(program, cluster, "-prefix=once", f"-seed={seed}") as history:
        run(cluster, history, partitions, timeouts=150)
    judge(history)
    stored = {event.kv.value for events in judge.truth.values() for event in events}
    late = [op for op in history if op.maybe and stored.intersection(values_put(op.request))]
    assert len(late) >= 30, "too few writes were applied after their timeout, so a resend could go unnoticed"


@pytest.mark.soak
def test_the_history_is_linearizable(program: str, cluster: PartitionedCluster) -> None:
    check(program, cluster, PARTITIONS, seed=1)


@pytest.mark.soak
def test_a_resend_is_detected(program: str, cluster: PartitionedCluster) -> None:
    judge = Judge(cluster)
    with calling(program, cluster, "-prefix=twice", "-resend") as history:
        run(cluster, history, [isolate_a_follower, mute_the_leader], timeouts=10)
    with pytest.raises(AssertionError, match=r"twice-\S+ was written .* a request took effect twice"):
        judge(history)


@pytest.mark.soak
@pytest.mark.parametrize(("program", "seed"), [("3.5", 2), ("3.7", 3)], indirect=["program"])
def test_the_history_is_linearizable_under_many_partitions(
    program: str, cluster: PartitionedCluster, seed: int
) -> None:
    partitions = [*PARTITIONS, cut_the_leaders_input, mute_the_leader]
    random.Random(seed).shuffle(partitions)
    check(program, cluster, partitions, seed)
