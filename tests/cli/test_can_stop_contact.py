"""`kvorum can-stop` counts a peer with a closed native port only if it sees that peer's bytes arrive."""

from http.client import IncompleteRead, RemoteDisconnected
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster.cli import can_stop

PEER = 2


def page(received):
    text = (
        f'etcd_network_active_peers{{Local="1",Remote="{PEER}"}} 1\n'
        f'etcd_network_peer_received_bytes_total{{From="{PEER}"}} {received}\n'
    )
    return SimpleNamespace(status=200), text.encode()


def in_contact(monkeypatch, first, second):
    """Each of the two readings is a response or an exception. The time is over after the second."""
    settings = {"member_id": 1, "listen_native": "", "heartbeat_ms": 100}
    monkeypatch.setattr(can_stop, "RunningNode", lambda data_dir: Mock(settings=settings, run_dir=""))
    monkeypatch.setattr(can_stop, "time", Mock(monotonic=Mock(side_effect=[0, 60])))
    monkeypatch.setattr(can_stop.http_get, "get", Mock(side_effect=[first, second]))
    monkeypatch.setattr(can_stop._Member, "_is_closed", lambda self, other: True)
    return can_stop._Member("")._in_contact(Mock(members=[Mock(id=PEER, status=None)]))


@pytest.mark.parametrize(("received", "heard"), [(100, set()), (101, {PEER})])
def test_a_peer_is_heard_if_its_count_rises(monkeypatch, received, heard):
    assert in_contact(monkeypatch, page(100), page(received)) == heard


@pytest.mark.parametrize("first", [RemoteDisconnected(), IncompleteRead(b""), (SimpleNamespace(status=500), b"")])
def test_an_unreadable_page_is_not_a_count_of_zero(monkeypatch, first):
    with pytest.raises(OSError, match="its metrics"):
        in_contact(monkeypatch, first, page(100))
