"""Probes the ports of other hosts."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from ansible_collections.kvorum.cluster.plugins.module_utils.system import Failure


def failures(urls: Sequence[str]) -> dict[str, OSError]:
    """Why connections fail, for the URLs at which they do."""
    with ThreadPoolExecutor(32) as threads:
        return {url: error for url, error in threads.map(_connect, urls) if error}


def _connect(url: str) -> tuple[str, OSError | None]:
    try:
        socket.create_connection((urlsplit(url).hostname, urlsplit(url).port or 2380), timeout=3).close()
    except OSError as error:
        return url, error
    return url, None


def require(urls: Sequence[str], *, listening: bool) -> None:
    """Raises Failure. Unless they must be `listening`, a refused connection shows that the way is open."""
    for url, error in failures(urls).items():
        if listening or not isinstance(error, ConnectionRefusedError):
            raise Failure(f"{url} is not reachable from here ({error}): check the firewall and kvorum_address")
