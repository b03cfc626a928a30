"""Shows what has changed in a range, and puts the range back as it was (docs/develop/history.md).

    for difference in client.diff("config/", from_revision=41): ...

    with client.plan_undo("config/", to_revision=41) as plan:
        print(plan.counts)
        plan.apply()

kvorum.undo.aio has the same for the asyncio client.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Unpack

from kvorum import errors
from kvorum._client.interfaces import SyncClient
from kvorum._client.iterators import guarded
from kvorum._client.steps import run
from kvorum.txn import Key
from kvorum.undo.applying import Progress
from kvorum.undo.backups import Path
from kvorum.undo.plan import BasePlan, UndoOptions, target_of
from kvorum.undo.reading import LOOKUP_KEYS, Diff, look_up
from kvorum.undo.results import Action, Change, Conflict, Difference, UndoError

__all__ = ["Action", "Change", "Conflict", "Difference", "Plan", "UndoError", "UndoOptions"]


class Plan(BasePlan):
    """The writes that put a range back. Client.plan_undo() makes one. Close it, or use it in a `with`."""

    def __init__(self, client: SyncClient, state_file: Path | None) -> None:
        super().__init__(state_file)
        self._client = client

    def apply(self, *, skip_conflicts: bool = False, progress: Progress | None = None) -> None:
        """Make the writes. After any error, a new call continues where this one has stopped. A key that it
        has written, and that somebody has changed since, then counts as a conflict.

        Args:
          skip_conflicts: leave the keys that others have changed as they are, and continue.
          progress: called with the number of keys written and their total.
        Raises:
          Conflict: somebody else has changed a key of the range since the plan was made, or the plan lists a conflict.
        """
        run(self._client, self._apply(skip_conflicts, progress))

    def _with_present(self, changes: Iterable[Change]) -> Iterator[tuple[Change, bytes | None]]:
        """Yield each change with the value that it replaces.

        That value is None unless the change is an update, and also if the base revision has been compacted.
        """
        rest = iter(changes)
        while page := list(islice(rest, LOOKUP_KEYS)):
            keys = [change.key for change in page if change.action == "update"]
            try:
                found = run(self._client, look_up(keys, self.base_revision))
            except errors.Compacted:
                found = []
            values = {kv.key: kv.value for kv in found if kv is not None}
            for change in page:
                yield change, values.get(change.key)


def plan_undo(client: SyncClient, prefix: Key, **options: Unpack[UndoOptions]) -> Plan:
    target = target_of(prefix, options)
    plan = Plan(client, options.get("state_file"))
    run(client, plan._prepare(target, options.get("restart", False), options.get("check_writes", True)))
    return plan


@guarded
def differences(client: SyncClient, diff: Diff) -> Iterator[Difference]:
    while page := run(client, diff.page()):
        yield from page
