"""A fake node with client sessions, whose first response to each put is a timeout."""

from __future__ import annotations

import queue

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method, Record
from tests.kvorum.fake import Answer, FakeNode, Store


def opened(session: bytes = b"s1") -> bytes:
    return pb.SessionOpenResponse(session=session).SerializeToString()


class SessionStore(Store):
    """Applies every put and reports a timeout the first time. `closed` gets the closed sessions."""

    def __init__(self) -> None:
        super().__init__()
        self.results: dict[int, Answer] = {}
        self.closed: queue.Queue[bytes] = queue.Queue()

    def __call__(self, record: Record) -> Answer:
        if record.method == Method.SESSION_OPEN:
            return opened()
        if record.method == Method.SESSION_CLOSE:
            self.closed.put(pb.SessionCloseRequest.FromString(record.payload).session)
            return None
        if record.method != Method.PUT:
            return super().__call__(record)
        if record.id in self.results:
            return self.results[record.id]
        self.results[record.id] = super().__call__(record)
        return errors.TimedOut()


def session_node(store: SessionStore) -> FakeNode:
    node = FakeNode(store)
    node.hello = lambda _: pb.HelloResponse(protocol=wire.PROTOCOL, sessions=True).SerializeToString()
    return node
