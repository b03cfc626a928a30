"""Watches over connections that break anywhere."""

from __future__ import annotations

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.core.watch import (
    Watch,
)
from kvorum.wire import Kind, Method, Record
from tests.kvorum.watch_harness import Harness, header


def keys_of(revision: int) -> list[bytes]:
    """The keys that a revision changes, in order."""
    return [b"k%d" % number for number in range(1 + revision % 3)]


class Node:
    """A node's watch process. All nodes share one history."""

    def __init__(self, dice: Random, history: list[int]) -> None:
        self.dice = dice
        self.history = history
        self.at: dict[int, int] = {}  # stream -> next revision to send

    def take(self, records: list[Record]) -> list[bytes]:
        out = []
        for record in records:
            if record.kind == Kind.STREAM_CLOSE:
                self.at.pop(record.id, None)
            elif record.kind == Kind.STREAM_MESSAGE:
                request = pb.WatchRequest.FromString(record.payload)
                head = self.history[-1]
                if request.HasField("progress_request"):
                    if self.at.get(record.id, head + 1) > head:  # only a stream that is up to date gets a response
                        out.append((record.id, pb.WatchResponse(header=header(head), watch_id=-1)))
                else:
                    self.at[record.id] = request.create_request.start_revision or head + 1
                    out.append((record.id, pb.WatchResponse(header=header(head), created=True)))
        return [self.frame(*item) for item in out]

    def send(self) -> list[bytes]:
        out = []
        for stream, at in list(self.at.items()):
            todo = [revision for revision in self.history if revision >= at][: self.dice.randint(0, 3)]
            if not todo:
                continue
            self.at[stream] = todo[-1] + 1
            changes = [pb.Event(kv=pb.KeyValue(key=key, mod_revision=one)) for one in todo for key in keys_of(one)]
            while changes:
                count = self.dice.randint(1, len(changes)) if self.dice.random() < 0.3 else len(changes)
                part, changes = changes[:count], changes[count:]
                response = pb.WatchResponse(header=header(todo[-1]), events=part, fragment=bool(changes))
                out.append(self.frame(stream, response))
        return out

    def frame(self, stream: int, response: pb.WatchResponse) -> bytes:
        return wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, response.SerializeToString())


@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.integers(0, 2**32))
def test_every_event_is_delivered_once_and_in_order_whatever_happens_to_connections(seed: int) -> None:
    """Promises W1 to W5 (docs/reference/guarantees.md), while connections break anywhere, even within a revision."""
    dice = Random(seed)
    history = [1]
    harness = Harness(nodes=dice.randint(1, 3), seed=seed)
    watch = Watch(b"k", range_end=b"l", start_revision=dice.choice([0, 1, 5]))
    harness.add(watch)
    node: Node | None = None
    seen: list[tuple[int, bytes]] = []
    starts_at = watch.next
    for step in range(400):
        healed = step > 300
        if dice.random() < 0.3 and not healed:
            history.append(history[-1] + 1)
        if dice.random() < 0.05 and not healed and harness.core.current is not None:
            harness.core.lost(harness.core.current, harness.now, "lost")
        harness.advance(dice.choice([0, 0.01, 0.5]))
        harness.core.closing.clear()
        for connection in harness.core.opening:
            node = Node(dice, history)
            harness.core.connected(connection, harness.now)
        harness.core.opening.clear()
        if harness.core.current is not None and node is not None:
            frames = node.take(harness.sent()) + node.send()
            breaks = bool(frames) and dice.random() < 0.15 and not healed
            for frame in frames[: dice.randint(0, len(frames)) if breaks else None]:
                harness.core.received(harness.core.current, frame, harness.now)
                for found in harness.given():
                    if found is not None:
                        seen += [(event.mod_revision, event.key) for event in found.events]
                        assert not seen or seen[-1][1] == keys_of(seen[-1][0])[-1], "a revision was split"
                if not starts_at and watch.next:
                    starts_at = watch.next
            if breaks:
                harness.core.lost(harness.core.current, harness.now, "lost in the middle")
    assert seen == [(revision, key) for revision in history if revision >= starts_at for key in keys_of(revision)]
