"""A client follows a referral to a node key, and gives nothing to a program that lacks the key."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import zmq

import kvorum
from cluster.config import curve
from kvorum import errors
from kvorum.keys import NODE_KEY_NAME, Referral, read_node_key
from tests.kvorum.fake import FakeNode
from tests.system.harness.cluster import eventually


class KeyedNode(FakeNode):
    """Both ports have CURVE."""

    def __init__(self, key_file: Path) -> None:
        self._secret = read_node_key(str(key_file))[0].secret
        super().__init__()

    def _listen(self, address: str):
        self._context.setsockopt(zmq.CURVE_SECRETKEY, self._secret)
        self._context.setsockopt(zmq.CURVE_SERVER, 1)
        return super()._listen(address)


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    path = tmp_path / "a dir (key=x)" / NODE_KEY_NAME
    path.parent.mkdir()
    path.write_text(curve.generate()[1])
    return path


def refer(node: FakeNode, referral: Referral) -> None:
    node.hello = lambda _: errors.Refused(f"kvorum: why {referral.encode().decode()}", errors.Code.PERMISSION_DENIED)


def test_client_that_has_used_the_key_refuses_a_port_without_it(node: FakeNode, key_file: Path) -> None:
    with kvorum.client(node.address, user="ada", password="secret", discover=False) as client:
        with KeyedNode(key_file) as keyed:
            keyed.users = {"ada": "secret"}
            refer(node, Referral(keyed.address, 0xA1, str(key_file)))
            client.put("k", "v")
            assert keyed.logins == 1
        node.hello = None

        def has_refused_the_port() -> bool:
            with pytest.raises(errors.KvorumError):
                client.get("k", timeout=0.3)
            return "does not have the node's key" in client._channel.endpoints.reasons()

        eventually(has_refused_the_port)
        assert node.batches == []
        key_file.unlink()  # as a node does that no longer requires it
        assert client.get("k") == (None, None)


def test_peer_that_only_names_the_key_file_gets_no_request(node: FakeNode, key_file: Path) -> None:
    refer(node, Referral(key_file=str(key_file)))
    client = kvorum.client(node.address, user="ada", password="secret", timeout=0.3)
    with client, pytest.raises(errors.Unreachable):
        client.get("k")
    assert node.batches == []


def test_referral_that_cannot_be_followed_is_the_error(node: FakeNode, key_file: Path) -> None:
    missing = str(key_file.parent.parent / NODE_KEY_NAME)
    for referral in Referral(key_file=missing), Referral(node.address, 1), Referral("tcp://host.invalid:1", 1):
        refer(node, referral)
        with kvorum.client(node.address) as client, pytest.raises(errors.Refused, match="why"):
            client.get("k")


def test_only_a_regular_file_with_the_expected_name_is_a_node_key(key_file: Path, tmp_path: Path) -> None:
    assert read_node_key(str(key_file))[1] == os.geteuid()
    other = key_file.rename(tmp_path / "other.key")
    assert read_node_key(str(other)) is None
    for make in (lambda path: path.symlink_to(other)), os.mkfifo, (lambda path: path.write_text("junk")):
        make(key_file)
        assert read_node_key(str(key_file)) is None
        key_file.unlink()
