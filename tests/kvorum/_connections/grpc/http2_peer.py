"""A gRPC server whose frames a test chooses. It responds to Hello like a member of kvorum."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from google.protobuf.message import Message
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import StreamClosedError
from h2.settings import SettingCodes, Settings

from kvorum import etcd_pb2 as pb
from kvorum import wire

GRPC = {":status": "200", "content-type": "application/grpc"}
ANY_STREAM = (1 << 31) - 1


class Request(NamedTuple):
    """One message of a stream. `message` is None when the stream's headers arrive."""

    link: Link
    stream: int
    method: str
    message: bytes | None

    def headers(self, headers: dict[str, str], *, last: bool = False) -> None:
        self.link.h2.send_headers(self.stream, list(headers.items()), end_stream=last)
        self.link.responding.add(self.stream)

    def send(self, response: Message) -> None:
        if self.stream not in self.link.responding:
            self.headers(GRPC)
        encoded = response.SerializeToString()
        self.link.h2.send_data(self.stream, struct.pack(">BI", 0, len(encoded)) + encoded)

    def finish(self, *responses: Message) -> None:
        for response in responses or [pb.PutResponse()]:
            self.send(response)
        self.headers({"grpc-status": "0"}, last=True)

    def reset(self, code: int) -> None:
        self.link.h2.reset_stream(self.stream, code)


class Link:
    """One connection. Scripts run with `lock` held, and a test takes it by acting()."""

    def __init__(self, peer: Peer, connection: socket.socket) -> None:
        self.number = len(peer.links)
        self.h2 = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        self.h2.local_settings = Settings(False, {SettingCodes.MAX_CONCURRENT_STREAMS: peer.streams_max})
        self.responding: set[int] = set()
        self.closed = threading.Event()
        self._peer, self._socket = peer, connection
        self._lock = threading.RLock()
        self._streams: dict[int, tuple[str, bytearray]] = {}
        self._is_hung_up = False

    @contextmanager
    def acting(self) -> Iterator[None]:
        with self._lock:
            yield
            self.write(b"")

    def write(self, frame: bytes) -> None:
        data = self.h2.data_to_send() + frame
        if not self._is_hung_up:
            self._socket.sendall(data)

    def goaway(self, last_stream: int, code: int = 0, debug: bytes = b"") -> None:
        """Not through h2, which would send nothing after it."""
        payload = struct.pack(">II", last_stream, code) + debug
        self.write(len(payload).to_bytes(3) + b"\x07" + bytes(5) + payload)

    def hang_up(self) -> None:
        self.write(b"")
        self._is_hung_up = True
        self._socket.shutdown(socket.SHUT_WR)

    def serve(self) -> None:
        with self._socket, suppress(ConnectionError):
            with self.acting():
                self.h2.initiate_connection()
            while data := self._socket.recv(1 << 16):
                with self.acting():
                    for event in self.h2.receive_data(data):
                        self._handle(event)
        self.closed.set()

    def _handle(self, event: events.Event) -> None:
        if self._is_hung_up:
            return
        if isinstance(event, events.RequestReceived):
            method = dict(event.headers)[":path"].rpartition("/")[2]
            self._streams[event.stream_id] = method, bytearray()
            self._peer.on_headers(Request(self, event.stream_id, method, None))
        elif isinstance(event, events.DataReceived):
            self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            method, data = self._streams[event.stream_id]
            data += event.data
            while len(data) >= (end := 5 + int.from_bytes(data[1:5])):
                request = Request(self, event.stream_id, method, bytes(data[5:end]))
                del data[:end]
                self._peer.dispatch(request)


class Peer:
    """`script` gets the requests other than Hello and Status, which are also kept in `requests`."""

    def __init__(self) -> None:
        self.script: Callable[[Request], object] = Request.finish
        self.on_headers: Callable[[Request], object] = lambda _: None
        self.on_hello: Callable[[Request], object] = self.hello
        self.streams_max = 100
        self.links: list[Link] = []
        self.requests: list[Request] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def hello(self, request: Request, cluster: int = 1) -> None:
        header = pb.ResponseHeader(cluster_id=cluster, member_id=1)
        request.finish(pb.HelloResponse(header=header, name="a", protocol=wire.PROTOCOL))

    def dispatch(self, request: Request) -> None:
        if request.method == "Hello":
            self.on_hello(request)
        elif request.method == "Status":  # the channel's probe, if a call is slow
            with suppress(StreamClosedError):  # its cancellation can arrive in the same read
                request.finish(pb.StatusResponse(leader=1))
        else:
            self.requests.append(request)
            self.script(request)

    def first(self, fault: Callable[[Request], object]) -> None:
        """Only the next request gets `fault`."""
        count = len(self.requests) + 1
        self.script = lambda request: fault(request) if len(self.requests) == count else request.finish()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                link = Link(self, self._listener.accept()[0])
                self.links.append(link)
                threading.Thread(target=link.serve, daemon=True).start()
