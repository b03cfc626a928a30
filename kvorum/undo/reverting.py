"""Makes the plan that takes back chosen revisions.

A watch replays what they have changed. For compacted ones, the states before and after them are compared instead.
As in git, content decides: a key is put back if it still has the value and the lease that the chosen revisions left,
and no other revision between them has given it anything but its content from before them. So changes can be taken back
one after the other, newest first.

The exception is a key to which a later revision has written the content that it already had. An undo never makes such
a write, so a client has set the value on purpose, and the key is a conflict.

The plan first creates keys, then updates, and then deletes. So the undo of a move puts each source back before it
touches the destination, and a crash between two transactions leaves every value in at least one place. If a
source is skipped, its destination stays. Only a watch shows moves: a backup is compared over whole runs of revisions.

A plan has a *row* for each key. An *effect* is the net change that the chosen revisions have made to one key. A
function that returns `Steps` is a generator, which yields requests and gets their responses (kvorum._client.steps).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import islice
from time import monotonic

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps, WatchOnce
from kvorum._shared.cli import progress
from kvorum.core.watch import WatchOptions
from kvorum.undo import backups, effects, planning
from kvorum.undo.backups import State
from kvorum.undo.effects import Effect, Effects, content
from kvorum.undo.plan_file import UNCHANGED, WRITES, PlanFile
from kvorum.undo.planning import Planner, Target
from kvorum.undo.reading import LOOKUP_KEYS, Merge, Stream, differs, look_up, newest
from kvorum.undo.results import Difference, UndoError
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection

WATCH_SECONDS = 10.0
"""How long to wait for a watch's response before a read checks that the cluster is still reachable.

