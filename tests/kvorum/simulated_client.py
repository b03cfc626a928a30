"""A client's channels and transports on a simulated network, in simulated time.

Only the sockets, the lookups, the node key's file and the members are simulated. A member responds at once, so all
delays are round trips. The asyncio client pumps its transports whenever something is due. The synchronous client pumps
the calls' transport only while a call waits, but its sockets work in their own threads meanwhile.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections import deque
from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from typing import NamedTuple
from unittest import mock

from kvorum import errors, keys, wire
from kvorum import etcd_pb2 as pb
from kvorum._connections import call_transport, lookup, resolver, transport
from kvorum._connections.resolver import NotFound
from kvorum._connections.sockets import HEARTBEAT_MS, HEARTBEAT_TIMEOUT_MS
from kvorum.core.call import Call
from kvorum.core.channel import DIAL_SECONDS, Channel
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.core.hello import HANDSHAKE_REFUSED, NOT_KVORUM, Identity
from kvorum.core.login import Login
from kvorum.core.protocols import ProtocolRule
from kvorum.core.watch import Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.keys import Curve, Keyring, Referral
from kvorum.sync.watch_thread import HELLO_SECONDS
from kvorum.wire import Kind, Method

CLUSTER = 7
CLIENT_PORT, REQUEST_PORT, WATCH_PORT, METRICS_PORT = 2379, 2381, 2382, 2383
NAME = "members.test"
"""A host name with the addresses of all members. A lookup or a gRPC connection reaches each of them in turn."""
NODE_KEY_FILE = "/run/kvorum/node.key"
NODE_KEY = Curve(b"node", b"node", b"node")
GIVEN_KEY = Curve(b"cluster", b"public", b"secret")
ZEROMQ_SILENCE_SECONDS = (HEARTBEAT_MS + HEARTBEAT_TIMEOUT_MS) / 1000
GRPC_SILENCE_SECONDS = GrpcOptions().keepalive_seconds + GrpcOptions().keepalive_timeout_seconds
LOOKUP_ROUND_TRIPS = 2


class Protocol(NamedTuple):
    """How a member is listed, and the round trips of a connection before its Hello, including TCP's."""

    endpoint: str
    round_trips: int
    is_etcd: bool = False
    has_curve: bool = False
    has_tls: bool = False
    is_local: bool = False
    is_library: bool = True
    is_default: bool = False
    member_id: int = 0

    def choose(self, host):
        rule = ProtocolRule(GrpcOptions(is_library=self.is_library), has_tls=self.has_tls, has_curve=self.has_curve)
        rule.is_default = self.is_default
        return rule.choose(self.endpoint.format(host), self.member_id)


PROTOCOLS = {
    "native": Protocol("tcp://{}:2381", 3),
    "curve": Protocol("tcp://{}:2381", 4, has_curve=True),
    "lookup": Protocol("http://{}:2379", 3),
    "lookup-curve": Protocol("http://{}:2379", 4, has_curve=True),
    "client-port": Protocol("{}:2379", 3),
    "tls": Protocol("https://{}:2379", 4),
    "etcd": Protocol("http://{}:2379", 3, is_etcd=True),
    "etcd-tls": Protocol("https://{}:2379", 5, is_etcd=True),
}


@dataclass
class Member:
    """A member, and what the client meets at its ports.

    `state` is "serving", "dead" (it refuses connections), "frozen", "leaderless", "refusing" (the client's key), or
    "outage" (it is dead behind a proxy, which has its client port).

    `native_port` is "open", "closed", "silent", "other process" (with the same IDs), "other cluster", or "impostor"
    (without the node key).

    `client_port` is "open", "silent" (to ZeroMQ, as etcd's), "tls" (it responds to no lookup) or "other CA".
    """

    id: int
    round_trip: float
    state: str = "serving"
    is_removed: bool = False
    network: str = "10.0.0"
    native_port: str = "open"
    client_port: str = "open"
    has_node_key: bool = False
    instance_id: str = ""

    @property
    def host(self):
        return f"{self.network}.{self.id}"

    @property
    def endpoint(self):
        native, watch = (f"tcp://{self.host}:{port}" for port in (REQUEST_PORT, WATCH_PORT))
        return pb.Endpoint(member_id=self.id, native=native, watch=watch)


