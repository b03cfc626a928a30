"""The parts of cluster/serving/ with fake sockets. A connection's address is its name up to a slash."""

from __future__ import annotations

from collections import defaultdict

from cluster.scheduler import Scheduler, Share
from cluster.serving.budget import Budget
from cluster.serving.connection import Connection, Connections
from cluster.serving.intake import Intake
from cluster.serving.outbox import Outbox

LOCAL = b"/gateway"


class Port:
    """The queue of a client in `capacity` takes so many frames, and keeps them until `read`. Others read at once."""

    def __init__(self):
        self.capacity, self.queues, self.received = {}, defaultdict(list), defaultdict(list)
        self.ended, self.paused = set(), set()
        self.tried, self.removed, self.dropped, self.woken = [], [], [], []
        self.scheduler = Scheduler(float)
        self.budget = Budget(self.scheduler, lambda: self.dropped.append(1))
        self.connections = Connections(self, self.budget, Connection, lambda gone: self.removed.append(gone.identity))
        self.outbox = Outbox(self.connections, self.scheduler, self.budget)
        self.intake = Intake(self, self.scheduler)

    # cluster.serving.connection.Sockets

    def send(self, identity, frame):
        self.tried.append(identity)
        if identity in self.ended:
            return None
        if identity not in self.capacity:
            self.received[identity].append(frame)
        elif len(self.queues[identity]) < self.capacity[identity]:
            self.queues[identity].append(frame)
        else:
            return False
        return True

    def queued_bytes(self, identity):
        return sum(map(len, self.queues[identity]))

    def address(self, identity):
        return None if identity in self.ended else identity.partition(b"/")[0].decode()

    def pause_input(self, identity, paused):
        (self.paused.add if paused else self.paused.remove)(identity)

    def disconnect(self, identity):
        self.ended.add(identity)

    # Events

    def read(self, identity):
        self.received[identity] += self.queues.pop(identity, [])

    def job(self, name, parent=None):
        """A job whose steps add its name to `woken`."""
        return Share(parent or self.scheduler.root, lambda: bool(self.woken.append(name)))

    def turn(self):
        self.outbox.flush()
        self.budget.turn()
        self.scheduler.turn()

    def tick(self, count=1):
        for _ in range(count):
            self.connections.tick()
            self.outbox.tick()
            self.budget.tick()
            self.turn()
