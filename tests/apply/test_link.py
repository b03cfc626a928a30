"""The link to the watch process carries more in a turn than a socket holds, and a stuck reader is not waited for."""

import threading

import pytest
import zmq

from cluster.apply import link as module
from cluster.apply.link import WATCH_BACKLOG_BYTES, ApplyLink
from cluster.config.node import resolve
from cluster.ipc import messages
from cluster.ipc.message_types import Rules, WatchAck
from cluster.runtime.metrics import ApplyMetrics
from tests.timing import HANG_SECONDS

MESSAGES = 160


@pytest.fixture
def ends(tmp_path, ports):
    """A link with 16 MB for a watch process that reads one message at a time."""
    node = resolve({"listen-native-url": f"tcp://127.0.0.1:{ports.base}"})._replace(run_dir=str(tmp_path))
    metrics = ApplyMetrics()
    metrics.open(None)
    link = ApplyLink(node, metrics)
    with zmq.Context() as context, context.socket(zmq.DEALER) as watch:
        watch.linger, watch.rcvhwm, watch.rcvtimeo = 0, 1, int(HANG_SECONDS * 1000)
        watch.connect(f"ipc://{node.ipc('watch')}")
        acknowledge(watch, 0)
        while not acknowledgements(link):
            pass
        for sequence in range(MESSAGES):
            link.to_watch(Rules(1, sequence, bytes(100_000)))
        yield link, watch


def acknowledge(watch, sequence):
    watch.send(messages.encode(WatchAck(1, sequence, 0))[0])


def acknowledgements(link):
    """One turn."""
    link.wait(idle=True, retry=False)
    return [item.sequence for item in link.receive() if isinstance(item, WatchAck)]


def queued(link):
    return link._sockets.poller.queued_bytes(link._watch, link._watch_identity)


def test_a_backlog_is_sent_before_the_next_turn_and_no_acknowledgement_is_lost(ends, monkeypatch):
    link, watch = ends
    monkeypatch.setattr(module, "RETRY_MS", 20_000)  # the reader may have to wait for a CPU

    def read():
        for sequence in range(MESSAGES):
            watch.recv_multipart()
            acknowledge(watch, sequence)

    reader = threading.Thread(target=read)
    reader.start()
    seen = acknowledgements(link)
    left = queued(link)
    while len(seen) < MESSAGES and (reader.is_alive() or not queued(link)):
        seen += acknowledgements(link)
    reader.join()
    assert left <= WATCH_BACKLOG_BYTES
    assert seen == list(range(MESSAGES))


def test_a_stuck_reader_is_waited_for_again_only_after_it_has_sent_something(ends, monkeypatch):
    link, watch = ends
    acknowledgements(link)
    waits, serve = [], link._sockets.serve
    monkeypatch.setattr(link._sockets, "serve", lambda *arguments: waits.append(1) or serve(*arguments))
    link.to_watch(Rules(1, MESSAGES, b""))
    acknowledgements(link)
    assert (waits, queued(link) > WATCH_BACKLOG_BYTES) == ([], True)
    acknowledge(watch, 0)
    while not acknowledgements(link):
        pass
    acknowledgements(link)
    assert waits