class Socket:
    """Stands for a ZeroMQ socket or a GrpcSocket."""

    def __init__(self, world, address, curve):
        self._world = world
        self.address = address
        self._is_grpc = isinstance(address, ClientUrl)
        self.port = int(address.rpartition(":")[2])
        self.member = world.member_at(address)
        self.server = self.member.native_port if self.port == REQUEST_PORT else "open"
        self.fds = (next(world.numbers),)
        self.curve = None if self._is_grpc else curve
        world.record("dial", str(address), self._is_grpc, self.curve)
        self.up = self.foreign = self.timed_out = self.is_key_refused = self.is_receiving = False
        self.unread = self.monitor_unread = True
        self.reason = ""
        self.is_stalled = self.is_closed = False
        self.has_requests = False
        self._has_handshake = False
        self._ending = ""
        self._arrived = deque()
        self._handshake_at = world.now + world.protocol.round_trips * self.member.round_trip
        self._begin(is_client_port=self.port == CLIENT_PORT)

    def _begin(self, is_client_port):
        member, after = self.member, self._world.after
        is_foreign = is_client_port and not self._is_grpc
        if member.state == "dead" or self.server == "closed" or (member.state == "outage" and not is_client_port):
            after(member.round_trip, lambda: self.end("connection refused"))
        elif member.state == "frozen" or self.server == "silent" or (is_foreign and member.client_port == "silent"):
            self.is_stalled = True
        elif self.curve == NODE_KEY and self.server == "impostor":
            after(2 * member.round_trip, lambda: self.end("does not use CURVE"))
        elif is_foreign:
            self.foreign = True
            after(2 * member.round_trip, lambda: self.end("does not speak ZeroMQ"))
        elif member.state == "refusing":
            self.is_key_refused = True
            after(self._handshake_at - self._world.now, lambda: self.end("does not allow this client's CURVE key"))
        else:
            after(self._handshake_at - self._world.now, self._finish_handshake)

    def _finish_handshake(self):
        self._has_handshake = not self.is_stalled
        self._world.readable.add(self.fds[0])

    def end(self, reason):
        self._ending = self._ending or reason
        self._world.readable.add(self.fds[0])

    def stall(self):
        """Stop forwarding. The socket's heartbeats end it later."""
        self.is_stalled = True
        self._world.after(GRPC_SILENCE_SECONDS if self._is_grpc else ZEROMQ_SILENCE_SECONDS, self._time_out)

    def _time_out(self):
        self.timed_out = self._is_grpc
        self.end("connection lost")

    def send(self, batch):
        if self._ending:
            return False
        delay = max(0.0, self._handshake_at - self._world.now) + self.member.round_trip
        self._world.after(delay, lambda: self._respond(batch))
        return True

    def _respond(self, batch):
        if self.is_stalled or self._ending:
            return
        if response := b"".join(map(self._response, wire.decode(batch))):
            self._arrived.append(response)
            self._world.readable.add(self.fds[0])

    def _response(self, record):
        if record.method != Method.HELLO:
            self.has_requests = True
        elif failure := self._hello_failure():
            status, text = failure
            return wire.encode(record.method, Kind.REPLY, status, record.id, text)
        return self._world.response(self.member, record, self._is_grpc, self.server)

    def _hello_failure(self):
        """The status and the text with which Hello fails, or None."""
        member = self.member
        key_file = NODE_KEY_FILE if member.has_node_key else ""
        if self._is_grpc:
            if member.state == "outage":
                return errors.Code.UNAVAILABLE, b"the proxy has no server"
            if self.port != CLIENT_PORT or member.client_port == "other CA":
                return HANDSHAKE_REFUSED, b"the handshake has failed: name its CA with --cacert"
            if self._world.protocol.is_etcd and self.address.options.needs_kvorum:
                return NOT_KVORUM, b"this is an etcd"
        elif self.port == METRICS_PORT:
            return errors.Code.FAILED_PRECONDITION, Referral(member.endpoint.native, member.id, key_file).encode()
        elif key_file and self.curve is None and self.server != "impostor":
            return errors.Code.UNAUTHENTICATED, Referral(key_file=key_file).encode()
        return None

    def receive(self):
        return self._arrived.popleft() if self._arrived else None

    def read_monitor(self):
        self.monitor_unread = False
        self.up = self._is_grpc or self._has_handshake
        self.reason = self.reason or self._ending

    def abandon(self, reason):
        self.reason = reason
        self._arrived.clear()

    def close(self):
        self._world.record("close", str(self.address))
        self.is_closed = True


class Done(NamedTuple):
    """Stands for the socket that signals the end of a lookup."""

    fd: int

    def fileno(self):
        return self.fd

    def close(self):
        pass


