"""The way from an endpoint to a node: chooses between the native protocol and gRPC, and follows what a node names.

A node has a *native port* for kvorum's own protocol, and a *client port* for etcd's clients. A *lookup* asks a client
port over HTTP to name the native port. A node on this machine can fail Hello, the first call, with a *referral*: it
names its key file (kvorum.keys) and, if its metrics port was dialed, its native port.

    tcp:// ──▶ OWN PORT ──(no ZeroMQ)──▶ LOOKUP ──▶ NAMED PORT ──(referral)──▶ REFERRAL ◀──(referral)── OWN PORT
    http:// ─────────────────────────────▲  ▲───────────┴──(another process, once)──┘
    a ClientUrl ──▶ GRPC ◀──(see below)── any other stage

kvorum.core.protocols has decided what may be tried. A NativeFirst endpoint is *undecided* until one of the protocols
has worked. Its route *turns* to gRPC, at the endpoint's own URL, if

- the endpoint is a server that names no native port, such as etcd, a gRPC proxy or a port with TLS,
- it is a client port, and the native port that it names must not be used, or
- the native port that it names is closed, silent, refuses this client, or belongs to another node.

An endpoint that is down, or is itself a native port, does not turn. No request is sent before the choice.

Each route looks the endpoint up again, because the native port can change when the node restarts. The node at a named
port must be the process that has named it: behind a tunnel, the address can lead to another. A restart between the two
responses looks the same, so the first mismatch only repeats the lookup.

A client URL that is meant for one member is dialed again until its balancer leads there.

Pure: step() takes an event and returns the next action (kvorum.core.route_steps). Endpoints and NativeFirst remember
what outlives a connection. tests/kvorum/core/test_route.py searches all sequences of events.
"""

from __future__ import annotations

from enum import Enum, auto

from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import route_steps as steps
from kvorum.core.client_urls import ClientUrl, NativeFirst, with_argument_names
from kvorum.core.endpoints import Endpoints
from kvorum.core.hello import NOT_KVORUM, Identity, hello_error, is_other_node, require_cluster
from kvorum.core.login import NEVER
from kvorum.core.route_steps import Action, Answered, Named, NotNamed, Server
from kvorum.keys import Curve, Referral, is_loopback
from kvorum.wire import PROTOCOL

SILENCE_SECONDS = 0.3
"""How long a port may take for ZeroMQ's handshake before the endpoint is suspected to be for gRPC only."""
LIBRARY_SILENCE_SECONDS = 1.0
"""How long an application's client waits for the handshake of a native port that a lookup has named, before it uses
gRPC. kvorum's commands wait only SILENCE_SECONDS. An application waits longer, because only the native port has
exactly-once writes."""
SILENCE_LOOKUPS = 3
"""How much longer a native port that a lookup has named may take for its handshake, as a multiple of the lookup's
duration. This allows for slow links."""
BALANCER_DIALS_MAX = 32
"""The most dials of a load balancer to reach one member. If the balancer chooses among five members at random, all of
these dials miss once in 1,000 times."""


class Stage(Enum):
    OWN_PORT = auto()
    LOOKUP = auto()
    NAMED_PORT = auto()
    REFERRAL = auto()
    GRPC = auto()


class _Socket(Enum):
    NONE = auto()
    IN_HANDSHAKE = auto()
    CONNECTED = auto()


