"""The pages that create, edit and delete keys."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, abort, redirect, render_template, request
from flask.typing import ResponseReturnValue

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.values import view
from kvorum.console import editor
from kvorum.console.context import console, folder_of, link, number, parameters_of, raw, selection
from kvorum.keyfiles import editing
from kvorum.recipes.steps import run

pages = Blueprint("changes", __name__)

LISTED_KEYS = 10


def _present(key: bytes) -> pb.KeyValue:
    """Its mod revision is 0 if the key does not exist."""
    return next(iter(console().client.get_response(key).kvs), pb.KeyValue(key=key))


def _editor(key: bytes, base: int, text: str, form: str, **more: Any) -> str:
    """Without a `key`, the user types a name, which continues the parameter `prefix`."""
    name = request.form.get("name", "")
    return render_template(
        "edit.html", key=key, prefix=raw("prefix"), name=name, base=base, text=text, form=form, **more
    )


@pages.get("/edit")
def edit() -> str:
    kv = _present(raw("key")) if raw("key") else pb.KeyValue()
    return _editor(kv.key, kv.mod_revision, *editor.editable(kv.value))


@pages.post("/edit")
def save() -> ResponseReturnValue:
    """Every failure shows the editor again, with the user's text."""
    base, text, form = number("base"), request.form["value"], request.form["form"]
    if form not in editor.FORMS:
        abort(400, "The form of the value is unknown.")
    key = raw("key") or raw("prefix") + request.form.get("name", "").encode()
    try:
        value = editor.edited(text, form)
    except ValueError:
        return _editor(raw("key"), base, text, form, problem="The value is not pairs of hexadecimal digits."), 400
    try:
        try:
            run(console().client, editing.save(key, value, base))
        except editing.Changed as conflict:
            theirs = _present(key)
            shown = view.shown(theirs.value) if theirs.mod_revision else None
            return _editor(key, theirs.mod_revision, text, form, conflict=conflict.text, theirs=shown), 409
    except errors.KvorumError as error:
        outcome = "The value may have been saved" if isinstance(error, errors.Ambiguous) else "Nothing was saved"
        status = 403 if isinstance(error, errors.Refused) else 503
        return _editor(raw("key"), base, text, form, problem=f"{outcome}: {error.text}."), status
    console().throttle.clear()
    return redirect(link("keys.one", key=key, saved=1), 303)


@pages.get("/delete")
def confirm_deletion() -> str:
    keys = selection()
    if not keys.key:
        abort(400, "The address names no prefix.")
    if keys.exact:
        found = console().client.get_response(keys.key, keys_only=True)
    else:
        found = console().client.get_prefix_response(keys.key, keys_only=True, limit=LISTED_KEYS)
    return render_template("delete.html", keys=keys, found=found)


@pages.post("/delete")
def delete() -> ResponseReturnValue:
    client, keys = console().client, selection()
    if keys.exact:
        count, revision = 1, run(client, editing.delete(keys.key, number("base")))
    elif keys.key:
        if number("count") and client.get_prefix_response(keys.key, count_only=True).count > number("count"):
            return redirect(link("changes.confirm_deletion", prefix=keys.key, again=1), 303)
        response = client.delete_prefix(keys.key)
        count, revision = response.deleted, response.header.revision
    else:
        abort(400, "The address names no prefix.")
    console().throttle.clear()
    undone = {f"undo_{name}": value for name, value in parameters_of(keys).items()}
    parent = folder_of(keys.key if keys.exact else keys.key[:-1])
    return redirect(link("keys.level", prefix=parent, deleted=count, before=revision - 1, **undone), 303)
