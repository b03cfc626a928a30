"""The plan of an import: an undo's plan whose values come from a file instead of the past.

Private (docs/reference/python.md).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import islice

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum.recipes.steps import Steps, run
from kvorum.undo import Plan, batches, planning
from kvorum.undo.applying import Guarded
from kvorum.undo.plan_file import UNCHANGED, WRITES, Head, Row
from kvorum.undo.reading import Merge, Pages, Stream, newest
from kvorum.undo.results import Difference, UndoError, name
from kvorum.undo.selection import Selection

__all__: list[str] = []

_PAGE_KEYS = 1000


@dataclass(frozen=True)
class Wanted:
    """`values` are by their whole keys, in order. `prune` deletes the other keys of the prefix, except `spared`."""

    prefix: bytes
    values: dict[bytes, bytes]
    prune: bool = False
    overwrite_live: bool = False
    spared: frozenset[bytes] = frozenset()

    @cached_property
    def keys(self) -> Selection:
        """What an undo of the import selects. Without a prefix, that is no more than the file's keys need."""
        if self.prefix or self.prune or not self.values:
            return Selection(self.prefix)
        first, last = min(self.values), max(self.values)
        common = next((at for at, byte in enumerate(first) if byte != last[at]), len(first))
        return Selection(first[:common], exact=first == last)

    @cached_property
    def guarded(self) -> Guarded:
        """Without `prune`, the other keys of the prefix do not matter."""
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
        items = iter(self.values.items())

        def page() -> Steps[Iterable[pb.KeyValue] | None]:
            yield None
            return [pb.KeyValue(key=key, value=value) for key, value in islice(items, _PAGE_KEYS)] or None

        return page


class ImportPlan(Plan):
    """Its `source` is the checksum of what is wanted, and its `revision` is 0."""

    replaced_revision = 0
    """The base revision of an unfinished import whose plan this one has replaced, or 0."""

    def prepare(self, wanted: Wanted, restart: bool) -> None:
        """Resume the state file's plan if it has the same content and was confirmed. Otherwise make a new one."""
        self._guarded = wanted.guarded
        try:
            run(self._client, self._prepare_import(wanted, restart))
        except BaseException:
            self.close()
            raise

    @property
    def withheld(self) -> int:
        """The number of the file's keys that are not written because they have a live lease."""
        return self._file.count("action = 'lease-live' AND request_bytes")

    @property
    def writes_leased_keys(self) -> bool:
        return bool(self._file.count(f"lease AND action IN {WRITES}"))

    def _prepare_import(self, wanted: Wanted, restart: bool) -> Steps[None]:
        request_bytes = yield from self._request_bytes()
        header = yield from newest(wanted.guarded.start)
        head = self._file.head
        if head is not None and head.revision:
            raise UndoError(f"{self._file.path} is the state file of an undo: choose another with --state-file")
        if head is not None and head.started:
            is_same = (head.cluster_id, head.source) == (header.cluster_id, wanted.checksum)
            is_restored = header.revision < max(head.base_revision, head.last_revision)
            self.resumed = is_same and not is_restored and not restart
            if not self.resumed and (head.last_revision or head.pending):
                self.replaced_revision = head.base_revision
        if not self.resumed:
            yield from self._make(wanted, request_bytes)
        yield from self._find_limits(wanted.guarded.start, request_bytes)
        yield from self._check_transactions()

    def _make(self, wanted: Wanted, request_bytes_max: int) -> Steps[None]:
        for _ in range(planning.ATTEMPTS):
            header = yield from newest(wanted.guarded.start)
            self._file.clear()
            try:
                yield from self._add_rows(wanted, header.revision, request_bytes_max)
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

    def _add_rows(self, wanted: Wanted, revision: int, request_bytes_max: int) -> Steps[None]:
        if not wanted.values and not wanted.prune:
            return
        merge = Merge(wanted.pages(), Stream(wanted.guarded.start, wanted.guarded.end, revision).page)
        count = 0
        while pairs := (yield from merge.page()):
            rows, values = [], []
            for pair in pairs:
                if pair.old is None and not wanted.prune:
                    continue
                count += 1
                row = _row(count, pair, wanted)
                if row.request_bytes > request_bytes_max:
                    raise UndoError(
                        f"the key {name(row.key)} needs a transaction of {row.request_bytes:,} bytes, but the "
                        f"cluster's --max-request-bytes is {request_bytes_max:,}. Nothing was written"
                    )
                rows.append(row)
                if pair.old is not None and row.action in WRITES:
                    values.append((count, pair.old.value))
            self._file.add(rows, values)


def _row(id: int, pair: Difference, wanted: Wanted) -> Row:
    """An update keeps the key's lease. A key that a prune leaves to its lease's owner has no `request_bytes`."""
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
