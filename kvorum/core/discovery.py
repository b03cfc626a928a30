"""Keeps a channel's endpoints in step with its cluster's members (docs/internals/protocol.md, C24).

    every REFRESH_SECONDS ──▶ Hello ──▶ several members: follow them
                                └─────▶ one member ──▶ MemberList ──▶ one member: follow it
                                                           └────────▶ the token is refused: log in, and repeat Hello

A node lists only itself to a client whose token has expired, and reports no error. MemberList needs a login, so it
tells that case from a cluster of one member.

With a `Reach`, MemberList follows each Hello, and the members' client URLs become endpoints too. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import ClientUrl
from kvorum.core.connection import Connection, Phase
from kvorum.core.endpoints import Endpoints, usable, usable_urls
from kvorum.core.login import NEVER, Login, needs_login, renews
from kvorum.core.timelines import Timelines

REFRESH_SECONDS = 30.0


class Members(NamedTuple):
    """A response to Hello that lists all members, and the address that it came from."""

    hello: pb.HelloResponse
    via: str


class Reach(NamedTuple):
    """Which of the members' advertised addresses a client may use."""

    natives: bool
    url: Callable[[str], ClientUrl | None]
    """Returns the endpoint for a client URL, or None if the URL must not be used."""


class Discovery:
    """Refreshes the list of members periodically, and updates the endpoints from it.

    The `connection` argument of each method is the channel's current connection.
    """

    def __init__(self, endpoints: Endpoints, login: Login | None) -> None:
        self._endpoints = endpoints
        self._login = login
        self.reach: Reach | None = None
        """None: all native addresses, and no client URL."""
        self._urls: list[str] = []  # the endpoints from the members' client URLs
        self.members: Members | None = None
        """The latest complete list of members. Any thread may read it."""
        self.refresh_at = NEVER
        self.wants_login = False
        """Whether the channel has to log in, even if no call waits."""
        self._is_refreshing = False  # the next response to Hello is that of a refresh
        self._has_logged_in = False  # whether the present refresh has already caused a login
        self._unconfirmed: pb.HelloResponse | None = None  # a list of one member, while MemberList is in flight

    def refresh(self, connection: Connection | None, now: float) -> None:
        """Schedule a Hello to get the members. Without a connection, the channel dials, which sends Hello too."""
        self.refresh_at = now + REFRESH_SECONDS
        self._is_refreshing = True
        self._has_logged_in = False
        if connection is not None and connection.phase is Phase.READY:
            connection.hello_due = True

    def learn(self, connection: Connection, hello: pb.HelloResponse, now: float) -> None:
        """Add the members in a response to Hello to the endpoints. If it lists several, forget the former members too.

        A list of one member may be incomplete. During a refresh, MemberList is requested to confirm it if the client
        has a login, or has discovered other endpoints that the list would remove. Without that confirmation, nothing is
        forgotten. A response over gRPC names no native port, and is ignored.
        """
        if self.reach is not None:
            self.refresh_at = min(self.refresh_at, now + REFRESH_SECONDS)
            connection.member_list_due = True
            if not self.reach.natives:
                return
        if not any(member.native for member in hello.members):
            return
        self.refresh_at = min(self.refresh_at, now + REFRESH_SECONDS)
        self._endpoints.learn(_addresses(connection, hello))
        if len(hello.members) > 1:
            self._follow(connection, hello)
        elif self._is_refreshing and (self._login is not None or self._has_discovered(connection)):
            self._unconfirmed = hello
            connection.member_list_due = True
        self._is_refreshing = False

    def _has_discovered(self, connection: Connection) -> bool:
        """Whether the endpoints include one that the user has not given and that is not the connected member's.

        Accepting a list of one member would remove that endpoint.
        """
        return bool(set(self._endpoints) - {*self._endpoints.given(), connection.endpoint, *connection.advertised})

    def confirm(self, connection: Connection, status: int, payload: bytes, timelines: Timelines) -> None:
        """Handle the response to MemberList: accept the list of one member, or log in if the token was refused.

        After any other error, the endpoints stay as they are. Raises DecodeError.
        """
        hello = self._unconfirmed
        self._unconfirmed = None
        if not status:
            response = pb.MemberListResponse.FromString(payload)
            if self.reach is not None:
                self._follow_urls(connection, response, self.reach, timelines)
            if hello is not None and len(response.members) == 1:
                self._follow(connection, hello)
            return
        error = errors.from_wire(status, payload.decode("utf-8", "replace"))
        token = connection.token or b""
        login = self._login
        # A login needs a password, and is tried only once in each refresh.
        if login is None or login.is_given or self._has_logged_in:
            return
        if renews(error, token) and needs_login(error, token):
            login.refused(token)
            self.wants_login = True
            self._has_logged_in = True
            self._is_refreshing = True  # the Hello after the login may list one member too

    def _follow_urls(
        self, connection: Connection, response: pb.MemberListResponse, reach: Reach, timelines: Timelines
    ) -> None:
        """Replace the discovered client URLs with those of the members in `response`."""
        advertised = []
        for member in response.members:
            advertised += usable_urls(member.clientURLs, connection.endpoint)
            if response.header.member_id == member.ID:
                timelines.learn_urls(member.clientURLs, connection.endpoint)
        others = [one for one in self._endpoints if one not in self._urls]
        self._urls = list(filter(None, map(reach.url, dict.fromkeys(advertised))))
        self._endpoints.learn(self._urls)
        self._endpoints.retain([*others, *self._urls, connection.endpoint])

    def _follow(self, connection: Connection, hello: pb.HelloResponse) -> None:
        self._endpoints.retain([*_addresses(connection, hello), *self._urls, connection.endpoint])
        self.members = Members(hello, connection.route.address)


def _addresses(connection: Connection, hello: pb.HelloResponse) -> list[str]:
    return usable((member.native for member in hello.members), connection.endpoint)
