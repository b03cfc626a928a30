"""Broadcasts with authentication, on a real node: those who may read hear them, and nobody else."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
import zmq

import kvorum
from cluster.cli import local
from cluster.watch.broadcast import ENDED, HEAD
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.users import enable

WATCHERS = "etcd_debugging_mvcc_watcher_total"
REFUSED = "kvorum_watch_refused_subscriptions_total"


def told_topic(cluster: Cluster, context: zmq.Context[zmq.Socket[bytes]], user: str) -> bytes:
    """The topic of a to c, which a user with a client of his own is told over a stream. It then ends."""
    login = pb.AuthenticateRequest(name=user, password="secret")
    answer = cluster.request(0, Method.AUTHENTICATE, login)
    assert isinstance(answer, pb.AuthenticateResponse)
    create = pb.WatchCreateRequest(key=b"a", range_end=b"c", broadcast=True)
    request = pb.WatchRequest(create_request=create).SerializeToString()
    with context.socket(zmq.DEALER) as stream:
        stream.connect(f"tcp://127.0.0.1:{cluster.places[0].port + local.STEP_WATCH}")
        token = wire.encode(0, Kind.TOKEN, 0, 1, answer.token.encode())
        opened = wire.encode(Method.WATCH, Kind.STREAM_OPEN, 1, 1, b"")
        stream.send(token + opened + wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 1, 1, request))
        records: list[wire.Record] = []
        while not records:
            assert stream.poll(60_000)
            records = list(wire.decode(stream.recv()))
    created = pb.WatchResponse.FromString(records[0].payload)
    assert created.created
    return created.topic


def test_broadcasts_follow_the_permissions(tmp_path: Path) -> None:
    """Ada may read, Eve may not, and Bob may no longer after a while. He has written a client that keeps listening."""
    with Cluster(tmp_path, nodes=1) as cluster, zmq.Context() as context, ExitStack() as stack:
        for name in ("bob", "eve"):
            cluster.request(0, Method.USER_ADD, pb.AuthUserAddRequest(name=name, password="secret"))
        enable(cluster)
        root, ada, bob, eve = (
            stack.enter_context(kvorum.client(cluster.endpoints, user=name, password="secret", timeout=60.0))
            for name in ("root", "ada", "bob", "eve")
        )
        root.grant_role("bob", "ada")

        def listener(topic: bytes) -> zmq.Socket[bytes]:
            made = stack.enter_context(context.socket(zmq.SUB))
            made.setsockopt(zmq.LINGER, 0)
            made.connect(f"tcp://127.0.0.1:{cluster.places[0].port + local.STEP_BROADCAST}")
            made.setsockopt(zmq.SUBSCRIBE, topic)
            return made

        (roots, _), (adas, _), (bobs, _) = (one.watch("a", range_end="c") for one in (root, ada, bob))
        eventually(lambda: cluster.metric(0, WATCHERS) == 1, what="all but the first watcher by broadcast")
        topic = told_topic(cluster, context, "bob")
        assert topic
        assert not told_topic(cluster, context, "eve")
        with pytest.raises(errors.PermissionDenied):
            next(eve.watch("a", range_end="c")[0])
        known, *guessed = (listener(name) for name in (topic, b"", topic[:1], topic[:15]))
        assert known.poll(60_000), "the answer to its subscription"
        eventually(lambda: cluster.metric(0, REFUSED) == 3)

        root.put("a", "before")
        assert [next(events).value for events in (roots, adas, bobs)] == [b"before"] * 3
        root.revoke_role("bob", "ada")
        for number in range(20):
            root.put("a", f"after {number}")
        expected = [b"after %d" % number for number in range(20)]
        assert [[next(events).value for _ in expected] for events in (roots, adas)] == [expected] * 2
        with pytest.raises(errors.PermissionDenied):
            next(bobs)
        eventually(lambda: cluster.metric(0, WATCHERS) == 1, what="Ada by broadcast again")
        root.put("a", "last")
        assert next(adas).value == b"last"

        late = listener(topic)
        eventually(lambda: cluster.metric(0, REFUSED) == 4)
        heard = []
        while known.poll(500):
            heard.append(known.recv())
        assert any(b"before" in frame for frame in heard)
        assert heard[-1] == HEAD.pack(topic, ENDED, ENDED)
        assert not any(word in frame for frame in heard for word in (b"after", b"last"))
        assert not any(one.poll(0) for one in (*guessed, late))
