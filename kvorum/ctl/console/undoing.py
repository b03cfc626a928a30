"""Plans the undo that the URL describes.

Its parameter `change` has the revisions to take back. With `deletions`, only their deletions are taken back, as a
filtered History lists them. Without `change`, the keys go back to the revision `rev`.
"""

from __future__ import annotations

from dataclasses import replace

from flask import abort

from kvorum._client.steps import run
from kvorum.ctl.console.context import console, number, raw, selection
from kvorum.ctl.console.review import Review
from kvorum.undo import Plan, moments
from kvorum.undo.plan import target_of
from kvorum.undo.revisions import Revisions


def revisions_in(name: str) -> Revisions | None:
    """The revisions in a parameter of the URL, or None if it is missing."""
    try:
        return Revisions.of(raw(name).decode()) if raw(name) else None
    except ValueError as error:
        abort(400, f"{error}.")


def review() -> Review:
    shared = console()
    keys = selection()
    reverted = revisions_in("change")
    only_deletions = bool(reverted and number("deletions"))
    revision = reverted.first if reverted else number("rev")
    if not 0 < revision < 2**63:
        abort(400, "The address names no revision.")
    if reverted:
        target = target_of(keys.key, {"exact": keys.exact, "revision": str(reverted)})
    else:
        target = target_of(keys.key, {"exact": keys.exact, "to_revision": revision})
    target = replace(target, only_deletions=only_deletions)
    seconds = run(shared.client, moments.time_of(revision))
    plan = Plan(shared.client, None)
    run(shared.client, plan._prepare(target, restart=False, check_writes=not shared.read_only))
    return Review(plan, keys, reverted, seconds, only_deletions=only_deletions)
