"""The pages that create, edit and delete keys."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from flask import Blueprint, abort, redirect, render_template, request
from flask.typing import ResponseReturnValue

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import run
from kvorum.ctl.console import editor, problems, review
from kvorum.ctl.console.context import console, link, number, raw, selection, with_failover
from kvorum.ctl.console.deleting import DeletionPlan
from kvorum.ctl.kv import editing
from kvorum.ctl.values import view
from kvorum.ctl.values.difference import difference

pages = Blueprint("changes", __name__)


@dataclass
class Draft:
    """The state of the editor.

    `base` is the mod revision on which the edit is based, or 0 if the key does not exist. `form` is one of
    editor.FORMS. If `key` is empty, the user types a name, which is appended to the URL parameter `prefix`.
    """

    key: bytes
    base: int
    text: str
    form: str
    has_lease: bool
    """Whether the key had a lease at the mod revision `base`. If saving then finds that the key has changed and has no
    lease, the editor warns the user of the loss."""
    lost_lease: bool = False
    may_be_saved: bool = False
    """Whether an earlier attempt to save has had an unknown outcome."""

    def page(self, **more: Any) -> str:
        name = request.form.get("name", "")
        return render_template("edit.html", prefix=raw("prefix"), name=name, draft=_draft_name(), **vars(self), **more)


def _draft_name() -> str:
    """The name under which the browser keeps the unsaved text (static/editor.js). A submitted form keeps its name.

    It does not depend on the user, because the remedy for a refused save is to restart the console with another login.
    """
    return request.form.get("draft") or _digest(console().identity, raw("key"), raw("prefix"))


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def _present(key: bytes) -> pb.KeyValue:
    """The key as it is now. Its mod revision is 0 if it does not exist."""
    return next(iter(console().client.get_response(key).kvs), pb.KeyValue(key=key))


@pages.get("/edit")
def edit() -> str:
    kv = _present(raw("key")) if raw("key") else pb.KeyValue()
    draft = Draft(kv.key, kv.mod_revision, *editor.editable(kv.value), has_lease=bool(kv.lease))
    return draft.page(version=_digest(kv.mod_revision, kv.value))


@pages.post("/edit")
def save() -> ResponseReturnValue:
    """Save the editor's form.

    Every failure shows the editor again with the user's text, and so does a change of the format menu.
    """
    # `wanted` is the choice in the format menu, and `form` the one in which the submitted text was shown.
    wanted = request.form["form"]
    form = request.form.get("shown_form", wanted)
    if form not in editor.FORMS or wanted not in editor.FORMS:
        abort(400, "The form of the value is unknown.")
    draft = Draft(raw("key"), number("base"), request.form["value"], form, bool(raw("leased")), bool(raw("lost")))
    draft.may_be_saved = bool(raw("unsure"))
    try:
        value = editor.edited(draft.text, form)
    except ValueError:
        return draft.page(problem="The value is not pairs of hexadecimal digits."), 400
    if wanted != form:
        draft.text, draft.form = editor.converted(draft.text, form, wanted)
        if draft.form == form:
            return draft.page(problem="These bytes cannot be edited as text."), 400
        return draft.page(is_converted=True)
    try:
        return _save(draft, value)
    except errors.KvorumError as error:
        failure = problems.explain(error)
        return draft.page(failure=failure), failure.status


def _save(draft: Draft, value: bytes) -> ResponseReturnValue:
    """Write the value and redirect to the key's page. It shows the editor again instead if the key has changed since
    `draft.base`, if a new key exists, or if valid JSON would become invalid and the user has not confirmed that."""
    key = draft.key or raw("prefix") + request.form.get("name", "").encode()
    # Read first: an outage then usually ends the attempt before it has an unknown outcome.
    present = with_failover(lambda: _present(key))
    if draft.may_be_saved and present.mod_revision > draft.base and present.value == value:
        return _saved(key, present.mod_revision)
    # The button "Save invalid JSON" sends the field `invalid`.
    checks_json = present.mod_revision == draft.base and "invalid" not in request.form
    if checks_json and (reason := editor.broken_json(present.value, value)):
        return draft.page(broken_json=reason), 409
    try:
        revision = run(console().client, editing.save(key, value, draft.base))
    except errors.Ambiguous:
        draft.may_be_saved = True
        raise
    except editing.Changed as conflict:
        if not draft.key:
            return draft.page(existing=key), 409
        # Base the draft on the other writer's version, so that saving it again overwrites that version.
        theirs = _present(key)
        lost_lease = (draft.has_lease or draft.lost_lease) and not theirs.lease
        again = Draft(key, theirs.mod_revision, draft.text, draft.form, bool(theirs.lease), lost_lease)
        if not theirs.mod_revision:
            return again.page(conflict=conflict.text), 409
        lines = difference(theirs.value, value)
        return again.page(conflict=conflict.text, theirs=view.shown(theirs.value), lines=lines), 409
    return _saved(key, revision)


def _saved(key: bytes, revision: int) -> ResponseReturnValue:
    """Redirect to the page of a key that was saved at `revision`. The fragment makes the browser remove its draft."""
    console().throttle.clear()
    return redirect(f"{link('keys.one', key=key, saved=revision)}#saved-{quote(_draft_name())}", 303)


@pages.route("/delete", methods=["GET", "POST"])
def confirm_deletion() -> ResponseReturnValue:
    keys = selection()
    if not keys.key:
        abort(400, "The address names no prefix.")
    return review.respond(lambda: review.Review(DeletionPlan(console().client, keys), keys))
