"""The names that the tests of earlier releases read here. Private (docs/internals/clients.md)."""

from kvorum._connections.sockets import HEARTBEAT_MS as HEARTBEAT_MS
from kvorum._connections.sockets import HEARTBEAT_TIMEOUT_MS as HEARTBEAT_TIMEOUT_MS
from kvorum._connections.sockets import HEARTBEAT_TTL_MS as HEARTBEAT_TTL_MS
from kvorum._connections.sockets import Socket as Socket
from kvorum._connections.sockets import SubSocket as SubSocket

__all__: list[str] = []
