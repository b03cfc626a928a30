"""Locks, elections and watches, in each language and across languages."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.bindings.driver import Client, Connect, Handle
from tests.bindings.locks import await_queue, is_held
from tests.bindings.routes import Route
from tests.bindings.workload import LockedCounter
from tests.system.harness.cluster import Cluster, eventually

TTL = 600


@pytest.fixture
def clients(route: Route, connect: Connect, cluster: Cluster) -> list[Client]:
    """One for each language, spread over the members."""
    return [connect(language, [cluster.endpoint(node % 3)]) for node, language in enumerate(route.languages)]


def test_a_lock_has_etcds_key_and_a_fencing_token(client: Client, prefix: bytes) -> None:
    name = prefix + b"lock"
    lock = client.create("lock", name=name, ttl=TTL)
    (entry,) = client("get", key=prefix, prefix=True)["pairs"]
    assert lock["key"] == entry["key"] == b"%s/%x" % (name, entry["lease"])
    assert lock["token"] == entry["create"]
    assert is_held(lock)
    client("revoke", lease=entry["lease"])
    assert not is_held(lock)
    successor = client.create("lock", name=name, ttl=TTL)
    assert successor["token"] > lock["token"]
    successor.end()
    assert client("get", key=prefix, prefix=True)["pairs"] == []


@pytest.mark.parametrize("op", ["lock", "campaign"])
def test_a_waiter_that_gives_up_leaves_the_queue(client: Client, prefix: bytes, op: str) -> None:
    fields = {"name": prefix + b"queue", "value": b"v", "ttl": TTL}
    holder = client.create(op, **fields)
    cancelled = Handle(client, op, **fields)
    await_queue(client, prefix + b"queue", 2)
    Handle(client, op, timeout_ms=100, **fields).created.failure()
    client.cancel(cancelled.created)
    assert cancelled.created.failure().kind == "cancelled"
    await_queue(client, prefix + b"queue", 1)
    assert is_held(holder)


def test_a_waiter_whose_lease_has_ended_does_not_get_the_lock(client: Client, prefix: bytes) -> None:
    name = prefix + b"lock"
    holder = client.create("lock", name=name, ttl=TTL)
    waiter = Handle(client, "lock", name=name, ttl=TTL)
    await_queue(client, name, 2)
    (entry,) = (found for found in client("get", key=prefix, prefix=True)["pairs"] if found["key"] != holder["key"])
    client("revoke", lease=entry["lease"])
    holder.end()
    waiter.created.failure()


def test_all_languages_contend_for_one_lock(clients: list[Client], prefix: bytes) -> None:
    counter = LockedCounter(prefix)
    with ThreadPoolExecutor(2 * len(clients)) as threads:
        list(threads.map(counter.increment, clients * 8))
    counter.check(clients[0])
    assert len(counter.tokens) == 8 * len(clients)


def test_all_languages_campaign_in_one_election(clients: list[Client], prefix: bytes) -> None:
    name = prefix + b"election"
    assert [client("leader", name=name)["leader"] for client in clients] == [None] * len(clients)
    observers = [client.create("observe", name=name) for client in clients]
    candidates = []
    for client in clients:
        candidates.append(Handle(client, "campaign", name=name, value=b"elected", ttl=TTL))
        await_queue(client, name, len(candidates))
    expected = []
    for place, candidate in enumerate(candidates):
        for value in b"elected", candidate.client.language.encode():
            leader = {"key": candidate["key"], "token": candidate["token"], "value": value}
            if value != b"elected":
                candidate.client("proclaim", handle=candidate.name, value=value)
            expected.append({"leader": leader})
            assert [client("leader", name=name) for client in clients] == [expected[-1]] * len(clients)
            eventually(lambda: all(len(observer.notices) >= len(expected) for observer in observers), what="a notice")
        assert is_held(candidate)
        assert not any(later.created.done() for later in candidates[place + 1 :])
        candidate.end()
    for observer in observers:
        observer.end()
        assert observer.notices == expected, observer.client.language
    assert clients[0]("leader", name=name) == {"leader": None}


def test_each_language_sees_the_writes_of_the_others(clients: list[Client], prefix: bytes) -> None:
    start = clients[0]("get", key=prefix)["revision"] + 1
    watches = [client.create("watch", key=prefix, prefix=True, revision=start) for client in clients]
    values = [bytes([number, 0, 255]) for number in range(30)]
    puts = [clients[value[0] % len(clients)].start("put", key=prefix + value, value=value) for value in values]
    written = sorted((put.answer()["revision"], value) for put, value in zip(puts, values, strict=True))
    for watch in watches:
        assert [(event["pair"]["mod"], event["pair"]["value"]) for event in watch.events(len(values))] == written
