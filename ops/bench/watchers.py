"""The watchers of nativeload.py: many in one process, on the core of kvorum's client, without a thread for each.

    python -m ops.bench.watchers '{"endpoints": [...], "watchers": 100, ...}'

It talks to the load generator over standard input and output:

    ── {"event": "ready"} ─▶        every watch is created
    ◀─ {"begin": t, "end": t} ──    the window, on the machine's monotonic clock
    ◀─ {"newest": r, "replies": [[r, t], ...]} ──   after the load has ended
    ── {"event": "done", ...} ─▶    when every watcher has received everything, or after 60 s

Every put of the load makes one revision, so a watcher of all keys must receive as many events as there are revisions.
This is checked for every response, and every 50th response is read event by event. The client computes which revisions
a response covers, as in any program. The Go client's watchers are checked in the same way.
"""

from __future__ import annotations

import json
import select
import sys
from random import Random
from time import perf_counter as clock
from typing import Any

import zmq

from kvorum import Client, KvorumError
from kvorum._connections import sockets
from kvorum._connections.transport import WatchTransport
from kvorum.core.watch import Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.results import WatchResponse

CATCH_UP_SECONDS_MAX = 60.0
READY_SECONDS_MAX = 300.0
READ_EVERY = 50
ERRORS_KEPT = 5


class WatchClient:
    """One client of a node, and its watches."""

    def __init__(self, clients: WatchClients, endpoint: str, watches: list[Watch], seed: int) -> None:
        client = Client(endpoint, discover=False)
        hello = client.hello()
        client.close()
        self.core = WatchChannel(Random(seed))
        self.core.learn(hello, endpoint, others=False)
        self.transport: WatchTransport[Connection] = WatchTransport(
            self.core, lambda fd: clients.register(fd, self), clients.unregister
        )
        for watch in watches:
            self.core.add(watch, clock())


class WatchClients:
    """All watches of this process. `last` holds the newest revision that each has received, once it is created."""

    def __init__(self, *, keep_times: bool = False) -> None:
        self.clients: list[WatchClient] = []
        self.last: dict[Watch, int] = {}
        self.begin = self.end = float("inf")
        self.events = 0
        self.responses = 0
        self.arrivals: list[tuple[int, int, float]] = []  # first and last revision of a response, and its time
        self.errors = 0
        self.first_errors: list[str] = []
        self._keep_times = keep_times
        self._poll = select.epoll()
        self._by_fd: dict[int, WatchClient] = {}
        self._look_at = 0.0

    def register(self, fd: int, client: WatchClient) -> None:
        self._by_fd[fd] = client
        self._poll.register(fd, select.EPOLLIN)

    def unregister(self, fd: int) -> None:
        del self._by_fd[fd]
        self._poll.unregister(fd)

    def add(self, endpoint: str, watches: list[Watch]) -> None:
        self.clients.append(WatchClient(self, endpoint, watches, len(self.clients)))

    def pump(self, also: int = -1) -> bool:
        """Take in what has arrived, after at most 50 ms. Returns whether the file descriptor `also` is readable."""
        ready: dict[WatchClient, None] = {}
        called = False
        for fd, _ in self._poll.poll(0.05):
            client = self._by_fd.get(fd)
            if client is None:
                called |= fd == also
            else:
                client.transport.readable(fd)
                ready[client] = None
        now = clock()
        if now >= self._look_at:
            self._look_at = now + 0.05
            ready.update((one, None) for one in self.clients if one.transport.wait(now) <= 0)
        for client in ready:
            client.transport.pump(now)
            given = client.core.deliveries
            while given:
                watch, what, _ = given.popleft()
                if isinstance(what, WatchResponse):
                    self._take(watch, what, clock())
                elif what is None:
                    self.last.setdefault(watch, watch.next - 1)
                else:
                    self._failed(f"a watch ended: {what}")
        return called

    def follow(self, fd: int) -> None:
        """Let pump() report when this file descriptor is readable."""
        self._poll.register(fd, select.EPOLLIN)

    def _take(self, watch: Watch, response: WatchResponse, now: float) -> None:
        last, to = self.last[watch], response.revision
        count = len(response)
        if to <= last or count != to - last:
            self._failed(f"a watcher received {count} events up to revision {to} after {last}")
        self.responses += 1
        if self.responses % READ_EVERY == 0:
            self._read(response, last)
        if self.begin <= now < self.end:
            self.events += count
        if self._keep_times:
            self.arrivals.append((last + 1, to, now))
        self.last[watch] = to
        watch.read_bytes = watch.delivered_bytes

    def _read(self, response: WatchResponse, last: int) -> None:
        for i, event in enumerate(response.events):
            key, revision = event.key, event.mod_revision
            if revision != last + 1 + i or not event.value.startswith(key):
                self._failed(f"a watcher received {key!r} at {revision}, after {last}")

    def _failed(self, why: str) -> None:
        self.errors += 1
        if len(self.first_errors) < ERRORS_KEPT:
            self.first_errors.append(why)

    def wait_created(self, count: int) -> None:
        until = clock() + READY_SECONDS_MAX
        while len(self.last) < count:
            self.pump()
            if clock() > until:
                raise SystemExit(f"{len(self.last)} of {count} watches were created in {READY_SECONDS_MAX:g} s")

    def wait_delivered(self, newest: int) -> None:
        """Wait until each watcher has received the newest revision."""
        until = clock() + CATCH_UP_SECONDS_MAX
        late = list(self.last)
        while late and clock() < until:
            self.pump()
            late = [watch for watch in late if self.last[watch] < newest]
        for watch in late:
            self._failed(f"a watcher has received events up to revision {self.last[watch]}, not {newest}")

    def delays(self, replies: dict[int, float]) -> list[float]:
        """Seconds from a put's reply to its event, for every watcher; 0 if the event comes first."""
        found = []
        for first, last, at in self.arrivals:
            for revision in range(first, last + 1):
                replied = replies.get(revision)
                if replied is not None:
                    found.append(max(0.0, at - replied))
        return sorted(found)


def main() -> None:
    spec = json.loads(sys.argv[1])
    sockets._context().set(zmq.MAX_SOCKETS, 10 * spec["watchers"] + 100)
    clients = WatchClients(keep_times=spec["rate"] > 0)
    endpoints, count = spec["endpoints"], spec["watchers"]
    options = {} if spec["broadcasts"] else {"progress_notify": True}  # such a watch stays on its stream
    try:
        for i in range(count):
            clients.add(endpoints[i % len(endpoints)], [Watch(b"key-", b"key.", **options)])
    except KvorumError as error:
        raise SystemExit(str(error)) from None
    clients.wait_created(count)
    emit({"event": "ready"})
    clients.follow(sys.stdin.fileno())
    window = _receive(clients)
    clients.begin, clients.end = window["begin"], window["end"]
    ended = _receive(clients)
    clients.wait_delivered(ended["newest"])
    emit(
        {
            "event": "done",
            "events": clients.events,
            "delays": clients.delays(dict(ended["replies"])),
            "errors": clients.errors,
            "first_errors": clients.first_errors,
        }
    )


def _receive(clients: WatchClients) -> Any:
    while not clients.pump(sys.stdin.fileno()):
        pass
    return json.loads(sys.stdin.readline())


def emit(event: dict[str, Any]) -> None:
    print(json.dumps(event), flush=True)


if __name__ == "__main__":
    main()
