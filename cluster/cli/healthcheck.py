"""The image's stand-in for Bitnami's healthcheck.sh. It gets /health from the socket in the node's run directory, so it
needs no address, certificate or password."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from cluster.runtime.metrics import metrics_socket_path
from cluster.runtime.run_dir import MARK
from cluster.serving.pages import CHECK_SECONDS_MAX


def main() -> int:
    """Returns 0 if the node in this container is healthy, and otherwise 1."""
    bound = {line.split(maxsplit=7)[-1] for line in Path("/proc/net/unix").read_text(errors="replace").splitlines()}
    run_dirs = {os.path.dirname(path) for path in bound if path == metrics_socket_path(os.path.dirname(path))}
    found = [run_dir for run_dir in run_dirs if os.path.exists(os.path.join(run_dir, MARK))]
    if len(found) != 1:
        print(f"unhealthy: expected one running node of this user, found {len(found)}", file=sys.stderr)
        return 1
    with closing(HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(2 * CHECK_SECONDS_MAX)
        try:
            connection.sock.connect(metrics_socket_path(found[0]))
            connection.request("GET", "/health")
            response = connection.getresponse()
            print(response.read().decode().strip())
        except (OSError, HTTPException) as error:
            print(f"unhealthy: {error}", file=sys.stderr)
            return 1
    return 0 if response.status == 200 else 1
