"""The cluster as the backup agent sees it: connections that move to a working member quickly."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.base import address_of
from kvorum._shared.backup.layout import Position, RecordedHash
from kvorum._shared.overview.addresses import PIN, addresses
from kvorum.core.client_urls import TLS_SCHEMES
from kvorum.core.hello import KeyRefused
from kvorum.core.snapshot import PREPARE_SECONDS
from kvorum.ctl.backup.agent.connector import Connector
from kvorum.ctl.backup.agent.snapshot_scan import SnapshotScan
from kvorum.ctl.backup.download import Download
from kvorum.sync.client import Client

POLL_TIMEOUT = 1.5
"""How long the agent waits for changes before it tries another member. It doubles with each timeout, for slow links."""
TIMEOUT = 30.0


class ClusterSource:
    """Reads the changes and snapshots of a real cluster, as the agent's Source (agent.py). It connects to `endpoints`,
    and to the members that the cluster advertises."""

    def __init__(self, endpoints: Sequence[str], connector: Connector) -> None:
        self._given = list(endpoints)
        self._endpoints = list(endpoints)
        self._connect = connector.connect
        self._client: Client | None = None
        self._timeout = POLL_TIMEOUT
        self._stopping = threading.Event()

    def connect(self) -> None:
        """Connect now, instead of with the next call."""
        self._connected()

    def changes(self, position: pb.ChangePosition | None) -> pb.ChangesResponse:
        """Fetch the changes after `position`, or only the current position if it is None.

        After an outage error the connection is closed, so that the next call finds a working member. Each timeout
        doubles the next one, until the agent has caught up.
        """
        try:
            response = self._connected().changes(position, timeout=self._timeout)
        except (errors.Unavailable, errors.Ambiguous, KeyRefused) as error:
            slow = isinstance(error, errors.DeadlineExceeded)
            self._timeout = min(self._timeout * 2, TIMEOUT) if slow else self._timeout
            self.close()
            raise
        if not response.more:
            self._timeout = POLL_TIMEOUT
        return response

    def began_empty(self, revision: int) -> bool:
        """Whether the cluster, which is at `revision`, was started without data and not from a backup.

        A cluster knows the times of exactly the revisions that were made since it was created or restored. Revision 2
        is the first write, so the cluster began empty if it knows that revision's time, or has not reached it.
        """
        (first_write,) = self._connected().revision_times([2], timeout=TIMEOUT)
        return revision < 2 or first_write is not None

    @contextmanager
    def member(self) -> Iterator[ClusterMember]:
        # Find a working member, and then connect to it alone, so that the client cannot fail over to another.
        with self._connect(self._endpoints) as client:
            endpoint = client.via
        with self._connect([endpoint]) as client, closing(ClusterMember(client, self._stopping)) as member:
            yield member

    def stop(self) -> None:
        """Make any snapshot download fail at its next chunk, because the agent is stopping. Thread-safe."""
        self._stopping.set()

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _connected(self) -> Client:
        if self._client is None:
            self._client = self._connect(self._endpoints)
            self._endpoints = self._given + self._advertised(self._client)
        return self._client

    def _advertised(self, client: Client) -> list[str]:
        """The members' own addresses. Those that reach one member through a load balancer (`URL#ID`) are left out."""
        members = client.member_list(linearizable=False, timeout=self._timeout).members
        via = client.via.removeprefix("tcp://")
        found = addresses(client.hello(timeout=self._timeout), members, via)
        # A backup that was asked to use TLS must not move to a URL without it.
        schemes = ("https://",) if address_of(client).startswith(TLS_SCHEMES) else ("tcp://", "http://")
        return [
            address
            for route in found.values()
            for address in route
            if address.startswith(schemes) and PIN not in address
        ]


class ClusterMember:
    def __init__(self, client: Client, stopping: threading.Event) -> None:
        self._client = client
        self._stopping = stopping
        self._scan = SnapshotScan()
        self._download = Download(client, TIMEOUT)

    def changes(self, position: pb.ChangePosition | None) -> pb.ChangesResponse:
        with self._download.calling:
            return self._client.changes(position, max_bytes=1, timeout=TIMEOUT)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the chunks of a snapshot. The caller may take any time for a chunk."""
        for chunk in self._download.chunks():
            if chunk:
                self._scan.feed(chunk)
                yield chunk
            if self._stopping.is_set() and not self._download.is_complete:
                raise errors.Unavailable("kvorum: the backup is stopping")

    def close(self) -> None:
        self._download.close()

    def snapshot_bytes(self) -> int:
        return self._download.total_bytes

    def snapshot_position(self) -> Position:
        return self._scan.position()

    def hash(self) -> RecordedHash:
        response = self._client.hash_kv(timeout=PREPARE_SECONDS)
        return RecordedHash(response.hash_revision, response.compact_revision, response.hash)
