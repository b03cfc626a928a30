"""Reads a snapshot from a node in chunks.

    begin ──▶ next ──▶ next ... ──▶ the last 32 bytes are the SHA-256 of all bytes before them
                └─ a response without bytes means: not ready yet, ask again

A snapshot belongs to one connection to one node. If that connection is lost, the caller must start a new snapshot. A
snapshot changes nothing at the node, whatever error it ends with. Pure.
"""

from __future__ import annotations

import hashlib

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.core.call import TIMEOUT_SECONDS
from kvorum.errors import Code, DeadlineExceeded, Unavailable
from kvorum.wire import Method

PREPARE_SECONDS = 600.0
"""The default time limit for the first chunk. The node reads its whole store before that, to compute the size."""


class SnapshotReader:
    """The state of one snapshot download.

    `prepare_timeout` limits the wait for the first chunk, and `timeout` the wait for each later one.
    """

    def __init__(self, timeout: float = TIMEOUT_SECONDS, prepare_timeout: float = PREPARE_SECONDS) -> None:
        self._timeout = timeout
        self._prepare_timeout = prepare_timeout
        self._waited = 0.0  # seconds since the last chunk
        self.bytes = 0
        """How many bytes have been read."""
        self.done = False
        self._id = 0
        self._left: int | None = None
        self._checksum = hashlib.sha256()

    @property
    def total_bytes(self) -> int:
        """The size of the whole snapshot. 0 until the first bytes have come."""
        return self.bytes + self._left if self._left is not None else 0

    def next_request(self) -> Request[pb.SnapshotResponse]:
        """The request for the next chunk."""
        return _request(pb.SnapshotRequest(snapshot=self._id))

    def read(self, answer: pb.SnapshotResponse, seconds: float = 0.0) -> bytes:
        """Process a response and return its snapshot bytes, which can be empty. The request took `seconds`.

        Raises:
          Unavailable: the checksum is wrong, so the snapshot was damaged in transit.
          DeadlineExceeded: the node responds, but has sent no chunk within the time limit.
        """
        self._waited = 0.0 if self._id and answer.blob else self._waited + seconds
        # The node prepares the snapshot after it has assigned the ID, and before it sends the first chunk.
        limit = self._prepare_timeout if (self._id or answer.snapshot) and not self.bytes else self._timeout
        if self._waited > limit:
            self._id = self._id or answer.snapshot  # so that cancel_request() can end the snapshot
            raise DeadlineExceeded(f"kvorum: the snapshot has made no progress for {limit:g} s")
        if not self._id:  # the first response only has the snapshot's ID
            self._id = answer.snapshot
            return b""
        if self._left == 0 and answer.blob:  # all data has come, so this is the checksum
            if answer.blob != self._checksum.digest():
                raise Unavailable("kvorum: the snapshot arrived damaged: its checksum is wrong", Code.DATA_LOSS)
            self.done = True
        elif answer.blob:
            self._left = answer.remaining_bytes
            self._checksum.update(answer.blob)
        self.bytes += len(answer.blob)
        return answer.blob

    def hold_request(self) -> Request[pb.SnapshotResponse] | None:
        """The request that keeps the node from discarding the snapshot while no chunk is requested.

        None if the snapshot has not begun or is complete.
        """
        return _request(pb.SnapshotRequest(snapshot=self._id, hold=True)) if self._id and not self.done else None

    def cancel_request(self) -> Request[pb.SnapshotResponse] | None:
        """The request that ends an unfinished snapshot. None if there is nothing to end."""
        return _request(pb.SnapshotRequest(snapshot=self._id, cancel=True)) if self._id and not self.done else None


def _request(request: pb.SnapshotRequest) -> Request[pb.SnapshotResponse]:
    return Request(Method.SNAPSHOT, request.SerializeToString(), pb.SnapshotResponse.FromString, False, None)
