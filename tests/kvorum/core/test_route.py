"""No sequence of events makes a route drop TLS or CURVE, or leads it to another node or cluster.

The search visits every state that a route can reach, over any number of connections to its endpoint. Its peers may do
anything at any time. It keeps its own record of where each address has come from.
"""

import itertools
import math
from typing import NamedTuple

import pytest
from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import route_steps as steps
from kvorum.core.client_urls import TLS_SCHEMES, ClientUrl, GrpcOptions, NativeFirst
from kvorum.core.endpoints import Endpoints
from kvorum.core.hello import HANDSHAKE_REFUSED, NOT_KVORUM, Identity
from kvorum.core.protocols import DEFAULT_ENDPOINT, ProtocolRule
from kvorum.core.route import Route, Stage
from kvorum.keys import Curve, Referral, is_loopback
from kvorum.wire import PROTOCOL

CLUSTER = 7
NODE = Identity(1, CLUSTER, "a")
NODES = [NODE, Identity(1, CLUSTER, "twin"), Identity(2, CLUSTER, "b"), Identity(1, CLUSTER + 1, "a")]
NODE_KEY = Curve(b"node", b"node", b"node")
REFERRALS = [
    Referral(key_file="/node.key"),
    Referral("tcp://127.0.0.1:3", NODE.member_id),
    Referral("tcp://127.0.0.1:3", 2, "/node.key"),
    Referral("tcp://far:3", NODE.member_id, "/node.key"),
]
LOOKUPS = [
    *(steps.Named(address, NODE) for address in ("tcp://127.0.0.1:2", "tcp://far:2")),
    *(steps.NotNamed(server, "no port") for server in steps.Server),
]
OPENS_MAX = 6
"""The endpoint, a named port and its referral, both again after a second lookup, and gRPC."""


def hello_of(node):
    header = pb.ResponseHeader(member_id=node.member_id, cluster_id=node.cluster_id)
    return pb.HelloResponse(header=header, protocol=PROTOCOL, instance_id=node.instance_id).SerializeToString()


RESPONSES = [
    *((0, hello_of(node)) for node in NODES),
    (0, b"\xff"),
    *((status, b"no") for status in (errors.Code.UNAVAILABLE, HANDSHAKE_REFUSED, NOT_KVORUM)),
    *((errors.Code.UNAUTHENTICATED, referral.encode()) for referral in REFERRALS),
]


class User(NamedTuple):
    """What the user has asked for. `tls` is "none", "variable" or "flag"."""

    text: str
    tls: str = "none"
    has_curve: bool = False
    is_library: bool = False
    is_default: bool = False
    member_id: int = 0

    def endpoint(self):
        rule = ProtocolRule(GrpcOptions(is_library=self.is_library), self.tls != "none", self.tls == "flag")
        rule.has_curve = self.has_curve
        rule.is_default = self.is_default
        return rule.choose(self.text, self.member_id)

    @property
    def wants_tls(self):
        return self.text.startswith("https://") or (self.tls != "none" and "://" not in self.text)


class Link(NamedTuple):
    """The search's own record of a connection. `waits_for` is "socket", "handshake", "hello", "key" or "lookup"."""

    waits_for: str = ""
    opened: steps.Open | None = None
    opens: int = 0
    is_probing: bool = False
    named: steps.Named | None = None
    referred_member: int | None = None
    answer: steps.Answered | None = None


