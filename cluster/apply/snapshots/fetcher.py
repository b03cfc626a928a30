"""Fetches a snapshot of the store from another member: the process that does it, and the apply process's side of it.

    apply ──spawn──▶ fetcher ──requests for pieces (pieces.py)──▶ the source's peer port
                        └──▶ store.next/ ──▶ store.ready/ (storage/snapshot/replacement.py)

The fetcher has a process of its own, so neither raft nor apply waits for the disk or the checksums.
`--snapshot-transfer-rate-bytes` bounds how many bytes a second it asks for. If it fails, the received files stay, and
the next fetcher resumes from them. They are removed if the member catches up without a snapshot.

The *source* is the member that sends the snapshot. store.next/ has the files while they arrive, and store.ready/ has a
complete snapshot that has not replaced the store yet.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cluster.apply.snapshots.catch_up import Progress
from cluster.apply.snapshots.pieces import Pieces, SourceFailed
from cluster.apply.snapshots.sender import HAVE_MAX
from cluster.apply.snapshots.transfers import Transfers, count_sync
from cluster.config.node import NodeConfig
from cluster.ipc import sockets
from cluster.ipc.peer_protocol import FETCH, HEAD, VERSION
from cluster.ipc.snapshot_sources import Source
from cluster.ipc.tickets import make_ticket
from cluster.runtime import log, memory_limit
from cluster.runtime.child import die_with_parent
from cluster.runtime.exits import describe
from cluster.runtime.spawning import spawn
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.poller import Poller
from storage.failpoint import hit
from storage.snapshot import damage, replacement
from storage.snapshot.checkpoint import copy_path, remove_copies
from storage.snapshot.replacement import Incoming, Rejected
from storage.snapshot.store_dir import auxiliary
from storage.state.membership import Contents

SILENCE_SECONDS = 10.0
"""The timeout of a request to the source, to which an election timeout is added.

The source responds within an election timeout, if only with an empty piece.
"""
READY_SECONDS = 120.0
"""The time that the source is given to flush its store and link the files."""
VERIFIED_BYTES_PER_SECOND = 20 << 20
"""The rate at which a source is assumed to verify its store. It extends the deadline for a piece.

A source of an earlier release holds back the end of a snapshot until it has read all its rows, also those of the files
that it does not send.
"""


class FetcherProcess:
    """Starts and observes the process that fetches a snapshot (cluster.apply.snapshots.catch_up.Fetcher).

    Use it from one thread only: the children die with their thread.
    """

    def __init__(self, config: NodeConfig, transfers: Transfers) -> None:
        self._config = config
        self._transfers = transfers
        self._store = Path(config.store_dir)
        self._process: subprocess.Popen[bytes] | None = None
        self._progress_fd = -1
        self._source = 0
        self.progress = Progress(0, 0)

    def start(self, source: Source, index: int) -> None:
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        words = [self._config.ipc("node.json"), source.member, source.url, index, writer]
        try:
            self._process = spawn(
                ["cluster.apply.snapshots.fetcher", *map(str, words)], inherit=writer, environment=dict(os.environ)
            )
        except OSError as error:
            log.warn(f"cannot start a process to fetch a snapshot: {error}")
            os.close(reader)
            return
        finally:
            os.close(writer)
        self._progress_fd = reader
        self._source = source.member
        self.progress = Progress(0, 0)
        self._transfers.fetching(source.member)

    def running(self) -> bool:
        if self._process is None:
            return False
        self._read_progress()
        if self._process.poll() is None:
            return True
        os.close(self._progress_fd)
        if self._process.returncode < 0:
            log.warn(f"the process that fetched a snapshot {describe(self._process.returncode)}")
        self._transfers.fetched(self._source, complete=self._process.returncode == 0)
        self._process = None
        return False

    def _read_progress(self) -> None:
        """Read the fetcher's "DONE TOTAL" lines, and keep the last one."""
        try:
            lines = os.read(self._progress_fd, 1 << 16).splitlines()
        except BlockingIOError:
            return
        if lines:
            done, total = lines[-1].split()
            self.progress = Progress(int(done), int(total))

    def ready(self) -> Contents | None:
        return replacement.ready(self._store)

    def discard(self) -> None:
        """Remove the ready snapshot. Its files are deleted in a thread, because that takes long for large ones.

        A member with a damaged store discards a snapshot only if it is too old for the log, and then needs another. In
        that case the files are kept, to shorten the next transfer.
        """
        replacement.discard(self._store, reuse=bool(damage.reported(self._store)))
        threading.Thread(target=replacement.remove_old, args=(self._store,), daemon=True).start()

    def abandon(self) -> None:
        """Remove the files of an interrupted transfer, if there are any.

        Their directory first gets the name of a temporary copy of the store, so a new transfer cannot race with the
        thread that removes it. After a crash, `replacement.recover` removes all such copies.
        """
        suffix = f"abandoned{time.monotonic_ns()}"
        try:
            auxiliary(self._store, "next").rename(copy_path(self._store, suffix))
        except FileNotFoundError:
            return
        except OSError as error:
            log.warn(f"cannot remove the files of an interrupted snapshot transfer: {error}")
            return
        log.info("this member needs no snapshot: removing the files of an interrupted transfer")
        threading.Thread(target=remove_copies, args=(self._store, suffix), daemon=True).start()


