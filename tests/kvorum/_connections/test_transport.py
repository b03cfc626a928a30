"""libzmq's traps with full queues (kvorum._connections.sockets). Each test has a process of its own, which a failure
would abort."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
COUNT = 20_000

BEGINNING = f"""
import time
import zmq
from kvorum._connections.sockets import SubSocket

publisher = zmq.Context().socket(zmq.XPUB)
publisher.setsockopt(zmq.SNDHWM, 0)
publisher.setsockopt(zmq.LINGER, 0)
port = publisher.bind_to_random_port("tcp://127.0.0.1")
subscriber = SubSocket(f"tcp://127.0.0.1:{{port}}")
subscriber.subscribe(b"topic", True)
assert publisher.recv() == b"\\1topic"
for _ in range({COUNT}):
    publisher.send(b"topic" + bytes(1000))
"""

SLEEPER = """
assert not publisher.poll(5_000), "its heartbeats were not read"
heard = 0
deadline = time.monotonic() + 60
while heard < COUNT and time.monotonic() < deadline:
    while subscriber.receive() is not None:
        heard += 1
    time.sleep(0.01)
subscriber.read_monitor()
assert not subscriber.reason, subscriber.reason
print(heard)
"""

MOURNER = """
time.sleep(0.5)
publisher.close()
time.sleep(2)  # heartbeats are due meanwhile
deadline = time.monotonic() + 60
while not subscriber.reason and time.monotonic() < deadline:
    while subscriber.receive() is not None:
        pass
    subscriber.read_monitor()
    time.sleep(0.01)
print(subscriber.reason)
"""


def told(ending: str) -> str:
    """The output of the process, which must end normally."""
    script = BEGINNING + ending.replace("COUNT", str(COUNT))
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, timeout=180, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.integration
def test_an_unread_connection_stays_up_and_loses_nothing() -> None:
    """With a full queue the heartbeats would stay unread, and a reconnect would abort the process (libzmq #3937)."""
    assert told(SLEEPER) == str(COUNT)


@pytest.mark.integration
def test_the_end_of_an_unread_connection_does_not_end_the_process() -> None:
    """With a full queue, the next heartbeat after the peer's end would abort the process."""
    assert told(MOURNER) == "connection lost"
