"""The base of the blocking and the asyncio client, and what kvorumctl needs of a client beyond its public methods."""

from __future__ import annotations

import functools
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from random import Random

from kvorum._client.connection_state import CLOCK_OFFSET, ConnectionState
from kvorum._client.renewer import CALL_SECONDS
from kvorum._connections.etcd3 import endpoints_of, port_hint, rule_of
from kvorum.core.call import TIMEOUT_SECONDS, positive
from kvorum.core.channel import DIAL_SECONDS, Channel
from kvorum.core.connection import Connection
from kvorum.core.health import Health
from kvorum.core.login import Login
from kvorum.core.protocols import DEFAULT_ENDPOINT
from kvorum.keys import Keyring


class BaseClient(ABC):
    """Turns the constructor's arguments, which kvorum.Client describes, into the channel for calls and the CURVE keys.

    A subclass does the channel's I/O.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINT,
        port: int | str | None = None,
        *,
        timeout: float | None = TIMEOUT_SECONDS,
        discover: bool = True,
        spread: bool = True,
        dial_timeout: float = DIAL_SECONDS,
        user: str | None = None,
        password: str | None = None,
        curve_server_key: str | os.PathLike[str] | None = None,
        curve_client_key: str | os.PathLike[str] | None = None,
        curve_server_key_data: str | bytes | None = None,
        curve_client_key_data: str | bytes | None = None,
        exactly_once: bool = True,
        host: str | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        cert_key: str | os.PathLike[str] | None = None,
        cert_cert: str | os.PathLike[str] | None = None,
        grpc_options: object = None,
    ) -> None:
        has_curve = bool(curve_server_key or curve_server_key_data)
        rule = rule_of(ca_cert, cert_cert, cert_key, grpc_options, has_curve=has_curve)
        self.timeout = TIMEOUT_SECONDS if timeout is None else positive(timeout)
        """The default timeout of a call, in seconds."""
        listed = endpoints_of(endpoints, host, port, rule)

        def new_channel() -> Channel:
            return Channel.to(
                listed,
                Random(),
                discover=discover,
                spread=spread,
                dial_seconds=positive(dial_timeout),
                login=Login.of(user, password),
                exactly_once=exactly_once,
            )

        self._keys = Keyring.of_arguments(
            curve_server_key, curve_client_key, curve_server_key_data, curve_client_key_data
        )
        self._new_channel = new_channel
        self._channel = new_channel()
        self._connection_state = ConnectionState()
        self._channel.monitor(Health(self._connection_state.report, CLOCK_OFFSET))
        self._discover = discover
        self._user = user
        self._password = password
        self._port_hint = port_hint(endpoints, port, rule)
        self._closed = False
        self._set_up()

    @abstractmethod
    def _set_up(self) -> None:
        """Create the channel's driver, and the parts for watches and leases. This is the constructor's last step."""

    @property
    def via(self) -> str:
        """The connected endpoint, or the one to be tried next."""
        return self._channel.via

    def _second_client[C: BaseClient](self, kind: type[C]) -> Callable[[], C]:
        """Return a function that creates another client of the class `kind`, for lease renewals or a snapshot.

        The new client has its own connections, but starts at the same member, with the same CURVE keys and auth token.
        """
        channel = self._channel
        keys = self._keys
        create = functools.partial(
            kind,
            timeout=CALL_SECONDS,
            discover=self._discover,
            spread=False,
            dial_timeout=channel.dial_seconds,
            user=self._user,
            password=self._password,
            exactly_once=False,  # the renewer's writes are safe to repeat, and it repeats them
        )

        def connect() -> C:
            second = create([channel.address, *channel.endpoints.given()])
            unmonitored(second)
            second._channel.endpoints.learn(channel.endpoints.proven(), proven=True)
            second._channel.endpoints.learn(channel.endpoints)
            second._keys.adopt(keys)
            second._channel.share_cluster(channel)
            if second._channel.login is not None and channel.login is not None:
                second._channel.login.adopt(channel.login)
            return second

        return connect


def address_of(client: BaseClient) -> str:
    """The address that the client's calls go to, with its scheme. Over gRPC it is a ClientUrl."""
    return client._channel.address


def connection_of(client: BaseClient) -> Connection | None:
    """The present connection for calls. Each reconnect makes a new object."""
    return client._channel.current


def failures_of(client: BaseClient) -> str:
    """The endpoint that the client uses now, and each one whose last attempt has failed, with the reason."""
    reasons = client._channel.endpoints.reasons()
    if f"{client.via}: " in reasons:
        return reasons
    return "; ".join(filter(None, [f"now using {client.via}", reasons]))


def login_of(client: BaseClient) -> Login | None:
    """The state of the client's login, or None if it has no user."""
    return client._channel.login


def unmonitored[C: BaseClient](client: C) -> C:
    """Make a new client do without its connection state: it logs nothing, and sends no checks. Returns the client."""
    client._channel.monitor(Health())
    return client


def adopt_keys(client: BaseClient, keys: Keyring) -> None:
    """Make a client that has not connected yet use the CURVE keys of `keys`."""
    client._keys.adopt(keys)
