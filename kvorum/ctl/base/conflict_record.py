"""Remembers that a conflict has stopped an import, a copy or a move, so that a repetition with --skip-conflicts keeps
the other change.

A *conflict* is another client's change of a key after the command has made its *plan*, the list of its writes.

The record has no plan and no values. It is saved before the conflict is reported, and removed after a command for the
same keys has ended. A crash before it is saved is like any other interruption. After a crash before it is removed, the
next run with --skip-conflicts merely skips the changed keys again.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from kvorum._shared.filesystem import atomic_write
from kvorum.ctl.base import plans
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.temporary_plan import TemporaryPlan
from kvorum.undo.plan_file import refuse_foreign
from kvorum.undo.results import Conflict
from kvorum.undo.selection import Selection


class ConflictRecord:
    """The record of `command`, whose default path depends on `keys`."""

    def __init__(self, plan: TemporaryPlan, command: str, keys: Selection, state_file: str | None) -> None:
        self._plan = plan
        self._identity = f"{plan.cluster_id:x} {plan.source}"
        self._path = Path(f"{state_file or plans.state_file(command, plan.cluster_id, keys)}.conflict")
        if os.path.lexists(self._path):
            refuse_foreign(os.fspath(self._path))

    def save(self, conflict: Conflict, *, effect: str, way_round: str) -> str:
        """Record the conflict in the file. Returns a text that tells the user how to go on.

        `effect` says what a new plan does with the change, and `way_round` how to keep it if nothing can be recorded.
        """
        repeating = f"Repeating the command makes a new plan, which {effect}"
        record = {"import": self._identity, "revision": self._plan.base_revision, "key": conflict.key.hex()}
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with atomic_write(self._path) as file:
                file.write(json.dumps(record).encode())
        except OSError as error:
            return (
                f"{repeating}, also with --skip-conflicts, because {self._path} cannot be written: {error.strerror}. "
                f"To keep the change, {way_round}."
            )
        return f"{repeating}. To keep it, add --skip-conflicts."

    def skip_changes(self) -> None:
        """Make the plan skip the keys that others have changed since the same command stopped at a conflict.

        Does nothing if no such conflict is recorded.
        """
        if not os.path.exists(self._path):
            return
        try:
            record = json.loads(self._path.read_bytes())
            is_same = record["import"] == self._identity
            revision = int(record["revision"])
            key = bytes.fromhex(record["key"])
        except (OSError, ValueError, LookupError, TypeError) as error:
            raise Failure(
                Exit.IO, f"cannot read {self._path}: {error}. --restart overwrites the changes that it has recorded"
            ) from None
        if is_same:
            self._plan.skip_changes_after(revision, key)

    def remove(self) -> None:
        try:
            if os.path.exists(self._path):
                self._path.unlink(missing_ok=True)
        except OSError as error:
            warn(f"cannot remove {self._path}: {error.strerror}")
