"""Two scripted members, which show what a client does after an error."""

from __future__ import annotations

import itertools
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import zmq

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method, Record

CLUSTER = 0xC1
POLL_MILLISECONDS = 20


class Error(NamedTuple):
    """An error on the wire. With `recorded`, it is the result that the session has stored."""

    code: int
    text: str
    recorded: bool = False


DROP = Error(0, "")
"""In a script: send a message of two frames, at which the client must close the connection."""


class Request(NamedTuple):
    """A request that has arrived at the member `node`, 0 or 1, at the monotonic time `at`."""

    node: int
    method: int
    at: float


class ScriptedNodes:
    """Two request ports on loopback. They log each request, and respond with its method's next error, or a success."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self._scripts: defaultdict[int, Iterator[Error]] = defaultdict(lambda: iter(()))
        self._serials = itertools.count(1)
        self._context = zmq.Context()
        self._routers = [self._context.socket(zmq.ROUTER) for _ in range(2)]
        self.endpoints = [f"127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}" for router in self._routers]
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def __enter__(self) -> ScriptedNodes:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._context.destroy(linger=0)

    def script(self, method: Method, errors: Iterable[Error]) -> None:
        """Fail the next requests of `method` with these errors. Earlier scripts and requests are forgotten."""
        self._scripts.clear()
        self._scripts[method] = iter(errors)
        self.requests = []

    def received(self, method: Method) -> list[Request]:
        return [request for request in self.requests if request.method == method]

    def _serve(self) -> None:
        poller = zmq.Poller()
        for router in self._routers:
            poller.register(router, zmq.POLLIN)
        while not self._stopped.is_set():
            for router, _ in poller.poll(POLL_MILLISECONDS):
                peer, batch = router.recv_multipart()
                for record in wire.decode(batch):
                    if record.kind == Kind.CALL:
                        router.send_multipart([peer, *self._respond(self._routers.index(router), record)])

    def _respond(self, node: int, call: Record) -> list[bytes]:
        self.requests.append(Request(node, call.method, time.monotonic()))
        error = next(self._scripts[call.method], None)
        if error is None:
            return [wire.encode(call.method, Kind.REPLY, 0, call.id, self._success(node, call.method))]
        if error is DROP:
            return [b"two", b"frames"]
        kind = Kind.RECORDED_ERROR if error.recorded else Kind.REPLY
        return [wire.encode(call.method, kind, error.code, call.id, error.text.encode())]

    def _success(self, node: int, method: int) -> bytes:
        header = pb.ResponseHeader(cluster_id=CLUSTER, member_id=node + 1, revision=1)
        serial = str(next(self._serials))
        match method:
            case Method.HELLO:
                return self._hello(header).SerializeToString()
            case Method.AUTHENTICATE:
                return pb.AuthenticateResponse(header=header, token=serial).SerializeToString()
            case Method.SESSION_OPEN:
                return pb.SessionOpenResponse(header=header, session=serial.encode()).SerializeToString()
            case Method.STATUS:
                return pb.StatusResponse(header=header, leader=1).SerializeToString()
            case _:  # every response begins with its header
                return pb.PutResponse(header=header).SerializeToString()

    def _hello(self, header: pb.ResponseHeader) -> pb.HelloResponse:
        hello = pb.HelloResponse(header=header, protocol=wire.PROTOCOL, sessions=True, request_bytes_max=1 << 20)
        for member_id, endpoint in enumerate(self.endpoints, 1):
            hello.members.add(member_id=member_id, native=f"tcp://{endpoint}", watch=f"tcp://{endpoint}")
        return hello