class Search:
    def __init__(self, user):
        self.user = user
        self.endpoint = user.endpoint()
        self.endpoints = Endpoints([self.endpoint], None, spread=False)
        self.route = None
        self.stages = set()
        self.ready_stages = set()

    def run(self):
        """Visit all states. A failed assertion gets the events that lead to it."""
        start = (self.memory(), None, None)
        paths = {start: ()}
        unvisited = [start]
        for state in unvisited:
            memory, route, link = state
            for event in self.events(link, dict(route or ())):
                self.restore(memory, route)
                try:
                    after = self.take(link or Link(), event)
                except AssertionError as failure:
                    failure.add_note("\n".join(map(str, (self.user, *paths[state], event))))
                    raise
                successor = (self.memory(), after and tuple(vars(self.route).items()), after)
                if successor not in paths:
                    paths[successor] = (*paths[state], event)
                    unvisited.append(successor)
        return self

    def memory(self):
        endpoints = self.endpoints
        return getattr(self.endpoint, "is_native", None), endpoints.balancer_misses, frozenset(endpoints.refused_grpc)

    def restore(self, memory, route):
        is_native, self.endpoints.balancer_misses, refused = memory
        self.endpoints.refused_grpc = set(refused)
        if isinstance(self.endpoint, NativeFirst):
            self.endpoint.is_native = is_native
        self.route = Route(self.endpoint, self.endpoints, 2.0)
        vars(self.route).update(route or ())

    def events(self, link, route):
        if link is None:
            return [steps.Begun()]
        if link.waits_for == "key":
            return [steps.KeyRead(NODE_KEY), steps.KeyRead(None)]
        no_socket = steps.NotOpened("unknown host")
        endings = [steps.Ended("lost"), steps.Ended("no ZeroMQ", is_foreign=True)]
        events = {
            "socket": [steps.Opened(), no_socket],
            "handshake": [steps.Connected(), steps.Opened(), no_socket, *endings],
            "hello": [*self.answers(), *endings],
            "lookup": [steps.LookedUp(result) for result in LOOKUPS],
        }[link.waits_for]
        if link.is_probing:
            events += [steps.Probed(result) for result in LOOKUPS]
        if route["silent_at"] < math.inf:
            events.append(steps.TimedOut())
        return events

    def answers(self):
        for (status, payload), requires_key in itertools.product(RESPONSES, (False, True)):
            yield steps.Answered(status, payload, self.user.has_curve, requires_key)

    def take(self, link, event):
        """Pass the event to the route, and check its action. Returns the new link, or None at the end of the route."""
        match event:
            case steps.Opened():
                link = link._replace(waits_for="handshake")
            case steps.Connected():
                link = link._replace(waits_for="hello")
            case steps.Probed():
                link = link._replace(is_probing=False)
            case steps.LookedUp(steps.Named() as named):
                link = link._replace(named=named)
            case steps.Answered():
                link = link._replace(answer=event)
        was_native, _, _ = self.memory()
        action = self.route.step(event, 0.0)
        self.stages.add(self.route._stage)
        match action:
            case None:
                assert isinstance(event, steps.Opened | steps.Connected | steps.Probed | steps.TimedOut), "it hangs"
                return link
            case steps.Open():
                assert was_native in (None, not isinstance(action.address, ClientUrl)), "it changes the protocol"
                return self.check_open(link, action)
            case steps.LookUp():
                assert not self.user.text.startswith("https://")
                return Link("lookup", opens=link.opens, is_probing=link.is_probing)
            case steps.Probe():
                return link._replace(is_probing=True)
            case steps.ReadKey():
                assert is_loopback(link.opened.address), "another machine chooses a file to read"
                return link._replace(waits_for="key")
            case steps.Accept():
                self.check_accept(link)
        return None

    def check_open(self, link, action):
        user = self.user
        address = action.address
        referral = link.answer and Referral.find(link.answer.payload)
        assert link.opens < OPENS_MAX, "it never ends"
        assert not (user.has_curve and action.node_key), "it replaces the user's keys"
        if isinstance(address, ClientUrl):
            assert address is getattr(self.endpoint, "url", self.endpoint), "the user has not named it"
            assert address.startswith(TLS_SCHEMES) or not (user.wants_tls or user.has_curve), "it drops the encryption"
            return Link("socket", action, link.opens + 1, link.is_probing)
        assert not user.text.startswith("https://"), "it drops TLS"
        assert not (user.tls == "flag" and user.wants_tls), "it drops TLS"
        if link.named and user.wants_tls:
            assert user.has_curve or user.is_default, "it leaves a client port, and with it TLS"
        if referral:
            assert address == (referral.endpoint or link.opened.address)
            assert is_loopback(link.opened.address), "it follows another machine's referral"
            assert is_loopback(address), "it follows a referral to another machine"
            link = link._replace(referred_member=referral.member_id or None)
        else:
            assert address == (link.named.address if link.named else self.endpoint), "nobody has named it"
        return link._replace(waits_for="socket", opened=action, opens=link.opens + 1, answer=None)

    def check_accept(self, link):
        """Check the node, if the channel takes its response: with or without a known cluster."""
        for cluster in (0, CLUSTER):
            try:
                hello = self.route.read_hello(link.answer.status, link.answer.payload, cluster)
            except errors.KvorumError, DecodeError:
                continue
            self.ready_stages.add(self.route._stage)
            node = Identity(hello.header.member_id, hello.header.cluster_id, hello.instance_id)
            assert cluster in (0, node.cluster_id), "it reaches another cluster"
            if link.named:
                assert node == link.named.identity, "it reaches another node than the lookup's"
            elif link.referred_member:
                assert node.member_id == link.referred_member, "it reaches another node than the referral's"
            if self.user.member_id and isinstance(self.endpoint, ClientUrl):
                assert node.member_id == self.user.member_id, "it reaches another member behind the balancer"
            if link.answer.requires_key and not isinstance(link.opened.address, ClientUrl):
                assert link.opened.node_key or self.user.has_curve, "it drops the node key"


def users(text):
    """All users with this endpoint, except those whose settings the rule refuses."""
    defaults = (False, True) if text == DEFAULT_ENDPOINT else (False,)
    booleans = (False, True)
    for settings in itertools.product(("none", "variable", "flag"), booleans, booleans, defaults, (0, NODE.member_id)):
        user = User(text, *settings)
        if not (user.tls == "flag" and text.startswith(("tcp://", "ipc://"))):
            yield user


@pytest.fixture(autouse=True)
def few_balancer_dials(monkeypatch):
    monkeypatch.setattr("kvorum.core.route.BALANCER_DIALS_MAX", 3)


@pytest.mark.parametrize(
    "text", [DEFAULT_ENDPOINT, "far:1", "tcp://127.0.0.1:1", "ipc://path", "http://127.0.0.1:1", "https://far:1"]
)
def test_no_sequence_of_events_drops_the_encryption_or_reaches_another_node(text):
    for user in users(text):
        assert Search(user).run().ready_stages, user


def test_the_search_reaches_every_stage():
    search = Search(User("127.0.0.1:1")).run()
    assert search.stages == set(Stage)
    assert search.ready_stages == set(Stage) - {Stage.LOOKUP}


@pytest.mark.parametrize(
    ("name", "mistake", "user", "finding"),
    [
        ("is_other_node", lambda *_: False, User("http://far:1"), "another node than the lookup's"),
        ("require_cluster", lambda *_: None, User("far:1"), "another cluster"),
        ("is_loopback", lambda _: True, User("far:1"), "another machine"),
        ("Route._judge", lambda *_: steps.Accept(), User("tcp://127.0.0.1:1"), "drops the node key"),
        ("Route._balance", lambda *_: steps.Accept(), User("http://far:1", member_id=1), "another member"),
        ("NativeFirst", type(None), User("far:1", "variable"), "and with it TLS"),
    ],
)
def test_the_search_finds_a_mistake(monkeypatch, name, mistake, user, finding):
    monkeypatch.setattr(f"kvorum.core.route.{name}", mistake)
    with pytest.raises(AssertionError, match=finding):
        Search(user).run()
