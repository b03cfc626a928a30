"""The page that reviews a deletion, a copy, a move or an undo. The plan is kept, so that what was shown is applied.

    shown ──confirm──▶ running ──▶ done
                        ▲   └────▶ stopped ─┐
                        └──────confirm──────┘

A *plan* (kvorum.undo) lists the writes that the action would make. The user sees it first, and then confirms it.

An *epoch* is a value that changes whenever the cluster may have been restored (kvorum.ctl.console.context).

The rules about conflicts and leases are those of kvorum.undo.
"""

from __future__ import annotations

import hashlib
import secrets
import threading
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from flask import redirect, render_template, request
from flask.typing import ResponseReturnValue

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import run
from kvorum.ctl.console.context import Console, console, epoch, folder_of, link, parameters_of, raw
from kvorum.ctl.console.deleting import DeletionPlan
from kvorum.ctl.copying.planning import TransferPlan
from kvorum.ctl.copying.transfer import Transfer
from kvorum.ctl.values.difference import Row, difference
from kvorum.undo import Change, Conflict, Plan
from kvorum.undo.plan_file import WRITES
from kvorum.undo.reading import look_up
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection

REVIEWS_MAX = 8
KEYS_OF_AN_ACTION = 25
WAIT_SECONDS = 2.0
"""How long a confirmation waits for its plan to be applied. After that, the page shows the progress."""


class Entry(NamedTuple):
    change: Change
    value: bytes
    """The key's present value, or the new one if the change creates the key."""
    lines: list[Row]


@dataclass
class Review:
    """A plan that was shown to the user, and the state of its execution.

    `reverted` are the revisions that an undo takes back. `moment` is the time of the first of them, or of the revision
    to which the undo returns. With `only_deletions`, the puts of those revisions stay.
    """

    plan: Plan
    keys: Selection
    reverted: Revisions | None = None
    moment: float | None = None
    only_deletions: bool = False
    id: str = field(default_factory=lambda: secrets.token_hex(8))
    made_at: float = field(default_factory=time.time)
    epoch: Hashable = None
    shown_keys: list[bytes] = field(default_factory=list)
    shown_digest: bytes = b""
    worker: threading.Thread | None = None
    progress: tuple[int, int] = (0, 0)
    error: Exception | None = None
    may_have_written: bool = False

    @property
    def is_deletion(self) -> bool:
        return isinstance(self.plan, DeletionPlan)

    @property
    def transfer(self) -> Transfer | None:
        """What is asked for, if the plan is a copy or a move. `keys` then are its source."""
        return self.plan.transfer if isinstance(self.plan, TransferPlan) else None

    @property
    def is_running(self) -> bool:
        return self.worker is not None and self.worker.is_alive()

    @property
    def neighbour(self) -> bytes | None:
        """The first key that the plan changes only because its prefix lacks a slash, or None."""
        if self.transfer:  # its form has asked about that
            return None
        return next(self.keys.neighbours(self.plan._unwritten_keys()), None)

    @property
    def parameters(self) -> dict[str, Any]:
        """The URL parameters that make the same plan again."""
        if transfer := self.transfer:
            options = {"overwrite": int(transfer.overwrite), "force": int(transfer.force)}
            return {**parameters_of(self.keys), "to": transfer.destination, **options}
        target = {"change": self.reverted} if self.reverted else {"rev": self.plan.revision}
        return {**parameters_of(self.keys), **target, "deletions": int(self.only_deletions)}

    def apply(self, shared: Console, skip_conflicts: bool) -> None:
        def note(done: int, total: int) -> None:
            self.progress = (done, total)

        try:
            # The user has seen the plan's conflicts, so those keys are skipped. A new conflict still stops the plan,
            # unless `skip_conflicts` is set.
            self.plan._accept_known_conflicts()
            self.plan.apply(skip_conflicts=skip_conflicts, progress=note)
        except Exception as error:  # _state() shows or raises it
            self.error = error
            self.may_have_written |= isinstance(error, errors.Ambiguous)
        shared.throttle.clear()


_reviews: dict[str, Review] = {}
_lock = threading.Lock()
"""The lock for `_reviews` and their plans. While a plan is being applied, only its worker thread may use it."""


def is_applying() -> bool:
    """Whether a confirmed plan is still being written."""
    # Without the lock, whose holder may be waiting for the cluster.
    return any(review.is_running for review in list(_reviews.values()))


def respond(make: Callable[[], Review]) -> ResponseReturnValue:
    """Handle a request for the review page. A POST confirms the plan that the URL names. A GET shows that plan's state,
    or else a new plan from `make`."""
    id = raw("plan").decode("latin-1")
    if request.method == "POST":
        _confirm(id, skip_conflicts=bool(raw("skip")), accepts_rewrites=bool(raw("rewritten")))
        return redirect(f"?{request.query_string.decode('latin-1')}", 303)
    return _state(id, make) or _show(make)


