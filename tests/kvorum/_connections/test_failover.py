"""Calls and watches reach any listed member that serves, and any address of a host name."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from queue import SimpleQueue
from random import Random

import grpc
import pytest

import kvorum
import kvorum.aio
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._connections import lookup, resolver
from kvorum.core.channel import DIAL_SECONDS, Channel
from kvorum.core.client_urls import Tls
from kvorum.core.endpoints import Endpoints
from kvorum.core.hello import HANDSHAKE_REFUSED
from kvorum.core.probe import movable
from kvorum.core.protocols import ProtocolRule
from kvorum.core.route import Route
from kvorum.core.watch import State, Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_doubts import is_verdict
from kvorum.core.watch_refusals import PATIENCE_SECONDS
from kvorum.ctl.migration.detection import require_grpc
from kvorum.ctl.migration.urls import Url
from tests.kvorum import harness as calls
from tests.kvorum.watch_harness import CLUSTER, Harness
from tests.support import shared_name
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS

PATIENT = {"timeout": HANG_SECONDS, "dial_timeout": HANG_SECONDS}


class Member(grpc.GenericRpcHandler):
    """An etcd whose responses, and the one event of each watch, have its number as the revision."""

    def __init__(self, number, certificate, key):
        self.number = number
        self.has_leader = True
        self.is_learner = False
        self._server = grpc.server(ThreadPoolExecutor(4), [self])
        credentials = grpc.ssl_server_credentials([(Path(key).read_bytes(), Path(certificate).read_bytes())])
        self.ports = {
            "https": f"127.0.0.1:{self._server.add_secure_port('127.0.0.1:0', credentials)}",
            "http": f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}",
        }
        self._server.start()

    def close(self):
        self._server.stop(None).wait()

    def service(self, details):
        return {
            "Range": grpc.unary_unary_rpc_method_handler(self._range),
            "Put": grpc.unary_unary_rpc_method_handler(self._range),
            "Authenticate": grpc.unary_unary_rpc_method_handler(self._authenticate),
            "Watch": grpc.stream_stream_rpc_method_handler(self._watch),
        }.get(details.method.rpartition("/")[2])

    def _header(self, context):
        if not self.has_leader:
            context.abort(grpc.StatusCode.UNAVAILABLE, errors.NoLeader.text)
        if self.is_learner:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
        return pb.ResponseHeader(revision=self.number)

    def _authenticate(self, _, context):
        return pb.AuthenticateResponse(header=self._header(context), token="token").SerializeToString()

    def _range(self, _, context):
        return pb.RangeResponse(header=self._header(context)).SerializeToString()

    def _watch(self, requests, context):
        header = self._header(context)
        event = pb.Event(kv=pb.KeyValue(key=b"k", mod_revision=self.number))
        for request in map(pb.WatchRequest.FromString, requests):
            if request.HasField("create_request"):
                yield pb.WatchResponse(header=header, created=True).SerializeToString()
                yield pb.WatchResponse(header=header, events=[event]).SerializeToString()


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("pki") / "files")


@pytest.fixture
def members(files, monkeypatch):
    """The third has the certificate of another host."""
    monkeypatch.setattr(socket, "getaddrinfo", shared_name.getaddrinfo)
    right = files.issue(shared_name.NAME, "127.0.0.1", name="right")
    wrong = files.issue("other.test", name="wrong")
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Member(at, *pair))) for at, pair in enumerate([right, right, wrong], 1)]


def client_of(files, scheme, *authorities, spread=False, **options):
    ca_cert = files.ca_file if scheme == "https" else None
    urls = [f"{scheme}://{one}" for one in authorities]
    return kvorum.client(urls, ca_cert=ca_cert, spread=spread, **PATIENT, **options)


def reading_at(client):
    return client.get_response("k").header.revision


def writing_at(client):
    return client.put("k", "").header.revision


def watching_at(client):
    return client.watch_once("k", HANG_SECONDS, start_revision=1).mod_revision


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("served_at", [reading_at, watching_at])
def test_a_member_without_a_leader_is_left(files, members, scheme, is_named, served_at):
    members[0].has_leader = False
    listed = [member.ports[scheme] for member in members[:2]]
    with shared_name.in_front_of(listed) as (name, _):
        authorities = [name] if is_named else listed
        with client_of(files, scheme, *authorities) as client:
            assert served_at(client) == 2


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_frozen_address_is_passed_over(files, members, scheme, monkeypatch):
    monkeypatch.setattr(resolver, "NEXT_ADDRESS_SECONDS", 0.01)
    monkeypatch.setattr(lookup, "SECONDS_MAX", 2 * HANG_SECONDS)
    with (
        shared_name.in_front_of([member.ports[scheme] for member in members[:2]]) as (name, relays),
        relays[0].outage(silent=True),
        client_of(files, scheme, name) as client,
    ):
        assert reading_at(client) == 2
        require_grpc(Url(f"{scheme}://{name}", Tls(files.ca_file)), HANG_SECONDS)


@pytest.mark.parametrize("login", [{}, {"user": "ada", "password": "secret"}])
@pytest.mark.parametrize("served_at", [reading_at, writing_at, watching_at])
def test_a_learner_is_passed_over_unless_all_are_learners(files, members, served_at, login):
    listed = [member.ports["https"] for member in members[:2]]
    members[0].is_learner = True
    with client_of(files, "https", *listed, **login) as client:
        assert served_at(client) == 2
    members[1].is_learner = True
    with client_of(files, "https", *listed, **login) as client, pytest.raises(errors.Refused, match="learner"):
        served_at(client)


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("served_at", [writing_at, watching_at])
def test_a_learner_behind_a_shared_name_is_passed_over(files, members, scheme, served_at):
    members[0].is_learner = True
    with (
        shared_name.in_front_of([member.ports[scheme] for member in members[:2]]) as (name, _),
        client_of(files, scheme, name) as client,
    ):
        assert served_at(client) == 2


@pytest.mark.parametrize("method", ["LIST", "USAGE", "KEY_HISTORY", "REVISION_TIME", "AUTH_STATUS", "USER_LIST"])
def test_other_reads_than_ranges_can_leave_a_member_without_a_leader(method):
    call = calls.Harness(calls.A).read()
    call.method = wire.Method[method]
    assert movable(call)


def test_watches_have_the_dial_limit_of_the_calls():
    url = ProtocolRule().choose("https://a:1")
    core = WatchChannel(Random(0), calls=Channel(Endpoints([url], Random(0)), Random(0), dial_seconds=7))
    core.learn(pb.HelloResponse(), url)
    core.add(Watch(b"k"), 0)
    core.tick(0)
    assert core.current.give_up_at == 7


def test_a_wrong_certificate_is_reported_only_if_no_address_has_a_right_one(files, members):
    with shared_name.in_front_of([members[2].ports["https"], members[1].ports["https"]]) as (name, relays):
        with client_of(files, "https", name) as client:
            assert reading_at(client) == 2
        with (
            relays[1].outage(),
            client_of(files, "https", name) as client,
            pytest.raises(errors.Refused, match="subject alternative name"),
        ):
            reading_at(client)


def test_one_wrong_certificate_does_not_make_an_outage_of_the_others_final(files, members):
    with (
        shared_name.in_front_of([members[2].ports["https"], members[1].ports["https"]]) as (name, relays),
        client_of(files, "https", name) as client,
    ):
        assert reading_at(client) == 2
        with relays[1].outage(), pytest.raises((errors.Unavailable, errors.Ambiguous)):
            client.get("k", timeout=1.5)
        assert reading_at(client) == 2


def test_clients_spread_over_the_addresses_and_watch_where_they_call(files, members, monkeypatch):
    monkeypatch.setattr(resolver, "NEXT_ADDRESS_SECONDS", HANG_SECONDS)
    used = set()
    with shared_name.in_front_of([member.ports["https"] for member in members[:2]]) as (name, _):
        for _ in range(40):
            with client_of(files, "https", name, spread=True) as client:
                used.add((reading_at(client), watching_at(client)))
            if len(used) > 1:
                break
    assert used == {(1, 1), (2, 2)}


def test_lookups_take_turns_and_lead_to_the_native_port_of_the_same_address(monkeypatch):
    native = f"tcp://{shared_name.NAME}:2"
    monkeypatch.setattr(socket, "getaddrinfo", shared_name.getaddrinfo)
    monkeypatch.setattr(resolver, "NEXT_ADDRESS_SECONDS", HANG_SECONDS)
    monkeypatch.setattr(lookup, "look_up", lambda _, address: (native, address))
    names = resolver.Resolver(spread=False)
    for address in shared_name.ADDRESSES * 2:
        assert lookup.look_up_any(names, f"http://{shared_name.NAME}:1") == (native, address)
        assert names.rotation(native).order(resolver.resolve(native))[0] == f"tcp://{address}:2"


@pytest.mark.parametrize("scheme", ["https", "tcp"])
def test_silent_endpoints_hardly_delay_the_return_after_a_stalled_connection(scheme):
    urls = [ProtocolRule().choose(text) for text in ("https://a:1", f"{scheme}://b:1", f"{scheme}://c:1")]
    harness = calls.Harness(*urls)
    harness.read(timeout=60)
    harness.connect().timed_out = True
    harness.lose()
    began = harness.now
    tried = []
    while (connection := harness.dial()).endpoint != urls[0]:
        tried.append(connection.endpoint)
        harness.core.connected(connection, harness.now)
        harness.advance(connection.give_up_at - harness.now + 0.001)
    assert tried == urls[1:]
    assert harness.now - began < DIAL_SECONDS / 2


def test_a_slow_hello_gets_enough_time_after_a_stalled_connection():
    harness = calls.Harness(ProtocolRule().choose("https://a:1"), calls.B)
    harness.read(timeout=60)
    harness.connect().timed_out = True
    harness.lose()
    for _ in range(20):
        connection = harness.dial()
        harness.core.connected(connection, harness.now)
        if connection.endpoint == calls.B and connection.give_up_at - harness.now > 0.9 * DIAL_SECONDS:
            return
        harness.advance(connection.give_up_at - harness.now + 0.001)
    pytest.fail("the limit does not grow")


def test_a_watch_refuses_a_listed_url_of_another_cluster_although_no_hello_has_an_id():
    urls = [ProtocolRule().choose(f"https://{host}:1") for host in "ab"]
    harness = Harness()
    core = harness.core = WatchChannel(Random(0), calls=Channel(Endpoints(urls, Random(0)), Random(0)))
    hello = pb.HelloResponse(protocol=wire.PROTOCOL, watches=True)
    core.learn(hello, urls[0])
    watch = harness.add(Watch(b"k"))

    def create_in(cluster):
        connection = harness.connect()
        core.received(connection, calls.reply(*harness.sent(), hello.SerializeToString()), harness.now)
        harness.say(watch.stream, pb.WatchResponse(header={"cluster_id": cluster}, created=True))

    create_in(CLUSTER)
    harness.close(watch.stream, errors.NoLeader())
    core.learn(hello, urls[0])
    create_in(CLUSTER + 1)
    assert watch.state is State.WAITING
    assert f"{urls[1]}: belongs to another cluster" in core.endpoints.reasons()


# ---- the rotation of certificates


@pytest.mark.parametrize("is_async", [False, True])
def test_a_watch_outlasts_a_refused_certificate(files, members, monkeypatch, is_async):
    hello_refused = WatchChannel.hello_refused
    options = {"ca_cert": files.ca_file, **PATIENT}

    def begin_rotation():
        relay.target = members[2].ports["https"]
        relay.reset()

    def end_rotation(*arguments):
        relay.target = members[1].ports["https"]
        hello_refused(*arguments)

    async def watch_with_asyncio():
        async with kvorum.aio.client(url, **options) as client, client.watch("k", start_revision=1) as events:
            await anext(events)
            begin_rotation()
            return await asyncio.wait_for(anext(events), HANG_SECONDS)

    def watch():
        responses = SimpleQueue()
        with kvorum.client(url, **options) as client:
            client.add_watch_callback("k", responses.put, start_revision=1)
            responses.get(timeout=HANG_SECONDS)
            begin_rotation()
            return responses.get(timeout=HANG_SECONDS).events[0]

    monkeypatch.setattr(WatchChannel, "hello_refused", end_rotation)
    with Relay(members[0].ports["https"]) as relay:
        url = f"https://{relay.address}"
        event = asyncio.run(watch_with_asyncio()) if is_async else watch()
    assert event.mod_revision == 2


@pytest.mark.parametrize("is_one_down", [False, True])
def test_a_watch_ends_if_all_refuse_its_own_handshake_while_the_calls_work(is_one_down):
    urls = [ProtocolRule().choose(f"https://{host}:1") for host in "ab"]
    harness = Harness()
    core = harness.core = WatchChannel(Random(0), calls=Channel(Endpoints(urls, Random(0)), Random(0)))
    watch = harness.add(Watch(b"k"))
    began = harness.now
    while watch.state is State.WAITING and harness.now < began + 2 * PATIENCE_SECONDS:
        core.learn(pb.HelloResponse(), urls[int(harness.now) % 2])
        connection = harness.connect()
        if is_one_down and connection.endpoint == urls[1]:
            core.lost(connection, harness.now, "connection refused")
        else:
            refusal = wire.encode(wire.Method.HELLO, wire.Kind.REPLY, HANDSHAKE_REFUSED, 1, b"expired")
            core.received(connection, refusal, harness.now)
        harness.now += 1
    assert harness.now > began + PATIENCE_SECONDS
    assert [error.text for error in harness.given()] == ([] if is_one_down else ["expired"])


def test_a_refused_handshake_ends_a_new_watch_at_once_and_a_running_one_if_it_lasts():
    with pytest.raises(errors.Refused) as refused:
        Route("", Endpoints([], Random(0)), 1).read_hello(HANDSHAKE_REFUSED, b"expired", 0)
    assert not is_verdict(refused.value)
    harness = Harness()
    harness.live(running := Watch(b"k"))
    harness.lose()
    new = harness.add(Watch(b"k"))
    for now in 0, *range(1000, 1000 + int(PATIENCE_SECONDS)):
        harness.core.hello_refused(refused.value, now)
        assert (running.state, new.state) == (State.WAITING, State.OVER)
    harness.core.hello_refused(refused.value, 1000 + PATIENCE_SECONDS)
    assert harness.given() == [refused.value] * 2
