"""A client whose certificate names its user."""

from __future__ import annotations

import json
import queue
import ssl
from collections.abc import Iterator
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from kvorum import wire
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS

OK = 0, ""


class Client:
    """A connection of its own, with a certificate."""

    def __init__(self, port: int, files: TlsFiles, certificate: tuple[str, str]) -> None:
        chain, key = (Path(name).read_bytes() for name in certificate)
        credentials = grpc.ssl_channel_credentials(Path(files.ca_file).read_bytes(), key, chain)
        self.port, self._certificate, self._ca = port, certificate, files.ca_file
        self.channel = grpc.secure_channel(
            f"127.0.0.1:{port}", credentials, [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_retries", 0)]
        )

    def ask(self, request: Message, **metadata: str) -> Any:
        """The answer. Raises grpc.RpcError."""
        shape = next(shape for shape in wire.METHODS.values() if shape.request is type(request))
        call = self.channel.unary_unary(shape.path, type(request).SerializeToString, shape.response.FromString)
        sent = tuple((name.replace("_", "-"), text) for name, text in metadata.items())
        return call(request, timeout=HANG_SECONDS, metadata=sent, wait_for_ready=True)

    def result(self, request: Message, **metadata: str) -> tuple[int, str]:
        """Code and text."""
        try:
            self.ask(request, **metadata)
        except grpc.RpcError as error:
            return error.code().value[0], error.details()  # type: ignore[attr-defined]
        return OK

    def lock(self, name: bytes) -> tuple[int, str]:
        call = self.channel.unary_unary("/v3lockpb.Lock/Lock", pb.LockRequest.SerializeToString)
        try:
            call(pb.LockRequest(name=name), timeout=HANG_SECONDS)
        except grpc.RpcError as error:
            return error.code().value[0], error.details()  # type: ignore[attr-defined]
        return OK

    def watch(self, key: bytes) -> Iterator[Any]:
        """The responses. The first one is there when this returns."""
        requests: queue.SimpleQueue[pb.WatchRequest] = queue.SimpleQueue()
        requests.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
        call = self.channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        return iter(call(iter(requests.get, None), timeout=HANG_SECONDS))

    def json(self, path: str, request: object, token: str = "") -> tuple[int, Any]:
        """Status and answer of a call in JSON with the same certificate."""
        way = ssl.create_default_context(cafile=self._ca)
        way.load_cert_chain(*self._certificate)
        connection = HTTPSConnection("127.0.0.1", self.port, timeout=HANG_SECONDS, context=way)
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(request), {"Authorization": token} if token else {})
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
        finally:
            connection.close()