class PeerLink:
    """A connection to the source's peer port. It implements cluster.apply.snapshots.pieces.Link."""

    def __init__(self, config: NodeConfig, source: Source) -> None:
        self._poller = Poller()
        dealer = sockets.peer_request_socket(source.url, config.peer_tls, config.peer_network)
        self._socket = self._poller.add(dealer._replace(notify_disconnect=True))
        head = HEAD.pack(VERSION, FETCH, config.history_id, config.member_id, source.member)
        self._head = head + make_ticket(config.node_token)

    def send(self, call: int, request: pb.SnapshotRequest, deadline: float) -> None:
        record = wire.encode(Method.SNAPSHOT, Kind.CALL, 0, call, request.SerializeToString())
        while self._poller.send(self._socket, self._head, record):  # it returns an errno until it has sent the message
            self._wait(deadline, "no connection", ms_max=20)

    def receive(self, deadline: float) -> list[wire.Record]:
        self._wait(deadline, "it does not answer")
        records = []
        for head, *body in self._poller.take(self._socket)[0]:
            if len(head) != HEAD.size or HEAD.unpack(head)[:2] != (VERSION, FETCH) or len(body) != 1:
                raise SourceFailed("it has another version")
            records += wire.decode(body[0])
        return records

    def _wait(self, deadline: float, problem: str, ms_max: int = 1 << 30) -> None:
        """Wait for input, for at most `ms_max`.

        Raises SourceFailed if the deadline has passed or the connection is lost, because a snapshot cannot continue on
        a new connection. Its text is the reason why the connection was refused, if known; else `problem` for a timeout.
        """
        if self._poller.disconnected(self._socket):
            raise SourceFailed(self._poller.refusal(self._socket) or "the connection has ended")
        left = deadline - time.monotonic()
        if left <= 0:
            raise SourceFailed(self._poller.refusal(self._socket) or problem)
        self._poller.wait(1 << self._socket, min(int(left * 1000) + 1, ms_max))


class Reader:
    """Reads a snapshot from a source as a stream of bytes."""

    def __init__(self, config: NodeConfig, source: Source, request: pb.SnapshotRequest) -> None:
        silence_seconds = SILENCE_SECONDS + config.election_ms / 1000
        self._pieces = Pieces(PeerLink(config, source), time.monotonic, silence_seconds, request)
        self._rate = config.snapshot_transfer_rate_bytes
        self._held = b""
        self.store_bytes = 0
        """The size of the source's store, once it is known."""
        self._bytes = 0
        self._began = time.monotonic()

    def read(self, size_max: int) -> bytes:
        """Read up to `size_max` bytes. The source's data and its final checksum form one stream."""
        if not self._held:
            self._held = self._next()
        data = self._held[:size_max]
        self._held = self._held[size_max:]
        return data

    def _next(self) -> bytes:
        deadline = time.monotonic() + READY_SECONDS + self.store_bytes / VERIFIED_BYTES_PER_SECOND
        while time.monotonic() < deadline:
            blob = self._pieces.next()
            if blob:
                hit("fetcher.piece")
                self._bytes += len(blob)
                if self._rate:  # sleep until the average rate is down to the limit
                    time.sleep(max(0.0, self._began + self._bytes / self._rate - time.monotonic()))
                return blob
        raise SourceFailed("it has not begun to send the snapshot")


class ProgressReporter:
    """Reports the progress of the transfer to the apply process and the logger."""

    def __init__(self, fd: int, source: str) -> None:
        self._fd = fd
        self._source = source
        self._logged_tenth = 0
        self._next = 0.0
        self.last_piece_at = time.monotonic()

    def __call__(self, done: int, total: int) -> None:
        now = self.last_piece_at = time.monotonic()
        if now >= self._next:
            self._next = now + 0.1
            with suppress(BlockingIOError):  # the apply process is paused, and the pipe is full
                os.write(self._fd, f"{done} {total}\n".encode())
        tenth = 10 * done // total if total else 10
        if tenth > self._logged_tenth:
            self._logged_tenth = tenth
            log.info(f"snapshot from {self._source}: {10 * tenth} % of {total} bytes")


def request_for(config: NodeConfig, index: int, have: Sequence[str]) -> pb.SnapshotRequest:
    """The request for a snapshot that contains entry `index`, without the files in `have`."""
    if len(have) > HAVE_MAX:
        log.warn(f"a request names at most {HAVE_MAX} files, so {len(have) - HAVE_MAX} are fetched again")
    return pb.SnapshotRequest(member=config.member_id, applied=index, have=have[:HAVE_MAX])


def fetch(config: NodeConfig, source: Source, index: int, report: ProgressReporter) -> Contents:
    """Fetch a snapshot that contains entry `index`. Raises SourceFailed, Rejected, or OSError."""
    store = Path(config.store_dir)
    incoming = Incoming(store, is_damaged=bool(damage.reported(store)))
    request = request_for(config, index, incoming.have)
    reader = Reader(config, source, request)

    def received(done: int, total: int) -> None:
        reader.store_bytes = total
        report(done, total)

    return incoming.receive(reader.read, received)


def main(argv: Sequence[str]) -> int:
    """Run the fetcher process, which the apply process starts. Returns the exit code.

    Usage: `python -m cluster.apply.snapshots.fetcher NODE_JSON MEMBER URL INDEX FD`
    """
    die_with_parent()
    memory_limit.fit()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    config = NodeConfig.load(argv[0])
    source = Source(int(argv[1]), argv[2])
    index = int(argv[3])
    fd = int(argv[4])
    log.inherit(f"{config.name}/fetcher")
    log.info(f"fetching a snapshot from {source.url} that contains entry {index}")
    began = time.monotonic()
    report = ProgressReporter(fd, source.url)
    try:
        contents = fetch(config, source, index, report)
    except (SourceFailed, Rejected, OSError, wire.MalformedBatch) as error:
        log.warn(f"cannot fetch a snapshot from {source.url}: {error}")
        return 1
    count_sync(config.run_dir, time.monotonic() - report.last_piece_at)
    log.info(f"got the snapshot at entry {contents.index} in {time.monotonic() - began:.1f} s")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
