"""The pages that copy and move a key or a prefix: a form for the destination, and then the review of the plan."""

from __future__ import annotations

from flask import Blueprint, abort, redirect, render_template
from flask.typing import ResponseReturnValue

from kvorum import errors
from kvorum.ctl.console import review
from kvorum.ctl.console.context import console, link, parameters_of, raw, selection
from kvorum.ctl.copying.planning import TransferPlan
from kvorum.ctl.copying.transfer import Doubtful, Mistake, Transfer
from kvorum.undo.selection import Selection

pages = Blueprint("copying", __name__)


@pages.route("/copy", methods=["GET", "POST"])
def copy() -> ResponseReturnValue:
    return _respond(is_move=False)


@pages.route("/move", methods=["GET", "POST"])
def move() -> ResponseReturnValue:
    return _respond(is_move=True)


@pages.get("/destination")
def submit() -> ResponseReturnValue:
    """Redirect the form to its plan. A form cannot hold arbitrary bytes, so it sends the source in hexadecimal."""
    try:
        source = Selection(bytes.fromhex(raw("encoded").decode()), exact=bool(raw("exact")))
    except ValueError:
        abort(400, "The parameter encoded must be a key in hexadecimal.")
    page = "copying.move" if raw("move") else "copying.copy"
    return redirect(link(page, **parameters_of(source), to=raw("to"), force=raw("force")))


def _respond(*, is_move: bool) -> ResponseReturnValue:
    """The review of the plan for the URL's parameter `to`. If that is missing or cannot be used, the form."""
    source = selection()
    if not source.key:
        abort(400, "The address names no key and no prefix.")
    transfer = Transfer(source, raw("to"), is_move, overwrite=bool(raw("overwrite")), force=bool(raw("force")))
    if not transfer.destination:
        return render_template("destination.html", transfer=transfer)
    try:
        return review.respond(lambda: _review(transfer))
    except (Mistake, errors.PermissionDenied) as error:
        page = render_template(
            "destination.html", transfer=transfer, error=error, may_force=isinstance(error, Doubtful)
        )
        return page, 400 if isinstance(error, Mistake) else 403


def _review(transfer: Transfer) -> review.Review:
    plan = TransferPlan(console().client, transfer)
    plan.prepare(check_writes=not console().read_only)
    return review.Review(plan, transfer.source)
