"""Downloads a snapshot for a consumer that may pause for any time, as a pipe or an upload does.

A member abandons a snapshot after 30 election timeouts without a request. So while the consumer is busy with a chunk,
a thread asks the member to hold the snapshot.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import suppress
from time import monotonic

from kvorum import errors
from kvorum._shared.window import HOLD_SECONDS
from kvorum.core.snapshot import SnapshotReader
from kvorum.sync.client import CANCEL_SECONDS, Client, snapshot_chunks


class Download:
    """One snapshot, over the connection of a client that does nothing else meanwhile. It must be closed.

    `timeout` limits the wait for each chunk but the first. Hold `calling` to make another request with the client.
    """

    def __init__(self, client: Client, timeout: float) -> None:
        self._client = client
        self._timeout = timeout
        self._reader = SnapshotReader(timeout)
        self._read_at = 0.0
        self._closed = threading.Event()
        self.calling = threading.Lock()

    @property
    def received_bytes(self) -> int:
        return self._reader.bytes

    @property
    def total_bytes(self) -> int:
        """The size of the snapshot. 0 until the first bytes have come."""
        return self._reader.total_bytes

    @property
    def is_complete(self) -> bool:
        """Whether the checksum has come, and is correct."""
        return self._reader.done

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks, and empty ones while the member has none ready. Raises KvorumError.

        The last chunk is the checksum, and is yielded only if it is correct.
        """
        chunks = snapshot_chunks(self._client, self._reader, self._timeout)
        threading.Thread(target=self._hold, name="kvorum-hold", daemon=True).start()
        while not self._reader.done:
            with self.calling:
                chunk = next(chunks)
                self._read_at = monotonic()
            yield chunk

    def close(self) -> None:
        """End the thread's requests, and ask the member to discard the snapshot if it is unfinished."""
        with self.calling, suppress(errors.KvorumError):  # the member also discards it when the connection ends
            self._closed.set()
            if request := self._reader.cancel_request():
                self._client.submit(request.method, request.payload)
                self._client.drive(CANCEL_SECONDS)

    def _hold(self) -> None:
        """Keep the member from discarding the snapshot while its download is paused. Runs in a thread until close()."""
        while not self._closed.wait(HOLD_SECONDS):
            with self.calling, suppress(errors.KvorumError):  # the next read reports a snapshot that is lost
                is_paused = monotonic() - self._read_at >= HOLD_SECONDS
                if is_paused and not self._closed.is_set() and (request := self._reader.hold_request()):
                    self._client.call(request._replace(timeout=self._timeout))