class Route:
    """The route of one connection to `endpoint`, which is one of `endpoints`. Each step has `limit_seconds`."""

    def __init__(self, endpoint: str, endpoints: Endpoints, limit_seconds: float) -> None:
        self.endpoint = endpoint
        self.silent_at = NEVER
        """When the event TimedOut is due."""
        self._endpoints = endpoints
        self._limit_seconds = limit_seconds
        self._began_at = 0.0
        self._stage = Stage.OWN_PORT
        self._socket = _Socket.NONE
        self._found = ""  # the address that is dialed in place of the endpoint
        self._expected: Identity | None = None  # the node that must respond there
        self._node_key: Curve | None = None  # the socket's
        self._referred: tuple[Answered, Referral] | None = None  # while its key is read
        self._symptom = ""  # why the lookup was begun
        self._may_repeat_lookup = True
        self._undecided: NativeFirst | None = None  # the endpoint, until this route turns or ends
        self._may_turn = False  # the endpoint's URL is known to lead to another port than the one that is dialed
        self._silence_seconds = 0.0  # the time for the handshake, once a lookup has named a native port
        self._is_outage = False  # a lookup has met a proxy whose server is down

    @property
    def address(self) -> str:
        """The address that is dialed: the endpoint, the native port that it has named, or its URL for gRPC."""
        return self._found or self.endpoint

    def step(self, event: steps.Event, now: float) -> Action | None:
        """Take an event, and return what is to be done, if anything."""
        match event:
            case steps.Begun():
                return self._begin(now)
            case steps.Opened():
                self._socket = _Socket.IN_HANDSHAKE
                if self._undecided is not None and self._silence_seconds:  # resolving may have used up the time
                    self.silent_at = now + self._silence_seconds
                return None
            case steps.Connected():
                self._socket = _Socket.CONNECTED
                return None
            case steps.NotOpened(reason):
                return self._failed(reason)
            case steps.Ended(reason, is_foreign):
                return self._ended(reason, is_foreign=is_foreign)
            case steps.TimedOut():
                return self._timed_out()
            case steps.Probed(result):
                return self._probed(result)
            case steps.LookedUp(result):
                return self._named(result, now) if isinstance(result, Named) else self._not_named(result)
            case steps.Answered():
                return self._answered(event)
            case steps.KeyRead(node_key):
                return self._key_read(node_key)

    def read_hello(self, status: int, payload: bytes, cluster: int) -> pb.HelloResponse:
        """Decode and check the response to Hello. `cluster` is the ID of the client's cluster, or 0 if it is unknown.

        Raises:
          Refused: the client can never use this node.
          Unavailable, Ambiguous: it cannot use the node now.
          DecodeError: the response is malformed.
        """
        if status:
            raise hello_error(status, self._worded(payload.decode("utf-8", "replace")))
        hello = pb.HelloResponse.FromString(payload)
        if hello.protocol != PROTOCOL:
            raise errors.VersionMismatch(f"{errors.VersionMismatch.text}: the node speaks {hello.protocol}")
        if is_other_node(self._expected, hello):
            raise errors.Unavailable(f"kvorum: names {self._found} for kvorum clients, but another node is there")
        require_cluster(cluster, hello.header)
        return hello

    # ---- the stages

    def _begin(self, now: float) -> Action:
        self._began_at = now
        endpoint = self.endpoint
        if isinstance(endpoint, NativeFirst) and endpoint.is_native is False:
            self._found = endpoint.url
        elif isinstance(endpoint, NativeFirst) and endpoint.is_native is None:
            self._undecided = endpoint
            # The URL can have another port, as for the default endpoint with TLS settings.
            self._may_turn = endpoint.partition("://")[2] != endpoint.url.partition("://")[2]
            self.silent_at = now + min(SILENCE_SECONDS, self._limit_seconds / 2)  # leaves time for gRPC
        if isinstance(self.address, ClientUrl):
            return self._open(Stage.GRPC)
        if endpoint.startswith("http://"):
            return self._look_up("")
        return self._open(Stage.OWN_PORT)

    def _open(self, stage: Stage, node_key: Curve | None = None) -> Action:
        self._stage = stage
        self._socket = _Socket.NONE
        self._node_key = node_key
        return steps.Open(self.address, node_key)

    def _look_up(self, symptom: str) -> Action:
        self._stage = Stage.LOOKUP
        self._socket = _Socket.NONE
        self._found = ""
        self._expected = None
        self._symptom = symptom
        return steps.LookUp()

    def _turn(self, endpoint: NativeFirst, reason: str) -> Action:
        """Give up the native protocol for this connection, and dial the endpoint's URL by gRPC."""
        self._endpoints.note(endpoint, reason)
        self._end_choice()
        self._found = endpoint.url
        self._expected = None
        return self._open(Stage.GRPC)

    def _end_choice(self) -> None:
        self._undecided = None
        self.silent_at = NEVER

    # ---- failures and silence

    def _ended(self, reason: str, *, is_foreign: bool = False) -> Action:
        """Go on after the end of a socket. An endpoint that does not speak ZeroMQ may be a client port."""
        if self._stage is Stage.OWN_PORT and is_foreign and self.endpoint.startswith("tcp://"):
            self._endpoints.observe(self.endpoint, reason)
            return self._look_up(f"{reason}: ")
        if self._stage is Stage.NAMED_PORT:
            reason = f"is a port for etcd's clients; the node's port for kvorum clients, {self._found}: {reason}"
        elif self._stage is Stage.REFERRAL and self._found:
            reason = f"{self._found}: {reason}"
        return self._failed(reason)

    def _failed(self, reason: str) -> Action:
        """Turn to gRPC if that is allowed, and otherwise end the connection."""
        if self._undecided is not None:
            if self._may_turn:
                return self._turn(self._undecided, reason)
            self._endpoints.note(self.endpoint, "")  # clears the note of an earlier turn
            self._end_choice()
        return steps.Fail(self._worded(reason))

    def _worded(self, text: str) -> str:
        """The text of an error. For an application, it names Python's arguments instead of kvorumctl's flags."""
        address = self.address
        is_library = isinstance(address, ClientUrl) and address.options.is_library
        return with_argument_names(text) if is_library else text

    def _timed_out(self) -> Action | None:
        """React to a handshake that gets no response.

        An etcd does not respond to ZeroMQ's greeting, but a native port may also just be slow. A probe tells them
        apart. A port that has been named needs none.
        """
        self.silent_at = NEVER
        if self._found:
            return self._leave_silent_port() if self._may_turn else None
        return steps.Probe() if self._socket is _Socket.IN_HANDSHAKE else None

    def _probed(self, result: Named | NotNamed) -> Action | None:
        if self._undecided is None:
            return None
        if isinstance(result, Named):  # a client port; it needs gRPC only if the native port must not be used
            return None if self._undecided.may_look_up else self._leave_silent_port()
        self._is_outage = result.server is Server.PROXY_OUTAGE
        return self._leave_silent_port() if result.server in (Server.HTTP, Server.PROXY_OUTAGE) else None

    def _leave_silent_port(self) -> Action | None:
        if self._undecided is None or self._socket is _Socket.CONNECTED:
            return None
        return self._turn(self._undecided, f"{self._found} does not respond" if self._found else "")

    # ---- the lookup

    def _named(self, named: Named, now: float) -> Action:
        """Dial the named port, unless the user's TLS would go unused. Before a turn, its handshake has little time."""
        self._found = named.address
        self._expected = named.identity
        self._may_turn = True
        if isinstance(self.endpoint, NativeFirst) and not self.endpoint.may_look_up:
            return self._failed("is a client port without TLS")
        if self._undecided is not None:
            silence = LIBRARY_SILENCE_SECONDS if self._undecided.url.options.is_library else SILENCE_SECONDS
            lookup_seconds = now - self._began_at
            left_seconds = max(self._limit_seconds - lookup_seconds, 0.75 * self._limit_seconds)
            self._silence_seconds = min(silence + SILENCE_LOOKUPS * lookup_seconds, left_seconds / 2)
            self.silent_at = now + self._silence_seconds
        return self._open(Stage.NAMED_PORT)

    def _not_named(self, failure: NotNamed) -> Action:
        reason = self._symptom + failure.reason
        if self._undecided is not None and failure.server is not Server.NONE:
            self._may_turn = True
            self._is_outage = failure.server is Server.PROXY_OUTAGE
            reason = reason.partition("; ")[0]  # without the advice to name a native port
        return self._failed(reason)

    # ---- referrals

    def _answered(self, answer: Answered) -> Action:
        referral = self._referral_in(answer)
        if referral is None:
            return self._judge(answer)
        if referral.key_file:
            self._referred = answer, referral
            return steps.ReadKey(referral.key_file)
        return self._follow(referral, None)

    def _referral_in(self, answer: Answered) -> Referral | None:
        """The referral to follow, if any: only one, only between loopback addresses, and none with the user's keys."""
        if not answer.status or answer.has_given_keys or self._stage in (Stage.REFERRAL, Stage.GRPC):
            return None
        referral = Referral.find(answer.payload)
        if referral is None or not (is_loopback(self.address) and is_loopback(referral.endpoint or self.address)):
            return None
        return referral

    def _key_read(self, node_key: Curve | None) -> Action:
        assert self._referred is not None
        answer, referral = self._referred
        self._referred = None
        return self._judge(answer) if node_key is None else self._follow(referral, node_key)

    def _follow(self, referral: Referral, node_key: Curve | None) -> Action:
        if referral.endpoint:
            self._found = referral.endpoint
            self._expected = self._expected or Identity(referral.member_id)  # keeps one that a lookup has named
        return self._open(Stage.REFERRAL, node_key)

    # ---- Hello

    def _judge(self, answer: Answered) -> Action:
        """Decide whether the response to Hello ends the route, or the route goes on."""
        is_plain_native = self._stage is not Stage.GRPC and not answer.has_given_keys and self._node_key is None
        if is_plain_native and answer.requires_key:
            return self._ended("does not have the node's key: another program may be listening on its port")
        if self._may_repeat_lookup and self._contradicts_lookup(answer):
            self._may_repeat_lookup = False
            return self._look_up("")
        endpoint = self.endpoint
        if isinstance(endpoint, ClientUrl) and endpoint.options.member_id:
            return self._balance(endpoint, answer)
        if isinstance(endpoint, NativeFirst) and endpoint.is_native is None:
            if self._member_id(answer) is not None:
                self._decide(endpoint)
            elif reason := self._reason_to_keep_dialing(endpoint, answer):
                return self._ended(reason)
        self._end_choice()
        return steps.Accept()

    def _contradicts_lookup(self, answer: Answered) -> bool:
        """Whether Hello has succeeded at another process than the one that responded to the lookup."""
        if answer.status or self._expected is None or self._expected.instance_id is None:
            return False
        try:
            return is_other_node(self._expected, pb.HelloResponse.FromString(answer.payload))
        except DecodeError:  # the channel reports it
            return False

    def _member_id(self, answer: Answered) -> int | None:
        """The ID of the member that has responded. None if read_hello() fails whatever the client's cluster is."""
        try:
            return self.read_hello(answer.status, answer.payload, 0).header.member_id
        except errors.KvorumError, DecodeError:
            return None

    def _balance(self, url: ClientUrl, answer: Answered) -> Action:
        """Dial a balancer again if it has led to another member. A failure or an unknown ID (0) is no miss."""
        wanted = url.options.member_id
        if self._member_id(answer) in (None, 0, wanted):
            self._endpoints.balancer_misses = 0
            return steps.Accept()
        self._endpoints.balancer_misses += 1
        if self._endpoints.balancer_misses < BALANCER_DIALS_MAX:
            return self._open(Stage.GRPC)
        self._endpoints.balancer_misses = 0
        return steps.Reject(errors.Refused(f"{url} does not lead to member {wanted:x}", errors.Code.NOT_FOUND))

    def _decide(self, endpoint: NativeFirst) -> None:
        """Record which protocol has worked, so that the endpoint's later connections use the same one.

        An application's client does not record gRPC if the native port may only have been slow or down. Its next
        connection then tries the native protocol again.
        """
        self._endpoints.refused_grpc.discard(endpoint)
        may_have_native_port = self._silence_seconds > 0 or self._is_outage
        if self._stage is not Stage.GRPC:
            endpoint.is_native = True
        elif not (may_have_native_port and endpoint.url.options.is_library):
            endpoint.is_native = False

    def _reason_to_keep_dialing(self, endpoint: NativeFirst, failure: Answered) -> str:
        """The reason to keep dialing after Hello has failed, or "" if the channel should get this failure.

        A native port's failure leads to gRPC, if the route may turn. A failure over gRPC is held back in three cases:

        - A proxy has just reported that its server is down. A proxy for HTTP/1.1 never speaks gRPC.
        - It is the endpoint's first. Behind a forwarded port, a native port may have come up since it was dialed.
        - An etcd has responded at the default URL, which the user has not named. kvorum may be restarting beside it.
        """
        text = failure.payload.decode("utf-8", "replace") if failure.status else ""
        if self._stage is not Stage.GRPC:
            return (text or "another node is there") if self._may_turn else ""
        if self._is_outage:
            return text
        is_unnamed_etcd = endpoint.url.options.is_default and failure.status == NOT_KVORUM
        if endpoint in self._endpoints.refused_grpc and not is_unnamed_etcd:
            return ""
        self._endpoints.refused_grpc.add(endpoint)
        return text
