"""The `make-mirror` command: copies keys to another cluster, and then replicates every change.

    all keys, as of one revision ──▶ puts ──▶ watch from the next revision on ──▶ transactions of whole revisions

The mirror goes through the source's states in order, but can skip some: revisions that arrive together are written in
one transaction if they change different keys. A revision is split only if it is too large for one transaction. Keys
that exist only at the destination are kept. Leases are not copied.
"""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby

import click

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import is_outage
from kvorum._shared.cli import progress
from kvorum.core.client_urls import Tls
from kvorum.ctl.base import passwords
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.base.parameter_types import Revision
from kvorum.ctl.base.protocols import Protocols
from kvorum.results import Event, PutEvent
from kvorum.sync.client import Client

REPORT_SECONDS = 30.0
READ_ATTEMPTS = 3
"""How many times in a row an outage may end the read of the source without a new key, before the initial copy fails."""
TXN_BYTES_MAX = 1 << 20
"""Size limit of a transaction with more than one operation. A node's request limit is 1.5 MiB."""
PROBE_TTL_SECONDS = 60


@click.command("make-mirror", cls=Command, short_help="Makes a mirror at the destination cluster")
@click.argument("words", nargs=-1, metavar="DESTINATION")
@click.option("--prefix", default="", help="Mirror only the keys with this prefix.")
@click.option(
    "--rev", default=0, type=Revision(), help="Skip the initial copy, and mirror the changes starting at this revision."
)
@click.option(
    "--max-txn-ops",
    default=128,
    type=click.IntRange(1),
    help="Maximum number of operations per transaction at the destination.  [default: 128]",
)
@click.option("--dest-prefix", default="", help="Replace --prefix with this prefix in the destination's keys.")
@click.option("--dest-cacert", default="", metavar="FILE", help="Like --cacert, for the destination.")
@click.option("--dest-cert", default="", metavar="FILE", help="Like --cert, for the destination.")
@click.option("--dest-key", default="", metavar="FILE", help="Like --key, for the destination.")
@click.option(
    "--dest-insecure-transport",
    is_flag=True,
    flag_value=True,
    default=True,
    help="Like --insecure-transport, for the destination.",
)
@click.option("--dest-user", default="", metavar="NAME[:PASSWORD]", help="Log in at the destination as this user.")
@click.option("--dest-password", default="", help="Like --password, for the destination.")
@click.option("--no-dest-prefix", is_flag=True, help="Strip --prefix from the destination's keys.")
@with_settings
def make_mirror(
    settings: Settings,
    words: tuple[str, ...],
    prefix: str,
    rev: int,
    max_txn_ops: int,
    dest_prefix: str,
    dest_cacert: str,
    dest_cert: str,
    dest_key: str,
    dest_insecure_transport: bool,
    dest_user: str,
    dest_password: str,
    no_dest_prefix: bool,
) -> None:
    """Copies the keys to another cluster, and then replicates every change until interrupted. DESTINATION is a
    comma-separated list of that cluster's endpoints, as for --endpoints. Prints the number of copied changes every
    30 seconds. Leases are not copied."""
    settings.ignore_format()
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "make-mirror takes one destination argument")
    if no_dest_prefix and dest_prefix:
        text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        raise Failure(Exit.BAD_ARGS, text)
    new_prefix = "" if no_dest_prefix else dest_prefix or prefix
    login = passwords.user(dest_user, dest_password, "Destination Password: ")
    tls = Tls(dest_cacert, dest_cert, dest_key)
    secured = tls != Tls() or not dest_insecure_transport
    options = settings.protocols.options._replace(tls=tls)
    protocols = Protocols(options, secured, secured, settings.protocols.has_curve)
    dest_settings = replace(settings, endpoints=words[0].split(","), protocols=protocols)
    with settings.connected() as source, dest_settings.client_of(login, dest_settings.endpoints) as destination:
        if new_prefix.startswith(prefix) and _is_same_cluster(source, destination):
            raise Failure(
                Exit.BAD_ARGS,
                "nothing was changed: the destination is the source's own cluster, so the mirror would copy its own "
                "writes forever. Name another cluster, or a --dest-prefix outside --prefix",
            )
        mirror = Mirror(source, destination, os.fsencode(prefix), os.fsencode(new_prefix), max_txn_ops)
        with mirror.reported():
            # Without --rev, copy all keys first, and follow from the revision after the copy's.
            mirror.follow(rev or mirror.copy() + 1)
    raise Failure(Exit.ERROR, "the watch at the source has ended")


