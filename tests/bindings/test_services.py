"""The recipe Service (docs/internals/protocol.md, "The client contract"), in each language and across languages."""

from __future__ import annotations

import time

import pytest

import kvorum
from tests.bindings.driver import Handle
from tests.bindings.views import contents, instances
from tests.support.relay import Relay
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS

LONG_TTL = 600


@pytest.fixture
def clients(route, connect, cluster, prefix):
    """One for each language, in the same namespace."""
    return [connect(language, cluster.endpoints, namespace=prefix) for language in route.languages]


def has_logged(client, root, text):
    """Whether a line of the client's log has the text, about the instance that is named after its language."""
    return any(f"{root.decode()}s/{client.language}" in line and text in line for line in client.driver.logged())


def pair_of(client, instance):
    pairs = client("get", key=instance["key"])["pairs"]
    return pairs[0] if pairs else None


def test_an_instance_is_a_leased_key_until_it_is_closed(client, prefix):
    instance = client.create("register", root=prefix, name=b"mail", key=b"host:25")
    assert instance["key"] == prefix + b"mail/host:25"
    pair = pair_of(client, instance)
    assert pair["value"] == b""
    assert client("time_to_live", lease=pair["lease"])["granted"] == 10
    assert instances(client, b"mail", root=prefix) == {b"host:25": b""}
    assert instances(client, b"mai", root=prefix) == {}
    instance.end()
    assert client("time_to_live", lease=pair["lease"])["ttl"] == -1
    assert instances(client, b"mail", root=prefix) == {}


def test_every_language_finds_the_instances_of_every_other(clients):
    views = [client.create("view", name=b"mail") for client in clients]
    expected = {client.language.encode(): b"\xff" + client.language.encode() for client in clients}
    registered = [
        client.create("register", name=b"mail", key=address, value=metadata)
        for client, (address, metadata) in zip(clients, expected.items(), strict=True)
    ]
    assert [instance["key"] for instance in registered] == [b"services/mail/" + address for address in expected]
    assert all(instances(client, b"mail") == expected for client in clients)
    eventually(lambda: all(contents(view) == expected for view in views))
    for instance in registered:
        instance.end()
    eventually(lambda: all(contents(view) == {} for view in views))


def test_an_instance_registers_again_after_its_key_or_its_lease_is_gone(clients):
    def register(client, address):
        return client.create("register", name=client.language.encode(), key=address, value=b"m", ttl=LONG_TTL)

    witness = clients[0]
    deleted = [register(client, b"deleted") for client in clients]
    revoked = [register(client, b"revoked") for client in clients]
    for instance in deleted:
        witness("delete", key=instance["key"])
    for instance in revoked:
        witness("revoke", lease=pair_of(witness, instance)["lease"])
    for instance in deleted + revoked:
        pair = eventually(lambda instance=instance: pair_of(witness, instance), what=instance["key"])
        assert pair["value"] == b"m"
        instance.end()
    eventually(lambda: not witness("get", key=b"services/", prefix=True)["pairs"], what="no instances")


@pytest.mark.soak
def test_instances_with_one_address_share_the_key(clients):
    """Closing an earlier one leaves the key alone. After the latest is closed, an earlier one registers again."""
    for client, other in zip(clients, clients[1:] + clients[:1], strict=True):
        fields = {"name": client.language.encode(), "key": b"a", "ttl": LONG_TTL}
        first = client.create("register", value=b"first", **fields)
        second = client.create("register", value=b"second", **fields)
        latest = other.create("register", value=b"latest", **fields)
        pair = pair_of(client, latest)
        assert (pair["value"], pair["version"]) == (b"latest", 3)
        second.end()
        assert pair_of(client, latest) == pair
        latest.end()
        assert eventually(lambda client=client, first=first: pair_of(client, first))["value"] == b"first"


@pytest.mark.soak
@pytest.mark.routes("native")
def test_an_instance_returns_after_an_outage_unless_it_was_closed_meanwhile(route, connect, cluster, prefix):
    witness = connect("python", cluster.endpoints)
    fields = {"root": prefix, "name": b"s", "ttl": 3}
    with Relay(cluster.endpoint(0)) as relay:
        clients = [connect(language, [relay.address], discover=False, timeout_ms=2000) for language in route.languages]
        for client in clients:
            client.create("register", key=client.language.encode(), **fields)
        closed = [client.create("register", key=b"closed-" + client.language.encode(), **fields) for client in clients]
        with relay.outage():
            eventually(lambda: not instances(witness, b"s", root=prefix), what="expired instances")
            refused = [Handle(client, "register", key=b"refused", **fields) for client in clients]
            for closing in [instance.client.start("end", handle=instance.name) for instance in closed]:
                closing.answer()
            for instance in refused:
                assert instance.created.failure().kind == "unavailable"
            eventually(lambda: all(has_logged(client, prefix, "is not registered") for client in clients))
        eventually(lambda: all(has_logged(client, prefix, "is registered again") for client in clients))
        expected = {language.encode(): b"" for language in route.languages}
        eventually(lambda: instances(witness, b"s", root=prefix) == expected, what="the open instances alone")


@pytest.mark.soak
@pytest.mark.routes("native")
def test_an_instance_that_may_not_read_its_key_does_not_keep_trying(route, connect, tmp_path):
    with route.cluster(tmp_path, nodes=1) as cluster, Relay(cluster.endpoint(0)) as relay:
        with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as admin:
            for name in "root", "app":
                admin.add_role(name)
                admin.add_user(name, "secret")
                admin.grant_role(name, name)
            admin.grant_permission("app", "write", "services/", "services0")
            admin.enable_auth()
        options = {"discover": False, "user": "app", "password": "secret"}
        clients = [connect(language, [relay.address], **options) for language in route.languages]
        registered = [
            client.create("register", name=b"s", key=client.language.encode(), ttl=LONG_TTL) for client in clients
        ]
        relay.seen = bytearray()
        time.sleep(6)  # the time in which few requests must be sent
        requests = {instance["key"]: relay.seen.count(instance["key"]) for instance in registered}
        assert max(requests.values()) <= 3, requests
        for instance in registered:
            instance.end()
