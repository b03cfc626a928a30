"""The image's stand-in for Bitnami's healthcheck.sh. It gets /health from the socket in the node's run directory, so it
needs no address, certificate or password."""

from __future__ import annotations

import sys
from http.client import HTTPException

from cluster.runtime.metrics import metrics_socket_path
from cluster.runtime.running import run_dirs
from cluster.serving.pages import CHECK_SECONDS_MAX
from kvorum._shared import http_get


def main() -> int:
    """Print the /health page of the node in this container. Returns 0 if the node is healthy, and otherwise 1."""
    directories = run_dirs()
    if len(directories) != 1:
        print(f"unhealthy: expected one running node of this user, found {len(directories)}", file=sys.stderr)
        return 1
    try:
        response, body = http_get.get(metrics_socket_path(directories[0]), "/health", 2 * CHECK_SECONDS_MAX)
        print(body.decode().strip())
    except (OSError, HTTPException) as error:
        print(f"unhealthy: {error}", file=sys.stderr)
        return 1
    return 0 if response.status == 200 else 1
