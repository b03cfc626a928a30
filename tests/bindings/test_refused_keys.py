"""A CURVE key that the members stop accepting while its client runs (docs/internals/protocol.md, C26)."""

import shutil
import time
from pathlib import Path

import pytest
import zmq
from zmq.auth import load_certificate

from cluster.cli import keygen, local
from tests.bindings.driver import Failed, Handle
from tests.bindings.locks import await_queue, is_held
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS, upper_bound

pytestmark = [pytest.mark.soak, pytest.mark.routes("native")]

PATIENCE_SECONDS = 60
PYTHON_CALL_SECONDS = 3
"""Python reports a refused key only at the timeout."""
NAMES = ("witness", "app", "new-app")


class Keyed(Cluster):
    """Two members, each with its own allowed keys. The keys name a user, so their removal closes connections."""

    def __init__(self, directory):
        self.keys = directory / "keys"
        self.keys.mkdir()
        assert keygen.main(str(self.keys / "cluster"), "") == 0
        for name in NAMES:
            assert keygen.main(str(self.keys / name), "root") == 0
        super().__init__(directory, 2, {"native-curve-secret-key": str(self.keys / "cluster.key_secret")})
        for node in 0, 1:
            self._allowed(node).mkdir()
            for name in NAMES:
                shutil.copy(self.keys / f"{name}.key", self._allowed(node))

    def _allowed(self, node) -> Path:
        return self.directory / f"allowed{node}"

    def command(self, node, arguments):
        return super().command(node, [*arguments, f"--native-curve-allowed-keys={self._allowed(node)}"])

    def options(self, name):
        server, client = self.keys / "cluster.key", self.keys / f"{name}.key_secret"
        return {"curve_server_key": str(server), "curve_client_key": str(client)}

    def allow(self, node, name):
        shutil.copy(self.keys / f"{name}.key", self._allowed(node))
        eventually(lambda: all(self._accepts(node, name)), what="the key's admission")

    def refuse(self, node, name):
        (self._allowed(node) / f"{name}.key").unlink()
        eventually(lambda: not any(self._accepts(node, name)), what="the key's refusal")

    def _accepts(self, node, name):
        """Whether the request port and the watch port accept the key."""
        events = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_HANDSHAKE_FAILED_AUTH
        for step in local.STEP_NATIVE, local.STEP_WATCH:
            with self._context.socket(zmq.DEALER) as socket, socket.get_monitor_socket(events) as monitor:
                socket.linger = 0
                socket.curve_serverkey = load_certificate(self.keys / "cluster.key")[0]
                socket.curve_publickey, socket.curve_secretkey = load_certificate(self.keys / f"{name}.key_secret")
                socket.connect(self.places[node].url(step))
                assert monitor.poll(int(HANG_SECONDS * 1000))
                event = int.from_bytes(monitor.recv_multipart()[0][:2], "little")
                socket.disable_monitor()
            yield event == zmq.EVENT_HANDSHAKE_SUCCEEDED


@pytest.fixture
def keyed(tmp_path):
    with Keyed(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def witness(connect, keyed):
    return connect("python", keyed.endpoints, **keyed.options("witness"))


@pytest.fixture
def clients(route, connect, keyed):
    timeouts = {language: {"timeout_ms": PYTHON_CALL_SECONDS * 1000} for language in ("python", "sync")}
    return [
        connect(language, keyed.endpoints, **keyed.options("app"), **timeouts.get(language, {}))
        for language in route.languages
    ]


def assert_names_the_key(kind, text):
    assert (kind, "CURVE key" in text) == ("refused", True), text


def await_refusal(clients):
    """Wait until the members have closed the connections. Then calls and new watches are refused."""

    def is_refused(client):
        try:
            client("get", key=b"k")
        except Failed as failed:
            assert_names_the_key(failed.kind, failed.text)
            return True
        return False

    for client in clients:
        eventually(lambda client=client: is_refused(client), what=f"a refusal in {client.language}")
    began = time.monotonic()
    puts = [client.start("put", key=b"refused", value=b"") for client in clients]
    watches = [Handle(client, "watch", key=b"k").created for client in clients]
    for pending in puts + watches:
        failed = pending.failure()
        assert_names_the_key(failed.kind, failed.text)
    assert time.monotonic() - began < upper_bound(PYTHON_CALL_SECONDS + 1, busy=True)


def test_c26_one_member_that_refuses_fails_nothing(keyed, clients):
    """The members take turns, so that each has refused the client at some time."""
    watches = [client.create("watch", key=b"k") for client in clients]
    for turn, node in enumerate((0, 1, 0), 1):
        keyed.refuse(node, "app")
        for client in clients:
            client("put", key=b"k", value=b"")
            client.create("watch", key=b"k").end()
        for watch in watches:
            watch.events(turn * len(clients))
        keyed.allow(node, "app")


@pytest.mark.parametrize("remedy", ["allowed again", "replaced"])
def test_c26_what_runs_outlasts_a_refusal(keyed, witness, clients, remedy):
    leader = witness.create("campaign", name=b"election", value=b"before", ttl=600)
    watches = [client.create("watch", key=b"k") for client in clients]
    observers = [client.create("observe", name=b"election") for client in clients]
    holders = [client.create("lock", name=b"held-" + client.language.encode(), ttl=30) for client in clients]
    rivals, waiters = [], []
    for client in clients:
        name = b"awaited-" + client.language.encode()
        rivals.append(witness.create("lock", name=name, ttl=600))
        waiters.append(Handle(client, "lock", name=name, ttl=30))
        await_queue(witness, name, 2)
    for observer in observers:
        observer.notice("leader")
    time.sleep(1)  # nothing shows when a waiter's watch has started

    for node in 0, 1:
        keyed.refuse(node, "app")
    await_refusal(clients)
    revisions = [witness("put", key=b"k", value=b"")["revision"] for _ in range(3)]
    witness("proclaim", handle=leader.name, value=b"after")
    for rival in rivals:
        rival.end()
    time.sleep(10)  # a renewal is due meanwhile
    if remedy == "replaced":
        (keyed.keys / "new-app.key_secret").replace(keyed.keys / "app.key_secret")
    else:
        keyed.allow(1, "app")

    for watch in watches:
        assert [event["pair"]["mod"] for event in watch.events(3)] == revisions
    for observer in observers:
        eventually(lambda observer=observer: observer.notice("leader")["value"] == b"after", what="the new value")
    for waiter in waiters:
        waiter.created.answer()
    time.sleep(20)  # without a renewal, the leases would have ended by now
    for holder in holders + waiters:
        assert is_held(holder), holder.client.language
        assert not holder.notices, holder.client.language


def test_c26_a_lasting_refusal_ends_watches_with_the_cause(keyed, clients):
    watches = [client.create("watch", key=b"k") for client in clients]
    leases = [client.create("lease", ttl=10) for client in clients]
    keyed.refuse(0, "app")
    began = time.monotonic()
    keyed.refuse(1, "app")
    await_refusal(clients)
    for lease in leases:
        assert lease.notice("lost")
    time.sleep(max(0, began + PATIENCE_SECONDS - 5 - time.monotonic()))
    for watch in watches:
        assert not watch.notices, watch.client.language
    for watch in watches:
        error = watch.notice("error")
        assert_names_the_key(error["class"], error["text"])
    assert time.monotonic() - began < upper_bound(PATIENCE_SECONDS + 10)