def _is_same_cluster(source: Client, destination: Client) -> bool:
    """Whether both clients reach one cluster.

    Separate clusters with the same settings, as in two containers, have the same ID. So if the IDs are equal, this
    grants a lease at the destination, and looks for it at the source. After a crash, that lease expires.
    """
    if source.hello().header.cluster_id != destination.hello().header.cluster_id:
        return False
    lease = destination.lease_grant(PROBE_TTL_SECONDS, 1 + secrets.randbits(62)).ID
    is_shared = source.get_lease_info(lease, keys=False).grantedTTL > 0
    destination.revoke_lease(lease)
    return is_shared


class Mirror:
    """Copies the keys under a prefix from one cluster to another, and then their changes.

    `copied` counts the puts and deletions that the destination has confirmed.
    """

    def __init__(self, source: Client, destination: Client, prefix: bytes, new_prefix: bytes, ops_max: int) -> None:
        self._source = source
        self._destination = destination
        self._prefix = prefix
        self._new_prefix = new_prefix
        self._ops_max = ops_max
        self.copied = 0

    def copy(self) -> int:
        """Copy all keys. Returns the revision at which they were read."""
        key, end = txn.prefix_range(self._prefix)
        revision = self._source.get_response(key, count_only=True).header.revision
        with progress.task("Copying"):
            for part in self._parts(pb.RangeRequest(key=key, range_end=end, revision=revision)):
                self._write([txn.put(self._renamed(kv.key), kv.value)] for kv in part.kvs)
                progress.count(len(part.kvs), "keys")
        return revision

    def _parts(self, request: pb.RangeRequest) -> Iterator[pb.RangeResponse]:
        """Stream the range in parts. If the connection is lost, a new stream continues after the last key."""
        failures = 0
        while True:
            try:
                for part in self._source.stream(request):
                    yield part
                    if part.kvs:
                        request.key = part.kvs[-1].key + b"\0"
                        failures = 0
                return
            except errors.KvorumError as error:
                failures += 1
                if not is_outage(error) or failures == READ_ATTEMPTS:
                    raise

    def follow(self, revision: int) -> None:
        """Copy the changes from this revision on.

        Raises:
          Compacted: the source no longer has them.
        """
        responses, _ = self._source.watch_prefix_response(self._prefix, start_revision=revision)
        for response in responses:
            revisions = groupby(response.events, lambda event: event.mod_revision)
            self._write([self._operation(event) for event in events] for _, events in revisions)

    def _operation(self, event: Event) -> pb.RequestOp:
        key = self._renamed(event.key)
        return txn.put(key, event.value) if isinstance(event, PutEvent) else txn.delete(key)

    def _renamed(self, key: bytes) -> bytes:
        return self._new_prefix + key.removeprefix(self._prefix)

    def _write(self, revisions: Iterable[list[pb.RequestOp]]) -> None:
        for operations in transactions(revisions, self._ops_max):
            self._destination.transaction([], operations, [])
            self.copied += len(operations)

    @contextmanager
    def reported(self) -> Iterator[None]:
        """Print `copied` every REPORT_SECONDS while the context is active."""
        ended = threading.Event()

        def report() -> None:
            while not ended.wait(REPORT_SECONDS):
                print(self.copied, flush=True)

        threading.Thread(target=report, daemon=True).start()
        try:
            yield
        finally:
            ended.set()


def transactions(revisions: Iterable[list[pb.RequestOp]], ops_max: int) -> Iterator[list[pb.RequestOp]]:
    """Group whole revisions into transactions that respect the limits and change no key twice."""
    batch = list[pb.RequestOp]()
    keys = set[bytes]()
    size = 0
    for operations in revisions:
        changed = {_key(one) for one in operations}
        more = sum(one.ByteSize() for one in operations)
        # Begin a new transaction if this revision does not fit as a whole, or changes a key of the present one.
        if len(batch) + len(operations) > ops_max or size + more > TXN_BYTES_MAX or changed & keys:
            if batch:
                yield batch
            batch = []
            keys = set()
            size = 0
        for one in operations:
            if batch and (len(batch) == ops_max or size + one.ByteSize() > TXN_BYTES_MAX):  # a very large revision
                yield batch
                batch = []
                size = 0
            batch.append(one)
            size += one.ByteSize()
        keys |= changed
    if batch:
        yield batch


def _key(operation: pb.RequestOp) -> bytes:
    return operation.request_put.key or operation.request_delete_range.key
