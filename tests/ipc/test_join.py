"""A new node asks the members of a cluster for its identity. The members here are threads with a socket."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
import zmq

from cluster.config.node import NodeConfig, resolve
from cluster.ipc import join as joining
from cluster.ipc import sockets
from cluster.ipc.join import POLL_MS, CannotJoin, NoResponse, _responses, join
from cluster.ipc.peer_protocol import HEAD, JOIN, VERSION
from kvorum import etcd_pb2 as pb
from native.poller import Poller
from tests.conftest import PortBlock
from tests.support.tls_files import TlsFiles

CLUSTER, NEW_ID = 0xC, 0xD


class FakeMember:
    """Gives these answers in turn, and the last one again and again."""

    def __init__(self, port: int, answers: list[bytes]) -> None:
        self._port, self._responses, self._over = port, answers, threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        with zmq.Context() as context, context.socket(zmq.ROUTER) as socket:
            socket.linger = 0
            socket.bind(f"tcp://127.0.0.1:{self._port}")
            while not self._over.is_set():
                if socket.poll(20):
                    identity, _ = socket.recv_multipart()
                    socket.send_multipart([identity, self._responses[0]])
                    del self._responses[: len(self._responses) > 1]

    def close(self) -> None:
        self._over.set()
        self._thread.join()


@pytest.fixture
def member(ports: PortBlock, request: pytest.FixtureRequest) -> Iterator[NodeConfig]:
    """The settings of a new node whose cluster has a member with the answers of the test."""
    urls = [f"http://127.0.0.1:{ports.base + i}" for i in range(2)]
    fake = FakeMember(ports.base, [answer(urls[:count]) if count else b"rubbish" for count in request.param])
    settings = {"name": "new", "initial-cluster": f"old={urls[0]},new={urls[1]}", "listen-peer-urls": urls[1]}
    yield resolve({**settings, "initial-cluster-state": "existing"})
    fake.close()


def answer(urls: list[str]) -> bytes:
    members = [pb.Member(ID=id, peerURLs=[url]) for id, url in zip((0xA, NEW_ID), urls, strict=False)]
    return HEAD.pack(VERSION, JOIN, CLUSTER, 0xA, 0) + pb.Membership(proposer=1, members=members).SerializeToString()


@pytest.mark.parametrize("member", [[2], [1, 1, 2], [0, 2]], indirect=True, ids=["at once", "behind", "rubbish"])
def test_a_member_may_have_to_learn_first_that_the_node_was_added(member: NodeConfig) -> None:
    joined = join(member)
    assert (joined.cluster_id, joined.member_id, joined.joined) == (CLUSTER, NEW_ID, True)


def test_members_are_matched_by_all_their_urls_and_after_name_resolution(ports: PortBlock) -> None:
    """The first URL of the old member is dead."""
    dead, live, own, second = (f"http://127.0.0.1:{ports.base + i}" for i in range(4))
    members = [pb.Member(ID=0xA, peerURLs=[dead, live]), pb.Member(ID=NEW_ID, peerURLs=[own, second])]
    head = HEAD.pack(VERSION, JOIN, CLUSTER, 0xA, 0)
    fake = FakeMember(ports.base + 1, [head + pb.Membership(proposer=1, members=members).SerializeToString()])
    listed = f"old={live},new={second},old={dead},new={own.replace('127.0.0.1', 'localhost')},"
    try:
        joined = join(resolve({"name": "new", "initial-cluster": listed, "initial-cluster-state": "existing"}))
    finally:
        fake.close()
    assert joined.member_id == NEW_ID
    assert [member.peer_urls for member in joined.members] == [[dead, live], [own, second]]


@pytest.mark.parametrize("member", [[1]], indirect=True)
def test_a_lasting_difference_is_reported(member: NodeConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "MISMATCH_SECONDS", 0.5)
    with pytest.raises(CannotJoin, match="is no member of the cluster"):
        join(member)


@pytest.mark.parametrize("member", [[0]], indirect=True)
def test_a_port_without_a_member_gives_no_answer(member: NodeConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "TIMEOUT_SECONDS", 0.5)
    with pytest.raises(NoResponse, match="no member of the cluster responds"):
        join(member)


def test_a_member_of_an_encrypted_cluster_is_asked_by_tls(tmp_path: Path, ports: PortBlock) -> None:
    files = TlsFiles(tmp_path / "tls")
    urls = [f"https://127.0.0.1:{ports.base + i}" for i in range(2)]
    config = resolve(
        {
            "name": "new",
            "initial-cluster": f"old={urls[0]},new={urls[1]}",
            "initial-cluster-state": "existing",
            "listen-peer-urls": urls[1],
            "peer-cert-file": files.certificate,
            "peer-key-file": files.key,
            "peer-trusted-ca-file": files.ca_file,
        }
    )
    poller, over = Poller(), threading.Event()
    old = next(member for member in config.members if member.name == "old")
    member = poller.add(sockets.peer_listener(old.address, config.peer_tls))

    def serve() -> None:
        while not over.is_set():
            if poller.wait(1 << member, 20):
                for identity, _ in poller.take(member)[0]:
                    poller.send(member, answer(urls), to=identity)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        assert join(config).member_id == NEW_ID
    finally:
        over.set()
        thread.join()


def test_a_member_is_asked_as_soon_as_it_is_connected(monkeypatch: pytest.MonkeyPatch) -> None:
    waits_ms = []

    def wait(sockets: int, ms: int) -> int:
        waits_ms.append(ms)
        return int(len(waits_ms) == 3)

    poller = Mock(add=lambda dealer: 0, refusal=lambda socket: "", wait=wait, take=lambda socket: ([b"reply"], False))
    poller.send.side_effect = [True, False]  # the first attempt fails
    fakes = {"Poller": lambda: poller, "_dealer": Mock(), "parse_response": bytes, "RETRY_SECONDS": 600}
    for name, fake in fakes.items():
        monkeypatch.setattr(f"cluster.ipc.join.{name}", fake)
    assert next(_responses(["address"], Mock())) == b"reply"
    assert (poller.send.call_count, waits_ms[0]) == (2, POLL_MS)
