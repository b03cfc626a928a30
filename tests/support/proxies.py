"""Real reverse proxies in front of one client port.

with nginx(directory, "127.0.0.1:2379", files) as proxy:
    proxy.plain, proxy.terminating      # URLs of HTTP/2 without and with TLS
    proxy.reload()
"""

from __future__ import annotations

import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests import skips
from tests.conftest import PortBlock
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import ROOT, eventually


class Proxy:
    """Both programs have a master process, which starts a new worker for each reload."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, reload_signal: int) -> None:
        self.plain = f"http://127.0.0.1:{port}"
        self.terminating = f"https://127.0.0.1:{port + 1}"
        self.passing = f"https://127.0.0.1:{port + 2}"
        """Only in HAProxy: passes TCP on to its own port with TLS."""
        self._process, self._reload_signal = process, reload_signal

    def workers(self) -> set[str]:
        pid = self._process.pid
        return set(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())

    def reload(self) -> None:
        """A master that is still starting ignores the signal, so it is repeated until a new worker runs."""
        before = self.workers()

        def has_reloaded() -> bool:
            if self.workers() - before:
                return True
            self._process.send_signal(self._reload_signal)
            return False

        eventually(has_reloaded, what="the proxy's reload")


@contextmanager
def nginx(directory: Path, backend: str, files: TlsFiles, requests_max: int = 1000) -> Iterator[Proxy]:
    unpacked = ROOT / ".venv/nginx/usr/sbin/nginx"
    program = str(unpacked) if unpacked.exists() else skips.program("nginx")
    ports = PortBlock(200)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    folders = " ".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    settings = directory / "nginx.conf"
    settings.write_text(f"""
        daemon off; pid {directory}/nginx.pid; events {{}}
        http {{
            access_log off; {folders} client_max_body_size 0; keepalive_requests {requests_max};
            server {{
                listen 127.0.0.1:{ports.base} http2;
                listen 127.0.0.1:{ports.base + 1} ssl http2;
                ssl_certificate {files.certificate}; ssl_certificate_key {files.key};
                location / {{ grpc_pass grpc://{backend}; }}
            }}
        }}
    """)
    yield from _running([program, "-c", str(settings), "-e", "stderr"], directory, ports, signal.SIGHUP)


@contextmanager
def haproxy(directory: Path, backend: str, files: TlsFiles) -> Iterator[Proxy]:
    program, ports = skips.program("haproxy"), PortBlock(200)
    identity = directory / "identity.pem"
    identity.write_bytes(Path(files.certificate).read_bytes() + Path(files.key).read_bytes())
    settings = directory / "haproxy.cfg"
    settings.write_text(f"""
        defaults
            timeout connect 1m
            timeout client 1h
            timeout server 1h
            retries 0
        listen grpc
            mode http
            bind 127.0.0.1:{ports.base} proto h2
            bind 127.0.0.1:{ports.base + 1} ssl crt {identity} alpn h2
            server member {backend} proto h2
        listen passthrough
            mode tcp
            bind 127.0.0.1:{ports.base + 2}
            server tls 127.0.0.1:{ports.base + 1}\n""")
    yield from _running([program, "-W", "-n", "500", "-f", str(settings)], directory, ports, signal.SIGUSR2)


def _running(command: list[str], directory: Path, ports: PortBlock, reload_signal: int) -> Iterator[Proxy]:
    with (directory / "proxy.log").open("w") as log, subprocess.Popen(command, stderr=log) as process:
        try:
            proxy = Proxy(process, ports.base, reload_signal)
            eventually(lambda: proxy.workers() and _listens(ports.base), what="the proxy's start")
            yield proxy
        finally:
            process.terminate()
            ports.release()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
