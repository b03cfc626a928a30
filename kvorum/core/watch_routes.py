"""Where a watch channel connects: to the members' watch ports, or through the request port that the calls use.

The request port is used if it is forwarded, that is, if its number differs from the one that the member advertises. It
is also tried if the watch port of the member that has just responded to Hello does not work, and is kept if it has
served watches. A client URL counts as a request port.

Watches can leave for any member that the user has listed, also while the calls stay where they are. Pure.
"""

from __future__ import annotations

from random import Random

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import ClientUrl, url_of
from kvorum.core.dial import Dial
from kvorum.core.discovery import Members
from kvorum.core.endpoints import Endpoints, is_forwarded, of_same_host, usable
from kvorum.wire import PROTOCOL, Kind, Method, encode

LEADERLESS_SECONDS = 10.0
"""For how long a member counts as failing after it has reported that it has no leader, even if it responds."""
FALLBACK_SECONDS = 1.0
"""How long a watch port may take to connect, if the request port can be tried next."""

HELLO = encode(
    Method.HELLO,
    Kind.CALL,
    0,
    1,
    pb.HelloRequest(protocol=PROTOCOL, client="kvorum-python", watches=True).SerializeToString(),
)
"""The encoded Hello, which is the first batch that a watch channel sends."""


class Routes:
    """The endpoints for watches, and what is known about each. `listed` are the endpoints of the calls."""

    def __init__(self, rng: Random, listed: Endpoints) -> None:
        self._listed = listed
        self.endpoints = Endpoints([], rng)
        self.request_ports: set[str] = set()
        self.member_ids: dict[str, int] = {}  # by endpoint
        self.has_new = False
        """Whether endpoints were added since the last pass_over_leaderless()."""
        self._watch_ports: list[str] = []  # from the latest Hello, starting with that of the responding member
        self._fallback: dict[str, str] = {}  # from that member's watch port, until it has worked, to its request port
        self._knows_all = True  # Hello's other members are used too
        self._leaderless: dict[str, float] = {}  # endpoints, and until when each counts as failing

    def learn(self, hello: pb.HelloResponse, via: str, others: bool) -> None:
        """Add the endpoints for watches from a response to Hello, which came from the endpoint `via`.

        Over gRPC these are the listed URLs. Otherwise they are the members' watch ports, or `via` itself if it is
        forwarded, has served watches before, or its member has no usable watch port. With `others`, the watch ports of
        the members that the user has not listed are added too.
        """
        responder = _responder(hello)
        own_port = _own_watch_port(hello, via)
        self._watch_ports = self._ports_of(hello, via, others)
        known = len(self.endpoints)
        has_served = via in self.request_ports and via in self.endpoints.proven()
        if isinstance(via, ClientUrl):
            self._use_client_urls(via)
        elif responder.native and (not own_port or has_served or is_forwarded(via, responder.native)):
            self._knows_all = False
            self._fallback = {}
            self._use_request_port(via)
        else:
            self._knows_all = others
            self._fallback = dict.fromkeys(own_port if responder.native else (), via)
            self._use_watch_ports()
        self.has_new |= len(self.endpoints) > known

    def follow(self, members: Members) -> None:
        """Update the endpoints after the members have changed. The channel must have no connection.

        Those of former members are forgotten. The new watch ports are added, unless only request ports are in use.
        """
        hello, via = members
        watch_ports = self._ports_of(hello, via, others=True)
        if set(self.endpoints) - self.request_ports:
            self._watch_ports = watch_ports
            self.endpoints.learn(dict.fromkeys(watch_ports))
        self.endpoints.retain([*watch_ports, via, *self._listed, *filter(None, map(url_of, self._listed))])

    def _ports_of(self, hello: pb.HelloResponse, via: str, others: bool) -> list[str]:
        """The usable watch ports, starting with that of the responding member. Records the member of each."""
        members = hello.members
        own = _own_watch_port(hello, via)
        self.member_ids |= {one: member.member_id for member in members for one in usable([member.watch], via)}
        self.member_ids |= dict.fromkeys(own, hello.header.member_id)
        given = self._listed.given()
        return own + usable([one.watch for one in members if others or one.native in given], via)

    def _use_watch_ports(self) -> None:
        """Add the watch ports of the latest Hello."""
        ports = self._watch_ports
        # Try the responding member's port next if it is new, and there are no endpoints yet or
        # request ports are in use.
        if ports and ports[0] not in self.endpoints and (not len(self.endpoints) or self.request_ports):
            self.endpoints.prefer(ports[0])
        self.endpoints.learn(dict.fromkeys(ports))

    def _use_client_urls(self, via: ClientUrl) -> None:
        """Use the URLs that the user has listed as the endpoints for watches, starting with `via`."""
        urls = dict.fromkeys(filter(None, map(url_of, self._listed.given())))
        self._knows_all = len(urls) > 1
        self._fallback = {}
        self.request_ports.update(urls)
        self.endpoints.spread = self._listed.spread
        self.endpoints.learn(urls, proven=True)
        self._use_request_port(via)

    def _use_request_port(self, address: str) -> None:
        self.request_ports.add(address)
        self.endpoints.prefer(address)

    def step_seconds(self, endpoint: str, longest: float) -> float:
        """The time limit for each phase of connecting to this endpoint, such as the handshake. `longest` is the dial
        timeout. A watch port gets at most FALLBACK_SECONDS if the request port can be tried next."""
        longest = self.endpoints.step_seconds(endpoint, longest)
        return min(longest, FALLBACK_SECONDS) if endpoint in self._fallback else longest

    def worked(self, connection: Dial, now: float) -> bool:
        """Record that a node of this cluster has responded. Returns whether its endpoint counts as working now.

        It does not if its member has reported within LEADERLESS_SECONDS that it has no leader.
        """
        endpoint = connection.endpoint
        self._fallback.pop(endpoint, None)
        if self.is_leaderless(endpoint, now):
            return False
        self.endpoints.succeeded(endpoint, now - connection.dialed_at)
        self.endpoints.recovered()
        return True

    def failed(self, endpoint: str, now: float, reason: str, *, has_worked: bool, timed_out: bool) -> None:
        # A request port may be a load balancer, so one that has worked is dialed again at once.
        again = has_worked and endpoint in self.request_ports
        self.endpoints.failed(endpoint, now, reason, again=again, timed_out=timed_out)
        if endpoint in self._fallback:
            self._use_request_port(self._fallback.pop(endpoint))

    def is_last_resort(self, endpoint: str, now: float, *, is_ready: bool) -> bool:
        """Whether a connection to this endpoint should be left once there are new endpoints to try.

        That is so if its member has no leader, or if the endpoint is a request port that has failed before and the
        connection is still being made (`is_ready` is false).
        """
        if self.is_leaderless(endpoint, now):
            return True
        return not is_ready and endpoint in self.request_ports and self.endpoints.has_failed(endpoint)

    def is_leaderless(self, endpoint: str, now: float) -> bool:
        return now < self._leaderless.get(endpoint, 0.0)

    def found_leaderless(self, endpoint: str, now: float) -> bool:
        """Record that the endpoint's member has no leader. Returns whether to send Hello for more endpoints.

        If the other members are known and none has reported the same, Hello would only delay the move.
        """
        is_first = not any(self.is_leaderless(other, now) for other in self._leaderless)
        self._leaderless[endpoint] = now + LEADERLESS_SECONDS
        return not (is_first and self._knows_all)

    def pass_over_leaderless(self, now: float) -> None:
        """Mark the endpoints of members without a leader as failed, so that newly added ones are tried first."""
        self.has_new = False
        for endpoint in self.endpoints:
            if self.is_leaderless(endpoint, now):
                self.endpoints.failed(endpoint, now, errors.NoLeader.text)


def _responder(hello: pb.HelloResponse) -> pb.Endpoint:
    """The endpoints of the member that has responded. They are empty if it has not published them."""
    return next((member for member in hello.members if member.member_id == hello.header.member_id), pb.Endpoint())


def _own_watch_port(hello: pb.HelloResponse, via: str) -> list[str]:
    """The watch port of the member that has responded, if it is usable."""
    return usable([of_same_host(_responder(hello).watch, via)], via)
