"""Downloads a snapshot with the synchronous client (kvorum.core.read_ahead)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from time import monotonic

from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.core.call import Call
from kvorum.core.login import NEVER
from kvorum.core.read_ahead import ReadAhead
from kvorum.core.snapshot import SnapshotReader
from kvorum.sync.engine import Engine


def download(
    reader: SnapshotReader,
    exchange: Callable[[api.Request[pb.SnapshotResponse]], pb.SnapshotResponse],
    engine: Engine,
    timeout: float,
    *,
    is_shared: bool = False,
) -> Generator[bytes]:
    """Yield the chunks of a snapshot. A chunk can be empty.

    `exchange` sends one request and waits for its response. Requests for later chunks are submitted ahead to `engine`,
    which belongs to the same client, unless the connection `is_shared` with other calls. `timeout` limits the wait for
    each response.
    """
    engine = engine.available()
    ahead = ReadAhead(reader, is_shared=is_shared)
    calls: deque[Call] = deque()
    try:
        while not reader.done:
            since = monotonic()
            for request in ahead.requests(since):
                calls.append(Call(request.method, request.payload, NEVER))
                engine.submit(calls[-1])
            if calls:
                call = calls.popleft()
                call.deadline = since + timeout
                engine.wait(call)
                if call.error is not None:
                    raise call.error
                response = api.read(reader.next_request(), call.reply)
            else:
                response = exchange(reader.next_request()._replace(timeout=timeout))
            yield from ahead.received(response, since, monotonic())
    finally:
        # Nobody waits for the remaining calls. They were submitted without a deadline, and get one so that they end.
        for call in calls:
            call.deadline = monotonic() + timeout
