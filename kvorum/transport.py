"""The import path of earlier releases."""

from kvorum._connections.sockets import HEARTBEAT_MS, HEARTBEAT_TIMEOUT_MS, HEARTBEAT_TTL_MS, Socket, SubSocket
from kvorum._connections.transport import Transport, WatchTransport

__all__ = [
    "HEARTBEAT_MS",
    "HEARTBEAT_TIMEOUT_MS",
    "HEARTBEAT_TTL_MS",
    "Socket",
    "SubSocket",
    "Transport",
    "WatchTransport",
]
