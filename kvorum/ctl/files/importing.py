"""The plan of an import: an undo's plan whose values come from a file instead of the past.

The plan is temporary. A crash is harmless at any point, because the next import compares the file with the cluster
again, and so writes what is still missing.

A *plan* has a *row* for each key, with the action to take on it. The rows are kept in the *plan file* (`_file`),
whereas "the file" is the imported one. A function that returns `Steps` is a generator that yields requests and receives
their responses (kvorum._client.steps).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import islice

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps, run
from kvorum.ctl.base.temporary_plan import TemporaryPlan
from kvorum.undo import batches, planning
from kvorum.undo.applying import Guarded
from kvorum.undo.plan_file import UNCHANGED, WRITES, Head, Row
from kvorum.undo.reading import LOOKUP_KEYS, Merge, Pages, Stream, look_up, newest
from kvorum.undo.results import Difference, UndoError, name
from kvorum.undo.selection import Selection

_PAGE_KEYS = 1000


@dataclass(frozen=True)
class Wanted:
    """The state that an import is to bring about.

    `values` maps the file's keys, with `prefix` before each, to their values, in key order. With `prune`, the other
    keys below the prefix are deleted, except those in `spared`. Keys that have a lease are updated or deleted only with
    `overwrite_live`.
    """

    prefix: bytes
    values: dict[bytes, bytes]
    prune: bool = False
    overwrite_live: bool = False
    spared: frozenset[bytes] = frozenset()

    @cached_property
    def keys(self) -> Selection:
        """A selection that contains every key that the import writes.

        Without a prefix, it is the narrowest one that covers the file's keys.
        """
        if self.prefix or self.prune or not self.values:
            return Selection(self.prefix)
        first, last = min(self.values), max(self.values)
        # The common prefix of the lowest and the highest key is common to all keys.
        common = next((at for at, byte in enumerate(first) if byte != last[at]), len(first))
        return Selection(first[:common], exact=first == last)

    @property
    def start(self) -> bytes:
        """The import's first key, for requests that need a key which the user may read."""
        return next(iter(self.values), self.keys.start)

    @cached_property
    def guarded(self) -> Guarded:
        """The keys whose change is a conflict: the whole prefix with `prune`, and otherwise only the file's keys."""
        if self.prune or not self.values:
            return Guarded(*txn.prefix_range(self.prefix), only_planned=not self.prune)
        return Guarded(min(self.values), max(self.values) + b"\0", only_planned=True)

    @cached_property
    def checksum(self) -> str:
        checksum = hashlib.sha256(repr((self.prune, self.overwrite_live, sorted(self.spared))).encode())
        for key, value in self.values.items():
            checksum.update(b"%d %d %b%b" % (len(key), len(value), key, value))
        return checksum.hexdigest()

    def pages(self) -> Pages:
        """A function whose steps return the file's next _PAGE_KEYS keys and values, or None after the last."""
        items = iter(self.values.items())

        def page() -> Steps[Iterable[pb.KeyValue] | None]:
            yield None  # makes this a generator of steps; it sends no request, and is only a cancellation point
            return [pb.KeyValue(key=key, value=value) for key, value in islice(items, _PAGE_KEYS)] or None

        return page


