"""Finds the plans of this user's unfinished undos, and records in them which writes a later undo has taken back.

Otherwise, a resumed plan would treat those keys as changed by another client.

Such a plan is in the state directory, or has a symbolic link there if --state-file has named another place.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvorum import errors
from kvorum._client.steps import run
from kvorum.ctl.base.errors import note, warn
from kvorum.ctl.base.plans import state_directory
from kvorum.ctl.history.reopening import reopen
from kvorum.undo import Plan
from kvorum.undo.plan_file import InUse, PlanFile
from kvorum.undo.revisions import Revisions


@contextmanager
def linked(state_file: str, cluster_id: int) -> Iterator[None]:
    """Create a symbolic link to `state_file` in the state directory, so that report_revert() finds the plan.

    After the block, the link is removed if the file is gone. If the link cannot be created, the plan does not learn of
    writes that are taken back, and treats them as another client's changes.
    """
    target = os.path.abspath(state_file)
    digest = hashlib.sha256(os.fsencode(target)).hexdigest()[:16]
    link = state_directory() / f"undo-{cluster_id:x}-link-{digest}.db"
    with suppress(OSError):
        link.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        link.symlink_to(target)
    try:
        yield
    finally:
        if not os.path.exists(target):
            with suppress(OSError):
                link.unlink()


def report_revert(revert: Plan, reverted: Revisions) -> None:
    """Record in each unfinished plan which of its writes `revert` has taken back so far."""
    if not revert.last_revision:
        return
    try:
        paths = list(state_directory().glob(f"undo-{revert._head.cluster_id:x}-*.db"))
    except OSError:  # with --state-file, the user needs no access to the state directory
        return
    for path in paths:
        try:
            if count := _report_to(path.resolve(), revert, reverted):
                note(
                    f"the unfinished undo would write {count} of these keys again. Its plan holds values, so unless "
                    f"you want to repeat it, delete {path.resolve()}"
                )
        except InUse, FileNotFoundError:
            pass  # that undo is running (it may be `revert` itself), or has ended
        except (errors.KvorumError, OSError) as error:
            warn(f"if you resume the undo in {path}, it may take these writes for another client's: {error}")


def _report_to(path: Path, revert: Plan, reverted: Revisions) -> int:
    """Mark the writes that `revert` has taken back as unwritten in the plan at `path`. Returns their number."""
    if not path.stat().st_size or str(path) == os.path.realpath(revert._file.path):
        return 0  # an empty file is being created, and a lock would make its command fail
    file = PlanFile(path)
    try:
        if file.head is None or file.head.cluster_id != revert._head.cluster_id:
            return 0
        return run(revert._client, reopen(file, revert._file, reverted))
    finally:
        # A plan that was never started has nothing to resume.
        file.close(remove=file.head is not None and not file.head.started)
