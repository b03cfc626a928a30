"""The clients under signal handlers, asynchronous exceptions, forks and eventlet (docs/internals/protocol.md, C18)."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import kvorum
import kvorum.aio
from kvorum import errors
from kvorum.core import api
from kvorum.core.call import Call
from kvorum.wire import Method, Record
from tests.kvorum.fake import Answer, FakeNode
from tests.kvorum.session_store import SessionStore, session_node

PACKAGE = str(Path(kvorum.__file__).parent)
STRIDES = [17, pytest.param(1, marks=pytest.mark.soak)]


class OnceStore(SessionStore):
    """Applies each put of the latest session once, and responds to its first attempt."""

    def __call__(self, record: Record) -> Answer:
        if record.method == Method.SESSION_OPEN:
            self.results.clear()
        answer = super().__call__(record)
        return self.results[record.id] if record.method == Method.PUT else answer


def first_statement(frame: FrameType) -> int:
    """The line of the first statement that the frame's function executes, which may follow a docstring."""
    code = frame.f_code
    return min(line for _, _, line in code.co_lines() if line and line > code.co_firstlineno)


@contextlib.contextmanager
def at_line(number: int, action: Callable[[], object]) -> Iterator[list[int]]:
    """Run `action` like a signal handler, before the nth line that this thread executes in the client. The list gets an
    item if there are that many lines."""
    lines, reached = itertools.count(), []

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if reached or not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        # asyncio itself loses a callback that is interrupted at its very start.
        starts = frame.f_code.co_qualname == "ChannelDriver._turn" and frame.f_lineno == first_statement(frame)
        if event == "line" and not starts and next(lines) == number:
            reached.append(number)
            action()
        return trace

    sys.settrace(trace)
    try:
        yield reached
    finally:
        sys.settrace(None)


def interrupt() -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("stride", STRIDES)
@pytest.mark.parametrize("connected", [True, False])
def test_an_exception_anywhere_in_a_call_harms_no_other_call(stride: int, connected: bool) -> None:
    store, restarts = OnceStore(), 0
    with session_node(store) as node:
        for line in itertools.count(0, stride if connected else 3 * stride):
            with kvorum.client(node.address) as client:
                if connected:
                    client.put("k", "")
                told: list[Call] = []
                other = client.submit(Method.PUT, api.put(f"other{line}", "").payload, told.append)
                with contextlib.suppress(KeyboardInterrupt), at_line(line, interrupt) as reached:
                    client.put("k", "v")
                restarts += not client._engine._sound
                client.wait(other)
                assert other.error is None
                assert client.get(f"other{line}")[1].version == 1
                assert told in ([other], []), "an exception can take the place of the callback"
                assert client._engine._spare is None, "the I/O lock was not released"
            if not reached:
                break
    assert restarts > 3


@pytest.mark.parametrize("stride", STRIDES)
def test_exceptions_in_one_thread_do_not_fail_the_writes_of_another(stride: int) -> None:
    store, stop = OnceStore(), threading.Event()

    def write() -> int:
        count = 0
        while not (stop.is_set() and count):
            count += 1
            client.put("other", "")
        return count

    with session_node(store) as node, kvorum.client(node.address) as client, ThreadPoolExecutor() as threads:
        written = threads.submit(write)
        try:
            for line in range(0, 400, stride):
                with contextlib.suppress(KeyboardInterrupt), at_line(line, interrupt):
                    client.put("k", "v")
        finally:
            stop.set()
        assert written.result() == client.get("other")[1].version


@pytest.mark.parametrize("stride", STRIDES)
def test_a_handler_can_call_the_client_anywhere_in_a_call(stride: int, node: FakeNode) -> None:
    with kvorum.client(node.address) as client:
        for count, line in enumerate(itertools.count(0, stride), 1):
            with at_line(line, lambda: client.put("handler", "")) as reached:
                assert client.put("k", "v")
            if not reached:
                break
            assert client.get("handler")[1].version == count
        assert client._engine._spare is not None


@pytest.mark.parametrize("stride", STRIDES)
def test_a_handler_can_close_the_client_anywhere_in_a_call(stride: int, node: FakeNode) -> None:
    for line in itertools.count(0, stride):
        with kvorum.client(node.address) as client:
            client.put("k", "")
            with contextlib.suppress(RuntimeError, errors.KvorumError), at_line(line, client.close) as reached:
                client.put("k", "v")
            if not reached:
                break
            assert client._engine._ended


@pytest.mark.parametrize("stride", STRIDES)
def test_an_event_loop_can_use_its_client_again_after_an_exception(stride: int) -> None:
    with session_node(OnceStore()) as node, contextlib.closing(asyncio.new_event_loop()) as loop:
        client = kvorum.aio.client(node.address)
        loop.run_until_complete(client.put("k", ""))
        outcomes: Counter[str] = Counter()
        for line in itertools.count(0, stride):
            task = loop.create_task(client.put("k", "v"))
            with contextlib.suppress(KeyboardInterrupt), at_line(line, interrupt) as reached:
                loop.run_until_complete(task)
            (outcome,) = loop.run_until_complete(asyncio.gather(task, return_exceptions=True)) if reached else (None,)
            assert not isinstance(outcome, Exception)
            outcomes[type(outcome).__name__] += 1
            loop.run_until_complete(client.get("k"))
            if not reached:
                break
        loop.run_until_complete(client.close())
    assert outcomes["PutResponse"] > 3


def run(program: str, node: FakeNode) -> None:
    environment = {**os.environ, "PYTHONPATH": str(Path(PACKAGE).parent)}
    subprocess.run([sys.executable, "-c", program, node.address], check=True, timeout=60, env=environment)


FORKS = """
import asyncio, os, sys, kvorum, kvorum.aio
unused, unused_aio, used = kvorum.client(sys.argv[1]), kvorum.aio.client(sys.argv[1]), kvorum.client(sys.argv[1])
events, _ = used.watch("parent")

def use(name):
    own, _ = unused.watch(name)
    unused.put(name, repr(unused._channel._rng.random()))
    assert next(own).key == name
    asyncio.run(unused_aio.put("aio", ""))
    unused.put(name + b"-aio", repr(unused_aio._channel._rng.random()))

for name in b"a", b"b":
    if not os.fork():
        use(name)
        for action in lambda: used.get("k"), lambda: used.watch("k"), lambda: next(events), lambda: used.lease(5):
            try:
                action()
                sys.exit("a used client works in the child")
            except RuntimeError as error:
                assert "forked" in str(error)
        used.close()
        sys.exit(0)
    assert os.wait()[1] == 0
use(b"parent")
assert next(events).key == b"parent"
assert len({value for value, _ in used.get_all()}) == 7
"""


def test_only_an_unused_client_works_in_forked_children(node: FakeNode) -> None:
    run(FORKS, node)


GREEN = """
import eventlet
eventlet.monkey_patch()
import sys, threading, kvorum
with kvorum.client(sys.argv[1].replace("127.0.0.1", "localhost")) as client:
    events, _ = client.watch("k")
    called = threading.Event()
    client.add_watch_callback("k", lambda _: called.set())
    reader = eventlet.spawn(lambda: [next(events) for _ in range(20)])
    assert len(list(eventlet.GreenPool().imap(lambda _: client.put("k", ""), range(20)))) == len(reader.wait())
    assert called.wait(30)
"""


@pytest.mark.integration
def test_calls_and_watches_work_under_eventlet(node: FakeNode) -> None:
    run(GREEN, node)
