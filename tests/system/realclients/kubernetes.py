"""Kubernetes' API server over a cluster, built from its released modules, and a small client for it.

with ApiServer(directory, ["http://127.0.0.1:2379"]) as api:
    api.ask("POST", "/api/v1/namespaces", {"metadata": {"name": "team"}})
    for event in api.watch("/api/v1/namespaces", version, seconds=10): ...
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.parse import urlencode

from tests.conftest import PortBlock
from tests.support import installs
from tests.system.harness.cluster import eventually
from tests.system.realclients import go_programs
from tests.timing import HANG_SECONDS, slowness

SOURCE = Path(__file__).parent / "apiserver"
TOKEN = "a-token"

Json = dict[str, Any]


def program() -> str:
    """The API server. To build it takes ten minutes, so it is kept below build/. $KUBE_APISERVER names another,
    which suits the benchmark. One test needs this build, which compares its cache with the store more often."""
    if given := os.environ.get("KUBE_APISERVER"):
        return given
    go = go_programs.compiler()

    def build(home: Path) -> None:
        command = [go, "build", "-ldflags=-s -w", "-o", str(home / "kube-apiserver"), "."]
        subprocess.run(command, cwd=SOURCE, env={**os.environ, "CGO_ENABLED": "0"}, check=True)

    needs = "".join((SOURCE / name).read_text() for name in ("go.mod", "main.go"))
    return str(installs.kept("kube-apiserver", needs, build) / "kube-apiserver")


class Refused(Exception):
    """The API server has refused a request, with an HTTP status and a reason, for example 409 and "Conflict"."""

    def __init__(self, code: int, reason: str, message: str) -> None:
        super().__init__(f"{code} {reason}: {message}")
        self.code, self.reason = code, reason


class ApiServer:
    """Runs during a `with` block, with its log in `directory`. `etcd`: the client URL of each member."""

    def __init__(self, directory: Path, etcd: Sequence[str], flags: Sequence[str] = ()) -> None:
        self.directory = directory
        self._etcd, self._flags = etcd, flags
        self._block = PortBlock(1)
        self._tls = ssl.create_default_context()
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE  # it makes its certificate itself

    def __enter__(self) -> ApiServer:
        key, tokens = self.directory / "accounts.key", self.directory / "tokens.csv"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
        command = [
            *(program(), f"--secure-port={self._block.base}", "--bind-address=127.0.0.1"),
            *(f"--cert-dir={self.directory}", f"--token-auth-file={tokens}", "--authorization-mode=RBAC"),
            *("--service-account-issuer=https://kubernetes.default.svc", f"--service-account-key-file={key}"),
            *(f"--service-account-signing-key-file={key}", "--service-cluster-ip-range=10.96.0.0/16"),
            *("--disable-admission-plugins=ServiceAccount", f"--etcd-servers={','.join(self._etcd)}", *self._flags),
        ]
        with open(self.directory / "apiserver.log", "wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            eventually(self.ready, timeout=2 * HANG_SECONDS, what="the API server ready")
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()
        self._block.release()

    def ready(self) -> bool:
        assert self._process.poll() is None, (self.directory / "apiserver.log").read_text()[-3000:]
        with contextlib.suppress(Refused):
            return self.text("/readyz") == "ok"
        return False

    def text(self, path: str) -> str:
        return self._answer("GET", path, None, "application/json").decode()

    def ask(
        self, method: str, path: str, body: Json | None = None, *, kind: str = "application/json", **query: object
    ) -> Json:
        """One request. Raises Refused, or OSError if the connection broke."""
        return json.loads(self._answer(method, f"{path}?{urlencode(query)}", body, kind))

    def watch(self, path: str, version: str, seconds: int, **query: object) -> Iterator[Json]:
        """The events after `version`, for some seconds. A broken connection ends them."""
        query |= {"watch": "1", "resourceVersion": version, "timeoutSeconds": seconds}
        connection = self._send("GET", f"{path}?{urlencode(query)}", None, "application/json", seconds + 30)
        with contextlib.closing(connection), contextlib.suppress(http.client.HTTPException, OSError):
            answer = connection.getresponse()
            _check(answer)
            for line in answer:
                yield json.loads(line)

    def connect(self, seconds: float) -> http.client.HTTPConnection:
        """A new connection, for `send`."""
        return http.client.HTTPSConnection(
            "127.0.0.1", self._block.base, timeout=seconds * slowness(), context=self._tls
        )

    def _send(self, method: str, path: str, body: Json | None, kind: str, seconds: float) -> http.client.HTTPConnection:
        connection = self.connect(seconds)
        send(connection, method, path, body, kind)
        return connection

    def _answer(self, method: str, path: str, body: Json | None, kind: str) -> bytes:
        with contextlib.closing(self._send(method, path, body, kind, 70.0)) as connection:
            answer = connection.getresponse()
            _check(answer)
            return answer.read()


def send(connection: http.client.HTTPConnection, method: str, path: str, body: Json | None, kind: str) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind, "Accept": "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body), headers)


def _check(answer: http.client.HTTPResponse) -> None:
    if answer.status >= 300:
        told = answer.read().decode(errors="replace")
        try:
            status = json.loads(told)
        except ValueError:
            raise Refused(answer.status, "", told) from None
        raise Refused(answer.status, status.get("reason", ""), status.get("message", told))
