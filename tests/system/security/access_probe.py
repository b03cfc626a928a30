"""Starts a server with its default ports, and reports who can get what from each of its listeners.

    unshare --net python -m tests.system.security.access_probe SPEC

SPEC is JSON; tests/system/security/test_access.py writes it. The listeners are taken from the kernel, so that a new one
is probed too. Only the peer port is left out.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import socket
import ssl
import struct
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

import grpc

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.support import zmtp
from tests.system.harness.cluster import eventually

PEER_PORT, WAIT = 2380, 20.0


def listeners() -> Iterator[tuple[str, int]]:
    for table in Path("/proc/net/tcp"), Path("/proc/net/tcp6"):
        for row in table.read_text().splitlines()[1:] if table.exists() else ():
            _, local, _, state, *_ = row.split()
            host, port = local.split(":")
            if state == "0A" and int(port, 16) != PEER_PORT:
                is_specific = len(host) == 8 and int(host, 16)
                yield socket.inet_ntoa(struct.pack("=I", int(host, 16))) if is_specific else "127.0.0.1", int(port, 16)


def over_http(address: tuple[str, int], ca: str, pair: list[str] | None) -> set[str]:
    """`pair`: a certificate and its key; [] for TLS without one; None for no TLS."""
    found = set()
    for what, method, path, body in (
        ("metrics", "GET", "/metrics", None),
        ("status", "GET", "/status", None),
        ("json", "POST", "/v3/kv/range", b'{"key":"aw=="}'),
    ):
        connection = HTTPConnection(*address, timeout=WAIT)
        if pair is not None:
            context = ssl.create_default_context(cafile=ca)
            context.check_hostname = False
            if pair:
                context.load_cert_chain(*pair)
            connection = HTTPSConnection(*address, timeout=WAIT, context=context)
        with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
            connection.request(method, path, body)
            if connection.getresponse().status == 200:
                found.add(what)
    return found


def over_grpc(address: tuple[str, int], ca: str, pair: list[str] | None) -> set[str]:
    target, options = "{}:{}".format(*address), [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    if pair is None:
        channel = grpc.insecure_channel(target, options)
    else:
        files = (Path(path).read_bytes() for path in (ca, *reversed(pair)))
        channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(*files), options)
    with channel, contextlib.suppress(grpc.RpcError):
        channel.unary_unary("/etcdserverpb.KV/Range")(pb.RangeRequest(key=b"k").SerializeToString(), timeout=WAIT)
        return {"grpc"}
    return set()


def over_zmtp(address: tuple[str, int]) -> set[str]:
    """What a client without a key gets. It does not begin with Hello, as a well-behaved one would."""
    watch = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
    batch = wire.encode(Method.RANGE, Kind.CALL, 0, 1, pb.RangeRequest(key=b"k").SerializeToString())
    stream = wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 1, b"")
    stream += wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, watch)
    found = set()
    for what, kind, request in ("calls", b"DEALER", batch), ("watches", b"DEALER", stream), ("broadcasts", b"SUB", b""):
        with socket.create_connection(address, WAIT) as connection, contextlib.suppress(ConnectionError):
            connection.sendall(zmtp.GREETING)
            if zmtp.receive(connection, 64)[12:17] != b"NULL\0":
                continue
            connection.sendall(zmtp.ready(kind))
            is_broadcaster = b"XPUB" in next_frame(connection)
            if is_broadcaster or not request:
                found |= {what} if is_broadcaster and not request else set()
                continue
            connection.sendall(zmtp.frame(request))
            if not wire.decode(next_frame(connection))[0].status:
                found.add(what)
    return found


def next_frame(connection: socket.socket) -> bytes:
    """The next frame other than an empty liveness probe."""
    flags = zmtp.receive(connection, 1)[0]
    size = int.from_bytes(zmtp.receive(connection, 8 if flags & zmtp.LONG else 1))
    return zmtp.receive(connection, size) or next_frame(connection)


def probe(address: tuple[str, int], ca: str, credentials: dict[str, list[str] | None]) -> dict[str, list[str]]:
    """What each credential gets at one listener, if anything."""
    with socket.create_connection(address, WAIT) as connection:
        connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")
        start = b""
        with contextlib.suppress(ConnectionError):
            start = connection.recv(12)
    if start.endswith(b" 200"):  # a TLS handshake with a plain HTTP server would only time out
        credentials = {"none": None}
    if start.startswith(b"\xff"):
        found = {"none": over_zmtp(address)}
    else:
        found = {
            name: over_http(address, ca, pair) | over_grpc(address, ca, pair) for name, pair in credentials.items()
        }
    return {name: sorted(got) for name, got in found.items() if got}


def with_files() -> str:
    """Write and watch as a program that can read the data directory, with the default endpoint."""
    with kvorum.client(timeout=WAIT) as client:
        events, _ = client.watch("k", start_revision=client.put("k", "v").header.revision)
        return next(events).value.decode()


def without_files(data_dir: str, command: str) -> str:
    """The output of kvorumctl as uid 0 in a container that shares the network, but not the data directory."""
    script = f'mount -t tmpfs none "$0" && exec "$1" -m kvorum.ctl.main --dial-timeout=20s {command}'
    done = subprocess.run(["unshare", "--mount", "sh", "-c", script, data_dir, sys.executable], capture_output=True)
    return (done.stdout + done.stderr).decode().strip()


def main(spec: dict) -> None:
    with socket.socket() as control:
        fcntl.ioctl(control, 0x8914, struct.pack("16sH22x", b"lo", 1))  # SIOCSIFFLAGS, IFF_UP
    log = Path(spec["log"])
    with log.open("wb") as file:
        server = subprocess.Popen(spec["command"], env=os.environ | spec["environment"], stdout=file, stderr=file)
    try:
        eventually(lambda: server.poll() is not None or "ready to serve client requests" in log.read_text())
        assert server.poll() is None
        eventually(lambda: spec["listeners"] <= len(list(listeners())))
        with ThreadPoolExecutor(8) as pool:
            jobs = [(at[1], pool.submit(probe, at, spec["ca"], spec["credentials"])) for at in listeners()]
        result = {"listeners": [{port: job.result()} for port, job in jobs]}
        if spec["data_dir"]:
            result["with files"] = with_files()
            result["without files"] = without_files(spec["data_dir"], "get k --print-value-only")
            result["health without files"] = without_files(spec["data_dir"], "endpoint health")
        print(json.dumps(result))
    finally:
        server.terminate()
        server.wait()


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
