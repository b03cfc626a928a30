"""The events that a Route takes, and the actions that it returns (kvorum.core.route). Pure."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from kvorum.core.hello import Identity
from kvorum.errors import KvorumError
from kvorum.keys import Curve


class Server(Enum):
    """What a lookup has met that has not named a native port."""

    NONE = auto()
    """Nothing, or a native port."""
    NO_HTTP = auto()
    """A port that accepts connections, but does not respond to HTTP, as one with TLS."""
    HTTP = auto()
    """A server of HTTP/1.1 or HTTP/2, such as etcd."""
    PROXY_OUTAGE = auto()
    """A reverse proxy whose server is down. That server may name a native port later."""


@dataclass(frozen=True)
class Named:
    """The result of a lookup: the native port, and the node that must respond there."""

    address: str
    identity: Identity


@dataclass(frozen=True)
class NotNamed:
    """The result of a lookup that has found no native port."""

    server: Server
    reason: str


@dataclass(frozen=True)
class _WithoutFields:
    """An event or action that equals only those of its own class. A dataclass for each would slow the import down."""


# ---- events


class Begun(_WithoutFields):
    """The first event."""


class Opened(_WithoutFields):
    """A socket has been opened for the last Open. For a host name, this happens once for each address that is tried."""


@dataclass(frozen=True)
class NotOpened:
    """No socket could be opened for the last Open, for example because its host name is unknown."""

    reason: str


class Connected(_WithoutFields):
    """The socket's handshake is done."""


@dataclass(frozen=True)
class Ended:
    """The socket has ended. `is_foreign` means that the other end has closed it in the handshake."""

    reason: str
    is_foreign: bool = False


@dataclass(frozen=True)
class Answered:
    """The first response has arrived, which should be Hello's."""

    status: int
    payload: bytes
    has_given_keys: bool
    """Whether the user has given CURVE keys."""
    requires_key: bool
    """Whether the peer must have the node key that the client has used before (Keyring.requires_key)."""


@dataclass(frozen=True)
class KeyRead:
    """The result of ReadKey. None if the file is unusable."""

    node_key: Curve | None


@dataclass(frozen=True)
class LookedUp:
    """The result of LookUp."""

    result: Named | NotNamed


@dataclass(frozen=True)
class Probed:
    """The result of Probe."""

    result: Named | NotNamed


class TimedOut(_WithoutFields):
    """The route's `silent_at` has come."""


type Event = Begun | Opened | NotOpened | Connected | Ended | Answered | KeyRead | LookedUp | Probed | TimedOut


# ---- actions


@dataclass(frozen=True)
class Open:
    """Close the socket or end the lookup, and open a socket to `address`: by gRPC for a ClientUrl, else by ZeroMQ.

    ZeroMQ uses the user's CURVE keys. Only a client without any can get a `node_key`.
    """

    address: str
    node_key: Curve | None = None


class LookUp(_WithoutFields):
    """Close the socket, and ask the endpoint over HTTP for its native port."""


class Probe(_WithoutFields):
    """Ask as for LookUp, but keep the socket."""


@dataclass(frozen=True)
class ReadKey:
    """Read the node key from this file."""

    path: str


class Accept(_WithoutFields):
    """Pass the response to the channel, which checks it with Route.read_hello()."""


@dataclass(frozen=True)
class Reject:
    """End the connection as if Hello had failed with `error`."""

    error: KvorumError


@dataclass(frozen=True)
class Fail:
    """End the connection."""

    reason: str


type Action = Open | LookUp | Probe | ReadKey | Accept | Reject | Fail
