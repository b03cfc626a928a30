"""Writers and a watcher, which run inside the node's namespaces until their input ends (see load.py).

    python -m tests.system.kubernetes.clients HOST:PORT [CA_FILE PASSWORD]

They are plain gRPC clients of the etcd API with one connection each. Like etcd's client, they wait for a connection,
and never send a write twice. Each result is a line of JSON on stdout, with times of `time.monotonic`. The lines `pause`
and `resume` on stdin control the writers.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc

from kvorum import etcd_pb2 as pb

WRITERS = 6
"""The Service chooses a member for each connection, so with several most members have one."""
PAUSE_SECONDS, TIMEOUT_SECONDS = 0.25, 10.0
PREFIX, PREFIX_END = b"load/", b"load0"
OPTIONS = {
    "grpc.use_local_subchannel_pool": 1,
    "grpc.max_reconnect_backoff_ms": 1000,
    "grpc.dns_min_time_between_resolutions_ms": 1000,
    "grpc.keepalive_time_ms": 10_000,
    "grpc.http2.max_pings_without_data": 0,
}

_output, _resumed = threading.Lock(), threading.Event()


def report(kind: str, **fields: object) -> None:
    with _output:
        print(json.dumps({"kind": kind, **fields}), flush=True)


class Connection:
    def __init__(self, address: str, ca_file: str = "", password: str = "") -> None:
        options = list(OPTIONS.items())
        if ca_file:
            credentials = grpc.ssl_channel_credentials(Path(ca_file).read_bytes())
            self._channel = grpc.secure_channel(address, credentials, options)
        else:
            self._channel = grpc.insecure_channel(address, options)
        self._password = password
        self._metadata: list[tuple[str, str]] = []
        self.authenticate()

    def authenticate(self) -> None:
        if self._password:
            request = pb.AuthenticateRequest(name="root", password=self._password)
            self._metadata = []
            self._metadata = [("token", self._call("Auth/Authenticate", request, pb.AuthenticateResponse, None).token)]

    def call(self, method: str, request: Any, response: Any, timeout: float | None = TIMEOUT_SECONDS) -> Any:
        """A request that is refused for its token has no effect, so it is repeated with a new token."""
        try:
            return self._call(method, request, response, timeout)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAUTHENTICATED:
                raise
        self.authenticate()
        return self._call(method, request, response, timeout)

    def _call(self, method: str, request: Any, response: Any, timeout: float | None) -> Any:
        call = self._channel.unary_unary(
            f"/etcdserverpb.{method}", type(request).SerializeToString, response.FromString
        )
        return call(request, timeout=timeout, metadata=self._metadata, wait_for_ready=True)

    def watch(self, revision: int) -> Any:
        create = pb.WatchCreateRequest(key=PREFIX, range_end=PREFIX_END, start_revision=revision)
        call = self._channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        metadata = [*self._metadata, ("hasleader", "true")]
        return call(iter([pb.WatchRequest(create_request=create)]), metadata=metadata, wait_for_ready=True)


def write(writer: int) -> None:
    """Each key is written once."""
    connection = Connection(*sys.argv[1:])
    connection.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse, None)
    for number in itertools.count():
        if not _resumed.is_set():
            report("paused")
            _resumed.wait()
        key = PREFIX + f"{writer}/{number}".encode()
        fields = {"writer": writer, "key": key.decode(), "began": time.monotonic()}
        try:
            header = connection.call("KV/Put", pb.PutRequest(key=key, value=key), pb.PutResponse).header
        except grpc.RpcError as error:
            report("write", **fields, ended=time.monotonic(), error=f"{error.code().name}: {error.details()}")
        else:
            report("write", **fields, ended=time.monotonic(), revision=header.revision, cluster=header.cluster_id)
        time.sleep(PAUSE_SECONDS)


def watch() -> None:
    """Resumes after the last event. If that revision is compacted, it lists the newer keys, as an informer does."""
    connection, revision = Connection(*sys.argv[1:]), 0
    while True:
        with contextlib.suppress(grpc.RpcError), contextlib.ExitStack() as stack:
            connection.authenticate()
            responses = connection.watch(revision + 1)
            stack.callback(responses.cancel)
            for response in responses:
                pairs = [event.kv for event in response.events]
                if response.compact_revision:
                    request = pb.RangeRequest(key=PREFIX, range_end=PREFIX_END, min_mod_revision=revision + 1)
                    listed = connection.call("KV/Range", request, pb.RangeResponse)
                    pairs = sorted(listed.kvs, key=lambda pair: pair.mod_revision)
                    report("compacted")
                for pair in pairs:
                    report("event", key=pair.key.decode(), revision=pair.mod_revision)
                    revision = pair.mod_revision
                if response.compact_revision:
                    revision = listed.header.revision
                if response.canceled:
                    break
        time.sleep(PAUSE_SECONDS)


def start(client: Callable[..., None], *arguments: object) -> None:
    def run() -> None:
        try:
            client(*arguments)
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=run, daemon=True).start()


if __name__ == "__main__":
    _resumed.set()
    for index in range(WRITERS):
        start(write, index)
    start(watch)
    for line in sys.stdin:
        {"pause": _resumed.clear, "resume": _resumed.set}[line.strip()]()
    os._exit(0)
