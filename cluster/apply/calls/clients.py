"""The clients among which the apply process shares its time and memory (cluster/scheduler.py).

A client is a connection and a user. The connection is a native one, or one that a gateway serves
(cluster/ipc/origins.py). The client's account is its user, or its address if it has none. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from cluster.apply.session.callers import Caller
from cluster.ipc.origins import Origins
from cluster.scheduler import Scheduler

IDLE_TICKS: Final = 20
"""A client without work is forgotten after one to two such periods."""


class Client:
    """`connection` is 0 for a native client, and `address` is "" for a process of this node."""

    def __init__(self, identity: bytes, connection: int, user: str, address: str, scheduler: Scheduler) -> None:
        self.identity, self.connection, self.user, self.address = identity, connection, user, address
        self.account = f"user {user}" if user else address
        self.share = scheduler.connect(self.account)
        self.is_used = True


class Clients:
    """`on_forget` has the callbacks of the components that keep something for each client."""

    def __init__(self, scheduler: Scheduler, origins: Origins) -> None:
        self._scheduler, self._origins = scheduler, origins
        self._clients: dict[bytes, dict[int, dict[str, Client]]] = {}  # by identity, connection and user
        self._last: Client | None = None
        self._ticks = 0
        self.on_forget: list[Callable[[Client], object]] = []

    def of(self, caller: Caller) -> Client:
        identity, principal = caller.identity, caller.principal
        return self.get(identity, self._origins.connection(identity, caller.id), principal.user if principal else "")

    def get(self, identity: bytes, connection: int, user: str) -> Client:
        client = self._last
        if client is None or client.connection != connection or client.identity != identity or client.user != user:
            client = self._last = self._find(identity, connection, user)
            client.is_used = True
        return client

    def _find(self, identity: bytes, connection: int, user: str) -> Client:
        connections = self._clients.get(identity)
        if connections is None:
            connections = self._clients[identity] = {}
        users = connections.get(connection)
        if users is None:
            users = connections[connection] = {}
        client = users.get(user)
        if client is None:
            origin = self._origins.of(identity, connection << 32)
            address = "" if origin is None else origin.address
            client = users[user] = Client(identity, connection, user, address, self._scheduler)
        return client

    def at(self, identity: bytes, id: int) -> list[Client]:
        """The clients on the connection of this call, one for each user."""
        return list(self._clients.get(identity, {}).get(self._origins.connection(identity, id), {}).values())

    def behind(self, identity: bytes) -> list[Client]:
        """The clients of a native connection, or all clients of a gateway."""
        return [client for users in self._clients.get(identity, {}).values() for client in users.values()]

    def with_work(self) -> list[bytes]:
        """The identities of the clients that hold memory, as every queued or running request does."""
        if not self._scheduler.root.held:
            return []
        return [identity for identity in self._clients if any(client.share.held for client in self.behind(identity))]

    def count_writes(self, callers: list[Caller], seconds: float) -> None:
        """Divide the time that an entry took among its callers, by their estimated costs. Only operators see it."""
        each = seconds / max(1, sum([1 + caller.range_cost for caller in callers]))
        for caller in callers:
            if caller.identity:
                self.of(caller).share.seconds += each * (1 + caller.range_cost)

    def all(self) -> Iterator[Client]:
        for identity in list(self._clients):
            yield from self.behind(identity)

    def tick(self) -> None:
        self._ticks += 1
        if self._ticks % IDLE_TICKS == 0:
            self._last = None
            for client in self.all():
                if not (client.is_used or client.share.held or client.share.active):
                    self._forget(client)
                client.is_used = False

    def _forget(self, client: Client) -> None:
        connections = self._clients[client.identity]
        del connections[client.connection][client.user]
        if not connections[client.connection]:
            del connections[client.connection]
        if not connections:
            del self._clients[client.identity]
        self._scheduler.disconnect(client.account)
        for callback in self.on_forget:
            callback(client)
