"""SeaweedFS from conda-forge as a real S3 server, and a proxy that injects faults between it and its clients."""

from __future__ import annotations

import fcntl
import http.client
import json
import os
import random
import shutil
import socket
import subprocess
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.kvorum._shared.backup.fake_s3 import ACCESS_KEY, SECRET_KEY, error
from tests.support import conda

PREFIX = Path(__file__).parents[4] / "build/seaweedfs"


def program() -> str:
    """`weed` from the PATH, or installed into build/. Skips the test if it cannot be had."""
    if found := shutil.which("weed"):
        return found
    PREFIX.parent.mkdir(exist_ok=True)
    with PREFIX.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (PREFIX / "bin/weed").exists():
            if not conda.available():
                pytest.skip("needs SeaweedFS, or micromamba to install it")
            try:
                conda.create(PREFIX, "seaweedfs")
            except conda.Unavailable as failure:
                pytest.skip(f"conda-forge has no SeaweedFS for this machine: {failure}")
    return str(PREFIX / "bin/weed")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Seaweed:
    """One process with a master, a volume server, a filer and the S3 gateway, on loopback."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        identity = {"name": "test", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]}
        identity["actions"] = ["Admin", "Read", "List", "Write"]
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        flags = [f"-{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
        ports = free_ports(len(flags))
        self.port = ports[0]
        self._command = [program(), "server", "-s3", f"-dir={folder}", f"-s3.config={folder / 's3.json'}"]
        self._command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1", "-master.telemetry=false"]
        self._command += ["-master.volumeSizeLimitMB=256", "-volume.max=200", "-volume.minFreeSpace=100MiB"]
        self._command += [f"{flag}={port}" for flag, port in zip(flags, ports, strict=True)]
        self._command += ["-s3.port.iceberg=0"]
        self.start()

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            environment = {"HOME": str(self.folder), "TMPDIR": str(self.folder), "PATH": os.environ["PATH"]}
            self._process = subprocess.Popen(self._command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        deadline = time.monotonic() + 180
        while self._process.poll() is None and time.monotonic() < deadline:
            with suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=5):
                return
            time.sleep(0.2)
        self.kill()
        raise AssertionError(f"SeaweedFS has not started:\n{(self.folder / 'log').read_text()[-3000:]}")

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        for port in (flag.partition("=")[2] for flag in self._command if ".port" in flag):
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink(missing_ok=True)


class FaultyProxy(ThreadingHTTPServer):
    """Forwards HTTP requests to SeaweedFS. The share `fault_rate` of them gets one of `faults`."""

    def __init__(self, target: Seaweed) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.target = target
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        self.location = ""
        self.environment: dict[str, str] = {}
        self.fault_rate = 0.0
        self.faults = ["error", "reset", "lose response", "cut body", "hang"]
        self.hang_on: str | None = None
        """Requests hang if their URL contains this."""
        self.injected = Counter[str]()
        self.dice = random.Random(0)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()


class Forwarder(BaseHTTPRequestHandler):
    server: FaultyProxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError, http.client.HTTPException):  # one of the two sides was killed
            super().handle()

    def serve(self) -> None:
        proxy, size = self.server, int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size)
        fault = proxy.dice.choice(proxy.faults) if proxy.dice.random() < proxy.fault_rate else None
        if proxy.hang_on and proxy.hang_on in self.path:
            fault = "hang"
        if fault:
            proxy.injected[fault] += 1
        self.close_connection = fault is not None or len(body) < size
        if fault == "hang":
            self.rfile.read(1)  # until the client gives up
        if fault in ("hang", "reset") or len(body) < size:
            return
        status, headers, content = error(503, "SlowDown") if fault == "error" else self.forward(body)
        if fault == "lose response":
            return
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(content)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content[: len(content) // 2] if fault == "cut body" else content)

    def forward(self, body: bytes) -> tuple[int, dict[str, str], bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", self.server.target.port, timeout=120)
        try:
            headers = {name: value for name, value in self.headers.items() if name.lower() != "expect"}
            connection.request(self.command, self.path, body or None, headers)
            response = connection.getresponse()
            fields = {name: value for name, value in response.getheaders() if name.lower() != "transfer-encoding"}
            return response.status, fields, response.read()
        finally:
            connection.close()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def log_message(self, format: str, *args: Any) -> None:
        """SeaweedFS has its own log."""