class ImportPlan(TemporaryPlan):
    """The plan of an import."""

    def prepare(self, wanted: Wanted, *, dry_run: bool = False) -> None:
        """Make the plan, by comparing the file with the cluster. After an error, the plan is closed.

        Unless `dry_run` is set, this also checks that the user may make every write.
        """
        try:
            run(self._client, self._prepare_import(wanted, dry_run))
        except BaseException:
            self.close()
            raise

    @property
    def withheld(self) -> int:
        """The number of the file's keys that are not written because they have a live lease."""
        return self._file.count("action = 'lease-live' AND request_bytes")

    def pruned_keys(self) -> Iterator[bytes]:
        return (row.key for row in self._file.rows("action = 'delete'"))

    def _prepare_import(self, wanted: Wanted, dry_run: bool = False) -> Steps[None]:
        """Make the plan, find the cluster's request limits, and check that every write fits.

        Unless `dry_run` is set, also check that every write is permitted.
        """
        self._guarded = wanted.guarded
        yield from self._make(wanted)
        reported_bytes = yield from self._find_request_limits(wanted.start)
        if row := self._largest_oversized():
            limit = reported_bytes or "lower"
            raise UndoError(
                f"the key {name(row.key)} needs a transaction of {row.request_bytes} bytes, but the "
                f"cluster's --max-request-bytes is {limit}. Nothing was written"
            )
        yield from self._check_transactions(check_writes=not dry_run)

    def _make(self, wanted: Wanted) -> Steps[None]:
        """Fill the plan file by comparing `wanted` with the newest revision. Starts again if that gets compacted."""
        for _ in range(planning.ATTEMPTS):
            header = yield from newest(wanted.start)
            self._file.clear()
            try:
                yield from self._add_rows(wanted, header.revision)
            except errors.Compacted:
                continue
            head = Head(
                header.cluster_id,
                wanted.keys.encode(),
                revision=0,
                base_revision=header.revision,
                detach=False,
                source=wanted.checksum,
                verified=True,
                overwrite_live=wanted.overwrite_live,
            )
            self._file.save(head)
            return
        raise UndoError("the cluster compacts its history faster than the range can be read: try a longer prefix")

    def _add_rows(self, wanted: Wanted, revision: int) -> Steps[None]:
        """Add a row to the plan for each key of the file, and with `prune` for each other stored key at `revision`."""
        if not wanted.values and not wanted.prune:
            return
        merge = Merge(wanted.pages(), _present(wanted, revision))
        count = 0
        while pairs := (yield from merge.page()):
            rows = []
            values = []
            for pair in pairs:
                if pair.old is None and not wanted.prune:  # a stored key that the file lacks
                    continue
                count += 1
                row = _row(count, pair, wanted)
                rows.append(row)
                if pair.old is not None and row.action in WRITES:
                    values.append((count, pair.old.value))
            self._file.add(rows, values)


def _present(wanted: Wanted, revision: int) -> Pages:
    """The pages of the stored keys that the import is compared with, at `revision`.

    One range is the fastest to read. If the user may not read the keys between the file's, each key is looked up.
    """
    stream = Stream(wanted.guarded.start, wanted.guarded.end, revision)
    unread: Iterator[bytes] | None = None  # the keys that remain to be looked up, once the range has been denied

    def page() -> Steps[Iterable[pb.KeyValue] | None]:
        nonlocal unread
        if unread is None:
            try:
                return (yield from stream.page())
            except errors.PermissionDenied:
                if wanted.prune:
                    raise
                unread = (key for key in wanted.values if key >= stream.start)
        if not (keys := list(islice(unread, LOOKUP_KEYS))):
            return None
        return list(filter(None, (yield from look_up(keys, revision))))

    return page


def _row(id: int, pair: Difference, wanted: Wanted) -> Row:
    """The plan's row for one key. `pair.old` is the key in the file, and `pair.new` the stored key.

    An update keeps the key's lease. Unless `overwrite_live` is set, a key with a lease is skipped as "lease-live". If
    the file lacks such a key, its `request_bytes` is 0, so that ImportPlan.withheld does not count it.
    """
    key, in_file, present = pair
    if present is None:
        assert in_file is not None
        size = batches.request_bytes(key, in_file.value, 0, 0)
        return Row(id, key, "create", 0, 0, False, size, 0)
    action = "update" if in_file is not None else "delete"
    row = Row(id, key, action, present.mod_revision, present.lease, False, 0, present.ByteSize())
    if key in wanted.spared or (in_file is not None and in_file.value == present.value):
        return row._replace(action=UNCHANGED)
    size = batches.request_bytes(key, in_file.value if in_file is not None else None, row.mod_revision, row.lease)
    if row.lease and not wanted.overwrite_live:
        return row._replace(action="lease-live", request_bytes=size if in_file is not None else 0)
    return row._replace(request_bytes=size)