def _show(make: Callable[[], Review], changed: str = "") -> str:
    """Make a new plan, keep it, and render its page. `changed` says why the user is asked again."""
    # Take the epoch first, so that _confirm() also notices a restore that happens while the plan is made.
    began_in = epoch()
    review = make()
    review.epoch = began_in
    try:
        changes = review.plan._first_changes(KEYS_OF_AN_ACTION)
        review.shown_keys = [change.key for change in changes]
        found = _read_shown(review)
        review.shown_digest = _digest(found)
        page = _page(review, entries=_entries(changes, found), changed=changed)
    except BaseException:
        review.plan.close()
        raise
    with _lock:
        _reviews[review.id] = review
        # Keep the running plans, and the newest REVIEWS_MAX of the others.
        for old in [kept for kept in _reviews.values() if not kept.is_running][:-REVIEWS_MAX]:
            _reviews.pop(old.id).plan.close()
    return page


def _confirm(id: str, *, skip_conflicts: bool, accepts_rewrites: bool) -> None:
    """Apply the plan with this ID in a thread, and wait up to WAIT_SECONDS for it.

    Does nothing if the plan is no longer kept, is running, or has succeeded. If the cluster may have been restored and
    no longer has the state that was shown, the plan is discarded instead.
    """
    present = epoch()
    with _lock:
        review = _reviews.get(id)
        if review is None or review.is_running or (review.worker and not review.error):
            return
        if review.epoch != present and not _has_same_base(review):
            _reviews.pop(id).plan.close()
            return
        if isinstance(review.plan, DeletionPlan):
            # The user's choice to delete the listed keys even if their values have changed since.
            review.plan.accepts_rewrites = accepts_rewrites
        review.error = None
        review.progress = (0, review.plan.remaining)
        review.worker = threading.Thread(target=review.apply, args=(console(), skip_conflicts), daemon=True)
        review.worker.start()
    review.worker.join(WAIT_SECONDS)


def _has_same_base(review: Review) -> bool:
    """Whether the cluster, read at the revision at which the plan was made, still has the keys and values that the user
    was shown. The plan's own revision checks are not enough, because a restored cluster can have other values at the
    same revisions."""
    try:
        if not run(console().client, review.plan._fits_cluster()):
            return False
        return _digest(_read_shown(review)) == review.shown_digest
    except errors.Compacted:
        return False


def _read_shown(review: Review) -> list[pb.KeyValue | None]:
    return run(console().client, look_up(review.shown_keys, review.plan.base_revision))


def _digest(found: list[pb.KeyValue | None]) -> bytes:
    digest = hashlib.sha256()
    for kv in filter(None, found):
        digest.update(kv.SerializeToString())
    return digest.digest()


def _state(id: str, make: Callable[[], Review]) -> ResponseReturnValue | None:
    """The response for a confirmed plan: its progress, a redirect to its result, or its error. None if the plan is no
    longer kept, or was not confirmed.

    If a deletion has met a conflict before it wrote anything, a new plan from `make` is shown instead.
    """
    with _lock:
        review = _reviews.get(id)
        if review is None or review.worker is None:
            return None
        if review.is_running:
            return render_template("progress.html", review=review), {"Refresh": "1"}
        error = review.error
        if error is None:
            return redirect(_outcome(review), 303)
        if not isinstance(error, errors.KvorumError):
            raise error
        is_conflict = isinstance(error, Conflict)
        if not (review.is_deletion and is_conflict) or review.plan.last_revision or review.may_have_written:
            return _page(review, error=error, is_conflict=is_conflict, written=_undoable(review.plan)), 409
    return _show(make, error.text), 409


def _page(review: Review, **more: Any) -> str:
    return render_template("review.html", review=review, plan=review.plan, keys=review.keys, **more)


def _entries(changes: list[Change], found: list[pb.KeyValue | None]) -> list[Entry]:
    entries = []
    for change, kv in zip(changes, found, strict=True):
        lines = difference(kv.value, change.value) if kv and change.action == "update" else []
        entries.append(Entry(change, kv.value if kv else change.value, lines))
    return entries


def _undoable(plan: Plan) -> Revisions | None:
    """The revisions that the plan has written, if an undo can take back any of that."""
    written = plan.written_revisions
    return Revisions.of(written) if written and plan._is_reversible and not console().is_etcd else None


def _outcome(review: Review) -> str:
    """The URL to show after the plan is applied: the page of its keys, with a notice about the result."""
    plan = review.plan
    keys = review.keys
    counts = plan.counts
    count = sum(counts.get(action, 0) for action in WRITES)
    notice: dict[str, Any] = {f"undo_{name}": value for name, value in parameters_of(plan._keys).items()}
    notice.update(skipped=sum(counts.values()) - count, applied=1, written=_undoable(plan))
    if isinstance(plan, TransferPlan):
        target = plan.transfer.target
        notice["moved" if plan.transfer.is_move else "copied"] = count - counts.get("delete", 0)
        page = "keys.one" if target.exact else "keys.level"
        return link(page, **parameters_of(target), newcomer=plan.newcomer, **notice)
    if review.is_deletion:
        # The deleted keys are gone, so show the folder that contained them.
        return link("keys.level", prefix=folder_of(keys.key if keys.exact else keys.key[:-1]), deleted=count, **notice)
    return link("keys.one" if keys.exact else "keys.level", **parameters_of(keys), restored=count, **notice)
