"""When the console discards its caches."""

from types import SimpleNamespace

from flask import Flask

from kvorum import etcd_pb2 as pb
from kvorum.ctl.console import throttle
from kvorum.ctl.console.context import Console, epoch, throttled


def results(function, *instance_ids):
    """Calls `function` in requests that each reach such an instance over a new connection."""
    client = SimpleNamespace(hello=(pb.HelloResponse(instance_id=id) for id in instance_ids).__next__)
    app = Flask(__name__)
    app.extensions["console"] = Console(client, None, "", "", read_only=False)
    found = []
    for _ in instance_ids:
        client._channel = SimpleNamespace(current=object())
        with app.app_context():
            found.append(function())
    return found


def test_only_an_unknown_instance_begins_an_epoch():
    _, *balanced, restarted = results(epoch, "a", "b", "a", "b", "c")
    assert len(set(balanced)) == 1
    assert restarted not in balanced


def test_on_etcd_a_new_connection_begins_an_epoch():
    first, second = results(epoch, "", "")
    assert first != second


def test_an_expensive_read_outlives_its_connection(monkeypatch):
    monkeypatch.setattr(throttle, "monotonic", lambda: 1.0)
    reads = iter(["first", "second"])
    assert results(lambda: throttled("leases", lambda check: next(reads), 60), "", "") == ["first", "first"]
