"""Status notifications to systemd, if it started the supervisor (sd_notify(3)).

READY=1      the node serves. `systemctl start` returns now
WATCHDOG=1   none of its processes hangs. If this is not sent within WatchdogSec, systemd restarts the node
STATUS=...   the node waits for disk space, or no longer does (cluster/startup/space_wait.py)
STOPPING=1   the node is shutting down
"""

from __future__ import annotations

import os
import socket

from cluster.runtime import log


def notify(state: str) -> None:
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        try:
            sender.sendto(state.encode(), "\0" + path[1:] if path.startswith("@") else path)
        except OSError as error:
            log.warn(f"cannot notify systemd at {path}: {error.strerror}")


def watchdog_seconds() -> float:
    """The unit's WatchdogSec; 0 if there is no watchdog, or if it monitors another process."""
    if os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return 0.0
    return int(os.environ.get("WATCHDOG_USEC", "0")) / 1e6
