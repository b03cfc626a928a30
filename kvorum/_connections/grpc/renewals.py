"""Lease renewals. gRPC has only a stream for them, and opening one costs far more than a renewal.

So the renewals that the client sends together share a stream, which ends with their last response. Keeping it open
would save little more, and a late response could then pass for that of a later renewal of the same lease.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.calls import Metadata
from kvorum._connections.grpc.http2 import Http2
from kvorum.errors import KvorumError
from kvorum.wire import METHODS, Method

RENEWALS_MAX = 32
"""The most renewals on one stream. etcd handles them one after the other, and a follower needs a round trip to the
leader for each."""

_PATH = METHODS[Method.LEASE_KEEP_ALIVE].path

_Outcome = asyncio.Future[bytes | KvorumError]


@dataclass
class _Batch:
    requests: list[bytes] = field(default_factory=list)
    outcomes: dict[int, deque[_Outcome]] = field(default_factory=dict)
    """The futures of the requests without a response. They are kept by lease ID, because etcd's gRPC proxy does not
    keep the order."""
    waiting: int = 0
    task: asyncio.Task[None] = field(init=False)


class Renewals:
    def __init__(self, connection: Http2, tasks: asyncio.TaskGroup) -> None:
        self._connection = connection
        self._tasks = tasks
        self._unsent: dict[Metadata, _Batch] = {}

    async def renew(self, request: bytes, metadata: Metadata) -> bytes:
        """Send an encoded LeaseKeepAliveRequest, and return its encoded response. Raises KvorumError."""
        try:
            lease_id = pb.LeaseKeepAliveRequest.FromString(request).ID
        except DecodeError:
            raise errors.Refused("kvorum: the renewal is malformed", errors.Code.INVALID_ARGUMENT) from None
        batch = self._batch_for(tuple(metadata))
        outcome = await self._join(batch, lease_id, request)
        if isinstance(outcome, errors.Refused) and len(batch.requests) > 1:
            # A refusal ends the stream, and does not say which lease it is about.
            outcome = await self._join(self._start(metadata), lease_id, request)
        if isinstance(outcome, KvorumError):
            raise outcome
        return outcome

    def _batch_for(self, metadata: Metadata) -> _Batch:
        batch = self._unsent.get(metadata)
        if batch is None or len(batch.requests) >= RENEWALS_MAX:
            batch = self._unsent[metadata] = self._start(metadata)
            # The batch is sent in the loop's next turn, so later renewals must not join it.
            asyncio.get_running_loop().call_soon(self._unsent.pop, metadata, None)
        return batch

    def _start(self, metadata: Metadata) -> _Batch:
        """Create a batch and the task that sends it. The batch takes requests until the loop's next turn."""
        batch = _Batch()
        batch.task = self._tasks.create_task(self._run(batch, metadata))
        return batch

    async def _join(self, batch: _Batch, lease_id: int, request: bytes) -> bytes | KvorumError:
        """Add a renewal to a batch, and wait for its encoded response or its error, which is returned and not raised.

        The last renewal that stops waiting cancels the batch's stream.
        """
        outcome: _Outcome = asyncio.get_running_loop().create_future()
        batch.requests.append(request)
        batch.outcomes.setdefault(lease_id, deque()).append(outcome)
        batch.waiting += 1
        try:
            return await outcome
        finally:
            batch.waiting -= 1
            if not batch.waiting:
                batch.task.cancel()

    async def _run(self, batch: _Batch, metadata: Metadata) -> None:
        """Send a batch on a new stream and distribute the responses, until it is cancelled or the stream ends."""
        try:
            async with self._connection.call(_PATH, metadata) as call:
                await call.send(*batch.requests, last=False)  # etcd's proxy drops the responses of a half-closed stream
                while (response := await call.receive()) is not None:
                    if outcomes := batch.outcomes.get(pb.LeaseKeepAliveResponse.FromString(response).ID):
                        _settle(outcomes.popleft(), response)
            raise errors.Stopped
        except KvorumError as error:
            for outcomes in batch.outcomes.values():
                for outcome in outcomes:
                    _settle(outcome, error)


def _settle(outcome: _Outcome, result: bytes | KvorumError) -> None:
    if not outcome.cancelled():
        outcome.set_result(result)
