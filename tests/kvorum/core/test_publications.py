"""A client that joins waiting publications receives what it would have received one by one."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.core import publications
from kvorum.core.publications import HEAD, joined

TOPICS = b"a" * 16, b"b" * 16


def received(frames: Iterable[bytes], topic: bytes, position: int) -> list[int]:
    """The revisions of a subscriber's events, up to its first gap."""
    found = []
    for frame in frames:
        if frame[:16] == topic:
            _, first, last = HEAD.unpack_from(frame)
            if position < first:
                break
            response = pb.WatchResponse.FromString(frame[HEAD.size :])
            assert response.header.revision == (last if response.events else 0)
            found += [event.kv.mod_revision for event in response.events if event.kv.mod_revision >= position]
            position = max(position, last + 1)
    return found


def test_joined_publications_have_the_same_events_and_gaps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publications, "JOINED_BYTES", 200)
    rng, saved = random.Random(1), 0
    for _ in range(100):
        frames, first, head = [], dict.fromkeys(TOPICS, 1), 0
        for _ in range(20):
            topic, head = TOPICS[rng.random() < 0.2], head + 3
            revisions = sorted(rng.sample(range(head - 2, head + 1), rng.choice([0, 1, 1, 1, 2])))
            events = [pb.Event(kv=pb.KeyValue(mod_revision=one)) for one in revisions]
            response = pb.WatchResponse(header=pb.ResponseHeader(revision=head), events=events)
            frame = HEAD.pack(topic, first[topic], head) + (response.SerializeToString() if events else b"")
            frames += rng.choices([[frame], [], [frame, frame], [frame, b"short"]], [30, 1, 1, 1])[0]
            first[topic] = revisions[-1] + 1 if revisions else first[topic]
        fewer = list(joined(frames))
        saved += len(frames) - len(fewer)
        assert max(map(len, fewer)) <= 200
        for topic in TOPICS:
            position = rng.randint(1, 30)
            assert received(fewer, topic, position) == received(frames, topic, position)
    assert saved > 500