class World(ExitStack):
    """Members at these distances, and one client that lists the first `listed` of them. Use it in a `with`.

    `protocol` is a Protocol or its name in PROTOCOLS. `trace` gets the client's dials and lookups, with their times.
    """

    def __init__(self, protocol, round_trips, *, listed=None, is_sync=False, has_user=False, seed=None):
        super().__init__()
        self.protocol = PROTOCOLS.get(protocol, protocol)
        network = "127.0.0" if self.protocol.is_local else "10.0.0"
        self.members = [Member(id, round_trip, network=network) for id, round_trip in enumerate(round_trips, 1)]
        self.trace = []
        self.is_key_readable = True
        self._turns = itertools.count()
        self.now = 1000.0
        self.numbers = itertools.count(1)
        self.readable = set()
        self.sockets = []
        self._events = []
        self._unpolled = set()  # readable, but the calls' transport does not know it yet
        self._is_new_call = False
        self._is_sync = is_sync
        self._has_user = has_user
        self._hello = None
        self._hello_at = math.inf
        self.calls = Channel.to(
            [self.protocol.choose(member.host) for member in self.members[:listed]],
            Random(seed or 0),
            discover=True,
            spread=seed is not None,
            dial_seconds=DIAL_SECONDS,
            login=Login("ada", "password") if has_user else None,
            exactly_once=True,
        )
        self.watches = WatchChannel(Random(seed or 0), has_user=has_user, calls=self.calls)
        self.keys = Keyring()
        self.keys.given = GIVEN_KEY if self.protocol.has_curve else None
        self._call_transport = call_transport.CallTransport(self.calls, id, id, self.keys)
        self._watch_transport = transport.WatchTransport(self.watches, id, id, self.keys)
        self.enter_context(mock.patch.object(transport, "_socket", self._new_socket))
        self.enter_context(mock.patch.object(resolver.Lookup, "__init__", lambda *given: self._look_up(*given)))
        self.enter_context(mock.patch.object(resolver, "SystemRandom", side_effect=lambda: Random(self.now)))
        self.enter_context(mock.patch.object(keys, "read_node_key", self._read_node_key))

    # ---- the network and the members

    def record(self, *what):
        self.trace.append((round(self.now, 4), *what))

    def _new_socket(self, address, curve, _):
        self.sockets.append(Socket(self, address, curve))
        return self.sockets[-1]

    def _read_node_key(self, path):
        return (NODE_KEY, 0) if path == NODE_KEY_FILE and self.is_key_readable else None

    def _look_up(self, job, find, address):
        """Start a resolver.Lookup: of a host name, or of a native port by Hello over HTTP."""

        def finish():
            job.result = result
            self.readable.add(job.done.fd)

        job.result = None
        job.done = Done(next(self.numbers))
        if find is resolver.resolve:
            self.record("resolve", str(address))
            result = [resolver.at_address(address, member.host) for member in self.members]
            self.after(self.members[0].round_trip, finish)
            return
        self.record("look up", str(address))
        member = self.member_at(address)
        result = self._lookup_result(member, address)
        if member.state != "frozen":
            self.after(member.round_trip * (1 if member.state == "dead" else LOOKUP_ROUND_TRIPS), finish)

    def _lookup_result(self, member, address):
        if member.state == "dead":
            return NotFound("connection refused")
        if not address.endswith(f":{CLIENT_PORT}"):
            return NotFound("it is a native port")
        if member.state == "outage":
            return lookup.ProxyOutage("status 502; advice")
        if member.client_port in ("tls", "other CA"):
            return lookup.NoHttp("no answer to HTTP; advice")
        if self.protocol.is_etcd:
            return lookup.NoNativePort("etcd; advice")
        return member.endpoint.native, Identity(member.id, CLUSTER, member.instance_id)

    def member_at(self, address):
        if NAME in address:
            return self.members[next(self._turns) % len(self.members)]
        return next(member for member in self.members if f"//{member.host}:" in address)

    def open_sockets(self, member):
        return [socket for socket in self.sockets if socket.member is member and not socket.is_closed]

    def after(self, seconds, action):
        heapq.heappush(self._events, (self.now + seconds, next(self.numbers), action))

    def response(self, member, record, is_grpc, server):
        """The encoded response to a record, or b"" if it gets none. `server` is a value of Member.native_port."""
        cluster = CLUSTER + 1 if server == "other cluster" else CLUSTER
        header = pb.ResponseHeader(cluster_id=cluster, member_id=member.id, revision=1)
        needs_leader = record.method not in (0, Method.HELLO, Method.STATUS) and record.kind != Kind.STREAM_CLOSE
        if member.state == "leaderless" and needs_leader:
            kind = Kind.REPLY if record.kind == Kind.CALL else Kind.STREAM_CLOSE
            return wire.encode(record.method, kind, errors.NoLeader.code, record.id, errors.NoLeader.text.encode())
        if record.kind == Kind.STREAM_MESSAGE:
            created = pb.WatchRequest.FromString(record.payload).HasField("create_request")
            message = pb.WatchResponse(header=header, created=created)
            return wire.encode(record.method, record.kind, 0, record.id, message.SerializeToString())
        if record.kind != Kind.CALL:
            return b""
        if record.method == Method.HELLO:
            message = self._hello_response(member, record, is_grpc)
            message.instance_id = member.instance_id if server == "open" else server
        else:
            message = {
                Method.AUTHENTICATE: pb.AuthenticateResponse(token="token"),
                Method.SESSION_OPEN: pb.SessionOpenResponse(session=b"session"),
                Method.MEMBER_LIST: pb.MemberListResponse(members=[{} for one in self.members if not one.is_removed]),
                Method.STATUS: pb.StatusResponse(leader=int(member.state != "leaderless")),
            }.get(record.method, pb.PutResponse())
        message.header.CopyFrom(header)
        return wire.encode(record.method, Kind.REPLY, 0, record.id, message.SerializeToString())

    def _hello_response(self, member, record, is_grpc):
        if is_grpc:
            members = [pb.Endpoint(member_id=member.id)]
        elif self._has_user and not record.status:
            members = [member.endpoint]
        else:
            members = [one.endpoint for one in self.members if not one.is_removed]
        watches = pb.HelloRequest.FromString(record.payload).watches
        return pb.HelloResponse(
            protocol=wire.PROTOCOL, members=members, sessions=not is_grpc, cancellation=True, watches=watches
        )

    # ---- the client

    def call(self, timeout, method=Method.RANGE):
        """Make a call, and return it when it is finished."""
        call = self._submit(method, timeout)
        self.run(math.inf, until=lambda: call.finished)
        return call

    def _submit(self, method, timeout):
        call = Call(method, b"", self.now + timeout, idempotent=method != Method.PUT)
        self.calls.submit(call, self.now)
        self._is_new_call = True
        return call

    def watch(self):
        """Add a watch. The channel gets its Hellos as in the real clients."""
        self._hello_at = self.now
        self.watches.add(watch := Watch(b"k"), self.now)
        return watch

    def run(self, seconds, until=lambda: False):
        """Let time pass, at most until the condition holds."""
        end = self.now + seconds
        for _ in range(100_000):
            wait = self._pump()
            if until() or self.now >= end:
                return
            event_at = self._events[0][0] if self._events else math.inf
            self.now = min(end, event_at, self.now + max(wait, 1e-6))
            while self._events and self._events[0][0] <= self.now:
                heapq.heappop(self._events)[2]()
        raise AssertionError("the client spins")

    def _pump(self):
        """Returns the seconds until the next pump is due."""
        for fd in self.readable:
            self._watch_transport.readable(fd)
        self._unpolled |= self.readable
        self.readable.clear()
        waits = [math.inf]
        if self.watches.needs_hello and self._hello is None:
            if self.now >= self._hello_at:
                self._hello = self._submit(Method.HELLO, HELLO_SECONDS)
            else:
                waits.append(self._hello_at - self.now)
        if self.calls.load or not self._is_sync:
            self._pump_calls()
            waits.append(self._call_transport.wait(self.now))
        if self._hello is not None and self._hello.finished:
            self._pass_on_hello()
            waits.append(0.0)
        self._watch_transport.pump(self.now)
        if self.watches.needs_hello and self._hello is None and self.now >= self._hello_at:
            waits.append(0.0)
        return min(*waits, self._watch_transport.wait(self.now))

    def _pump_calls(self):
        """A synchronous call pumps once before it polls."""
        if self._is_sync and self._is_new_call:
            self._call_transport.pump(self.now)
        self._is_new_call = False
        while self._unpolled:
            self._call_transport.readable(self._unpolled.pop())
        self._call_transport.pump(self.now)

    def _pass_on_hello(self):
        hello, self._hello = self._hello, None
        self._hello_at = self.now + HELLO_SECONDS
        if hello.error is None:
            self.watches.learn(pb.HelloResponse.FromString(hello.reply), self.calls.address)
        elif isinstance(hello.error, errors.Refused):
            self.watches.hello_refused(hello.error, self.now)


# ---- faults


def reset(world, member):
    for socket in world.open_sockets(member):
        socket.end("connection lost")


def stall(world, member):
    for socket in world.open_sockets(member):
        socket.stall()


def kill(world, member):
    member.state = "dead"
    reset(world, member)


def freeze(world, member):
    member.state = "frozen"
    stall(world, member)
