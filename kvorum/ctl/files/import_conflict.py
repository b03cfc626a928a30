"""Remembers that a conflict has stopped an import, so that a repetition with --skip-conflicts keeps the other change.

A *conflict* is another client's change of a key after the import has made its *plan*, the list of its writes.

The record has no plan and no values. It is saved before the conflict is reported, and removed after an import of the
same keys has ended. A crash before it is saved is like any other interruption. After a crash before it is removed, the
next import with --skip-conflicts merely skips the changed keys again.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from kvorum._shared.filesystem import atomic_write
from kvorum.ctl.base import plans
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.files.importing import ImportPlan, Wanted
from kvorum.undo.plan_file import refuse_foreign
from kvorum.undo.results import Conflict

_OVERWRITES = "Repeating the command makes a new plan, which overwrites that change"


class ConflictRecord:
    def __init__(self, plan: ImportPlan, wanted: Wanted, state_file: str | None) -> None:
        self._plan = plan
        self._import = f"{plan.cluster_id:x} {wanted.checksum}"
        self._path = Path(f"{state_file or plans.state_file('import', plan.cluster_id, wanted.keys)}.conflict")
        if os.path.lexists(self._path):
            refuse_foreign(os.fspath(self._path))

    def save(self, conflict: Conflict) -> str:
        """Record the conflict in the file. Returns a text that tells the user how to go on."""
        record = {"import": self._import, "revision": self._plan.base_revision, "key": conflict.key.hex()}
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with atomic_write(self._path) as file:
                file.write(json.dumps(record).encode())
        except OSError as error:
            return (
                f"{_OVERWRITES}, also with --skip-conflicts, because {self._path} cannot be written: {error.strerror}. "
                "To keep the change, make it in the file too."
            )
        return f"{_OVERWRITES}. To keep it, add --skip-conflicts."

    def skip_changes(self) -> None:
        """Make the plan skip the keys that others have changed since the same import stopped at a conflict.

        Does nothing if no such conflict is recorded.
        """
        if not os.path.exists(self._path):
            return
        try:
            record = json.loads(self._path.read_bytes())
            is_same = record["import"] == self._import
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
