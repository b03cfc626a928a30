"""kvorumctl waits for work on the whole store while the member responds (kvorum/ctl/base/long_calls.py)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.ctl import main
from kvorum.ctl.base import long_calls
from kvorum.wire import Kind, Method, Record
from tests.kvorum.fake import Answer, FakeNode
from tests.support.ctl import ctl

TIMEOUT = 1.0
COMMANDS = pytest.mark.parametrize("command", ["endpoint hashkv", "defrag", "compaction --physical 1"])

pytestmark = pytest.mark.soak


@pytest.fixture(autouse=True)
def short_default(monkeypatch: pytest.MonkeyPatch) -> None:
    (option,) = (param for param in main.cli.params if param.name == "command_timeout")
    monkeypatch.setattr(option, "default", f"{TIMEOUT}s")
    monkeypatch.setattr(long_calls, "PROBE_SECONDS", TIMEOUT / 10)


def slow_down(node: FakeNode, then: Callable[[Record], Answer]) -> list[Record]:
    """At the first probe after two timeouts, long calls get the response of `then`. Returns those that arrive."""
    arrived: list[Record] = []
    waiting: list[tuple[float, Record]] = []

    def handle(call: Record) -> Answer:
        if call.method in (Method.HASH_KV, Method.DEFRAGMENT, Method.COMPACT):
            arrived.append(call)
            waiting.append((time.monotonic() + 2 * TIMEOUT, call))
            return None
        if waiting and time.monotonic() > waiting[0][0]:
            _, long = waiting.pop(0)
            response = then(long)
            if isinstance(response, errors.KvorumError):
                node.push(wire.encode(long.method, Kind.REPLY, response.code, long.id, response.text.encode()))
            elif response is not None:
                node.push(wire.encode(long.method, Kind.REPLY, 0, long.id, response))
        return node._hello() if call.method == Method.HELLO else node.store(call)

    node.handle = node.hello = handle
    return arrived


def run(node: FakeNode, command: str) -> tuple[int, bytes, bytes]:
    return ctl(f"--endpoints={node.address}", *command.split())


@COMMANDS
def test_a_member_that_responds_gets_all_the_time_it_needs(node: FakeNode, command: str) -> None:
    arrived = slow_down(node, node.store)
    code, _, err = run(node, command)
    assert (code, err, len(arrived)) == (0, b"", 1)


@pytest.mark.parametrize("where", ["before", "after", "KVORUMCTL_COMMAND_TIMEOUT", "ETCDCTL_COMMAND_TIMEOUT"])
def test_a_timeout_that_is_set_holds(node: FakeNode, monkeypatch: pytest.MonkeyPatch, where: str) -> None:
    slow_down(node, node.store)
    flag = f"--command-timeout={TIMEOUT}s"
    if where.isupper():
        monkeypatch.setenv(where, f"{TIMEOUT}s")
    code, _, err = run(node, {"before": f"{flag} defrag", "after": f"defrag {flag}"}.get(where, "defrag"))
    assert code == 1
    assert errors.DeadlineExceeded.text.encode() in err


@COMMANDS
def test_a_member_that_falls_silent_is_given_up(node: FakeNode, command: str) -> None:
    slow_down(node, lambda call: setattr(node, "mute", True))
    code, _, err = run(node, command)
    assert (code, node.mute) == (1, True)
    assert errors.DeadlineExceeded.text.encode() in err


def test_a_request_that_keeps_failing_ends(node: FakeNode) -> None:
    arrived = slow_down(node, lambda call: errors.TimedOut())
    assert (run(node, "defrag")[0], len(arrived)) == (1, 2)


def test_a_compaction_does_not_wait_without_a_leader(node: FakeNode) -> None:
    node.handle = lambda call: pb.StatusResponse().SerializeToString() if call.method == Method.STATUS else None
    assert run(node, "compaction --physical 1")[0] == 1


def test_a_member_that_has_ended_is_given_up(node: FakeNode) -> None:
    slow_down(node, lambda call: None)
    ending = threading.Timer(2 * TIMEOUT, node.close)
    ending.start()
    code, _, err = run(node, "endpoint hashkv")
    ending.join()
    assert code == 1
    assert errors.Unreachable.text.encode() in err
