"""Shows which keys `migrate --overwrite` would destroy in the target, and asks. Values are never shown."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum._shared.cli import progress
from kvorum._shared.printable import printable
from kvorum.ctl.base import advice, plans
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.key_selection import prefix_words
from kvorum.ctl.migration.pages import KEY
from kvorum.ctl.migration.prefixes import count_keys, named
from kvorum.ctl.migration.scope import Loss, Range, losses
from kvorum.ctl.migration.stores import Store
from kvorum.undo.selection import Selection
from kvorum.wire import Method


def approve(source: Store, target: Store, ranges: list[Range], *, yes: bool) -> None:
    """Return if the copy destroys nothing, or if the user agrees. Otherwise raise Failure."""
    revision = target.call(Method.RANGE, pb.RangeRequest(key=KEY)).header.revision
    plan: list[Loss] = []
    for keys in ranges:
        with progress.clock("Planning"):
            lost = list(losses(source, target, keys))
        if lost:
            _refuse_slips(source, keys, lost)
        plan += lost
    if not plan:
        return
    _show(plan, target)
    if yes:
        return
    plans.confirm()
    # The question may have waited for long. Only the source's changes of that time belong to the copy.
    planned = {loss.key for loss in plan}
    with progress.clock("Checking the plan"):
        for keys in ranges:
            for loss in losses(source, target, keys):
                if loss.key not in planned and loss.mod_revision > revision:
                    raise Failure(
                        Exit.ERROR,
                        f"nothing was changed: the target's key {printable(loss.key)} was written after the plan",
                    )


def _refuse_slips(source: Store, keys: Range, lost: list[Loss]) -> None:
    """Raise Failure if these losses come from a prefix without its slash, or from a source without any key."""
    if neighbour := next(Selection(keys.prefix).neighbours(loss.key for loss in lost), None):
        option = " ".join(map(advice.quoted, prefix_words(keys.prefix + b"/")))
        raise Failure(
            Exit.BAD_ARGS,
            f"nothing was changed: {named(keys.prefix)} does not end with a separator, so --overwrite would change "
            f"keys such as {printable(neighbour)}. End the prefix with its separator, as in {option}. To replace those "
            "keys too, delete them in the target first",
        )
    if not keys.left_at and not count_keys(source, keys.prefix):
        raise Failure(
            Exit.BAD_ARGS,
            f"nothing was changed: {source.name} has no key in {named(keys.prefix)}, so --overwrite would only delete. "
            "Check the direction, the URL and the prefix",
        )


def _show(plan: list[Loss], target: Store) -> None:
    print(f"Plan for the keys of {target.name}:")
    totals = []
    for action in ("update", "delete"):
        keys = [loss.key for loss in plan if loss.action == action]
        for key in keys[: plans.SHOWN_KEYS]:
            print(f"  {action} {printable(key)}")
        if len(keys) > plans.SHOWN_KEYS:
            print(f"  ... and {len(keys) - plans.SHOWN_KEYS} more")
        totals.append(f"{len(keys)} to {action}")
    print(f"{', '.join(totals)}. The source's other keys and its later changes are copied too.", flush=True)