The watch is then started again, with twice the time.
"""


def make(file: PlanFile, target: Target, parts: list[Selection], request_bytes_max: int) -> Steps[bool]:
    """Replace the content of `file` with a plan that takes back the revisions `target.reverted`.

    `parts` are the parts of the target's keys that the user may read. The net change of each key is collected first:
    from the backup for compacted revisions, and from a watch for the others. Then it is compared with the present key.

    Returns whether the revisions have written a key in `parts`. A backup does not show a key that a run of them has
    created and deleted again.
    """
    chosen = target.reverted
    assert chosen is not None
    for _ in range(planning.ATTEMPTS):
        header = yield from newest(parts[0].start, chosen.last)
        archived = yield from _archived_spans(target, chosen, parts)
        file.clear()
        with ExitStack() as stack:
            net_changes = stack.enter_context(effects.temporary())
            state = (yield from _open(stack, target, chosen.first - 1)) if archived else None
            planner = Planner(file, target, chosen.first - 1, header, state, request_bytes_max)
            try:
                yield from planner.check_backup()
                for first, last in archived:
                    yield from _compare(net_changes, target, first, last, state if first == chosen.first else None)
                if in_cluster := chosen.spans[len(archived) :]:
                    seen: set[int] = set()
                    for part in parts:
                        seen |= yield from _replay(net_changes, part, Revisions(in_cluster), target.only_deletions)
                    if parts != [target.keys]:  # the user may read only some of the keys
                        _refuse_hidden(chosen, seen)
                    net_changes.find_moves()
                yield from _add_rows(file, planner, iter(net_changes), chosen, header.revision)
            except errors.Compacted:
                continue
            planner.save()
            return net_changes.has_writes
    raise UndoError("the cluster compacts its history faster than the revisions can be read")


def _archived_spans(target: Target, chosen: Revisions, parts: list[Selection]) -> Steps[list[tuple[int, int]]]:
    """The runs of consecutive chosen revisions, as (first, last), that must be read from the backup.

    They are the compacted ones, or all with `target.only_backup`. Raises Compacted if there is no backup.
    """
    spans = []
    for first, last in chosen.spans:
        if not target.only_backup and not (yield from planning.is_compacted(parts[0].start, first - 1)):
            break
        if target.backup is None:
            raise planning.needs_backup(first - 1)
        if parts != [target.keys]:  # the readable parts can lack keys that are compacted
            raise errors.PermissionDenied(
                f"{errors.PermissionDenied.text}: with a backup, give a KEY or a --prefix that the user may read"
            )
        spans.append((first, last))
    return spans


def _open(stack: ExitStack, target: Target, revision: int) -> Steps[State]:
    state = yield from planning.open_backup(stack, target, *target.keys.range, revision)
    if state.revision != revision:
        raise UndoError(f"the backup has revision {state.revision} in place of {revision}")
    return state


def _compare(found: Effects, target: Target, first: int, last: int, before: State | None) -> Steps[None]:
    """Add to `found` what the revisions `first` to `last` have changed, by comparing the states before and after them.

    `before` is the backup's state at revision `first - 1`, if the caller has already opened it.
    """
    with ExitStack() as stack:
        before = before or (yield from _open(stack, target, first - 1))
        if target.only_backup or (yield from planning.is_compacted(target.keys.start, last)):
            after = backups.pages((yield from _open(stack, target, last)))
        else:
            after = Stream(*target.keys.range, last).page
        merge = Merge(backups.pages(before), after)
        while pairs := (yield from merge.page()):
            found.add(pair for pair in pairs if _is_written(pair))


def _is_written(pair: Difference) -> bool:
    return pair.old is None or pair.new is None or pair.old.mod_revision != pair.new.mod_revision or differs(pair)


def _replay(found: Effects, keys: Selection, chosen: Revisions, only_deletions: bool) -> Steps[set[int]]:
    """Add to `found` what the chosen revisions have changed in `keys`, or only deleted, as a watch reports it.

    Returns the chosen revisions that have written any of the keys. Each watch is used for one response, so long gaps
    between the chosen revisions are not read.
    """
    seen: set[int] = set()
    start, end = keys.range
    seconds = WATCH_SECONDS
    reached = 0
    while (revision := chosen.next_from(reached + 1)) is not None:
        options: WatchOptions = {"start_revision": revision, "prev_kv": True}
        if not keys.exact:
            options["range_end"] = end
        if only_deletions:
            options["filters"] = ["noput"]
        response = yield WatchOnce(start, monotonic() + seconds, options, requests_progress=True)
        if response is None:  # a timeout: the read raises if the cluster is unreachable
            yield from newest(start)
            seconds *= 2
            continue
        events = [event for event in response._wire if event.kv.mod_revision in chosen]
        found.add(map(_change, events))
        found.note_events(events)
        progress.count(len(events), "changes read")
        seen.update(event.kv.mod_revision for event in events)
        reached = max(reached, response.revision)
    return seen


def _refuse_hidden(chosen: Revisions, seen: set[int]) -> None:
    """Raise PermissionDenied if a chosen revision is missing from `seen`, the revisions that changed a readable key."""
    for first, last in chosen.spans:
        for revision in range(first, last + 1):
            if revision not in seen:
                raise errors.PermissionDenied(
                    f"{errors.PermissionDenied.text}: revision {revision} changed no selected key that the user may "
                    "read. Leave it out, or give a KEY or a --prefix that the user may read"
                )


def _change(event: pb.Event) -> Difference:
    """The key of a watch event, with its states before and after it. Raises Compacted if the former is lost."""
    new = None if event.type == pb.Event.DELETE else event.kv
    if event.HasField("prev_kv"):
        return Difference(event.kv.key, event.prev_kv, new)
    if new is None or new.version != 1:  # a watch leaves out a previous value that has been compacted
        raise errors.Compacted
    return Difference(new.key, None, new)


def _repeated(kvs: list[pb.KeyValue], chosen: Revisions) -> Steps[set[bytes]]:
    """The keys whose newest write is not a chosen revision, and has put the value and lease that they already had.

    A key also counts if the history before that write is compacted, because such a write then cannot be ruled out.
    """
    by_revision: dict[int, list[pb.KeyValue]] = defaultdict(list)
    for kv in kvs:
        if kv.mod_revision not in chosen and kv.version > 1:
            by_revision[kv.mod_revision].append(kv)
    repeated: set[bytes] = set()
    for revision, written in by_revision.items():
        keys = [kv.key for kv in written]
        try:
            previous = yield from look_up(keys, revision - 1)
        except errors.Compacted:
            repeated.update(keys)
        else:
            repeated.update(new.key for old, new in zip(previous, written, strict=True) if content(old) == content(new))
    return repeated


def _add_rows(
    file: PlanFile, planner: Planner, found: Iterator[Effect], chosen: Revisions, base_revision: int
) -> Steps[None]:
    """Add a row to the plan for each effect that is to be taken back. A key that has changed again is a conflict."""
    count = 0
    while page := list(islice(found, LOOKUP_KEYS)):
        rows = []
        values = []
        moves = []
        kvs = yield from look_up([effect.key for effect in page], base_revision)
        pairs = list(zip(page, kvs, strict=True))
        repeated = yield from _repeated([kv for effect, kv in pairs if kv and content(kv) == effect.after], chosen)
        for effect, present in pairs:
            count += 1
            before = None if effect.before is None else pb.KeyValue.FromString(effect.before)
            row = yield from planner.row(count, Difference(effect.key, before, present))
            # A later change is no conflict if the key is already as before, or is skipped anyway for its ended lease.
            has_changed = content(present) != effect.after and row.action not in (UNCHANGED, "lease-ended")
            # `is_mixed`: between two chosen revisions, another one gave the key a content other than its original one.
            if effect.is_mixed or has_changed or (effect.key in repeated and row.action in WRITES):
                row = row._replace(action="conflict")
            if row.action != UNCHANGED:
                row = row.staged()
                rows.append(row)
                values.append((row.id, before.value if before else b""))
                if effect.source is not None:
                    moves.append((effect.source, row.id))
        file.add(rows, values)
        file.add_moves(moves)
    file.keep_destinations(file.rows(f"action NOT IN {WRITES}"))
