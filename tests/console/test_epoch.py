"""When the console discards its caches."""

from types import SimpleNamespace

from flask import Flask

from kvorum import etcd_pb2 as pb
from kvorum.console.context import Console, epoch


def epochs(*instance_ids):
    """Of requests that each reach such an instance over a new connection."""
    client = SimpleNamespace(hello=(pb.HelloResponse(instance_id=id) for id in instance_ids).__next__)
    app = Flask(__name__)
    app.extensions["console"] = Console(client, None, "", "", read_only=False)
    found = []
    for _ in instance_ids:
        client._channel = SimpleNamespace(current=object())
        with app.app_context():
            found.append(epoch())
    return found


def test_only_an_unknown_instance_begins_an_epoch():
    _, *balanced, restarted = epochs("a", "b", "a", "b", "c")
    assert len(set(balanced)) == 1
    assert restarted not in balanced


def test_on_etcd_a_new_connection_begins_an_epoch():
    first, second = epochs("", "")
    assert first != second
