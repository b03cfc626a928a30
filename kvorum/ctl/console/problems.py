"""Explains each error by its cause and a next step. Error pages, the editor and the review of a plan all use this."""

from __future__ import annotations

from typing import NamedTuple

from flask import render_template, request
from werkzeug.exceptions import HTTPException

from kvorum import errors
from kvorum._client.base import failures_of
from kvorum._client.steps import is_outage
from kvorum._shared.manual import RUNBOOK
from kvorum.core.hello import KeyRefused, is_from_handshake
from kvorum.ctl.console.context import NeedsKvorum, console
from kvorum.undo.moments import UnknownTime


class Problem(NamedTuple):
    """An error as a page shows it.

    `title` is the cause, and `advice` the next step, with commands in backticks. `detail` is the error's own text,
    which is shown literally.
    """

    status: int
    title: str
    advice: str
    detail: str = ""


_RESTART = "Start `kvorumctl ui` again"
_REFUSALS: dict[type[errors.KvorumError], Problem] = {
    errors.UserEmpty: Problem(
        403, "The cluster requires a login", f"{_RESTART} with `--user NAME`, or with a user's `--cert` and `--key`."
    ),
    errors.AuthFailed: Problem(403, "The cluster refuses the login", f"{_RESTART} with the user's present password."),
    errors.InvalidAuthToken: Problem(
        403, "The auth token is not valid", f"{_RESTART} with `--user NAME`, or with a new `--auth-jwt-token`."
    ),
    errors.PermissionDenied: Problem(
        403,
        "Not permitted",
        "Your user's roles do not permit this. Choose keys that they cover, or ask an administrator for access.",
    ),
    errors.Compacted: Problem(
        410,
        "This revision is compacted",
        "The cluster has discarded this part of its history. Choose a later revision. If you have a backup, "
        "`kvorumctl diff` and `kvorumctl undo` read it with `--archive`.",
    ),
    errors.FutureRevision: Problem(404, "This revision does not exist yet", "Choose an earlier one."),
    UnknownTime: Problem(404, "The cluster has no record of that time", "Enter a later time, or a revision."),
    errors.NoSpace: Problem(
        507,
        "The cluster's quota or a disk is full",
        f'Keys can still be read and deleted. To free space, see "Recover from a NOSPACE alarm" in {RUNBOOK}.',
    ),
    errors.Corrupt: Problem(409, "The members hold different data", f'See "Check for corruption" in {RUNBOOK}.'),
    errors.RequestTooLarge: Problem(
        413, "The request is too large", "Shorten it, or raise the members' `--max-request-bytes`."
    ),
    errors.TooManyRequests: Problem(503, "The cluster is overloaded, or limits this client", "Try again in a moment."),
    errors.EmptyKey: Problem(400, "The key has no name", "Enter one."),
    errors.Unimplemented: Problem(409, "The member's release lacks this feature", "Upgrade the members."),
}
_WHOLE_PREFIX = "This needs permission to read all keys with the prefix. Enter a prefix that you may read."
_NEEDED_PERMISSIONS = {
    "keys.level": _WHOLE_PREFIX,
    "keys.exporting": _WHOLE_PREFIX,
    "search.results": _WHOLE_PREFIX,
    "keys.one": "You may not read this key. Ask an administrator for the permission.",
    "changes.save": "Saving needs permission to read and write this key. Ask an administrator for it.",
    "changes.confirm_deletion": "Deleting needs permission to read and write these keys. Ask an administrator for it.",
    "leases.overview": "The cluster lists its leases only for a user who may read the keys of all of them. "
    "The page of a key shows its lease.",
}
"""The advice after PermissionDenied, by page."""
_HTTP_ADVICE = {
    400: "Go back, and correct it.",
    404: "Check the address, or find the key under Keys.",
    413: "Go back, and shorten the text.",
    500: "This is a bug. Please report it with the output of `kvorumctl ui`.",
}


def explain(error: Exception) -> Problem:
    """The cause and the next step for a KvorumError, an HTTPException or NeedsKvorum."""
    if isinstance(error, NeedsKvorum):
        text = (
            f"{error} needs kvorum, and this cluster is an etcd. You can browse and edit its keys, and see its leases."
        )
        return Problem(200, "This needs kvorum", text)
    if isinstance(error, HTTPException):
        status = error.code or 500
        title = "That input is not valid" if status == 400 else error.name
        return Problem(status, title, _HTTP_ADVICE.get(status, "Go back, and try again."), error.description or "")
    assert isinstance(error, errors.KvorumError), error
    return _cluster_problem(error)


def page(error: Exception) -> tuple[str, int]:
    """The page for an error that a route has raised."""
    problem = explain(error)
    return render_template("problem.html", problem=problem), problem.status


def _cluster_problem(error: errors.KvorumError) -> Problem:
    if isinstance(error, errors.PermissionDenied) and request.endpoint in _NEEDED_PERMISSIONS:
        return Problem(403, "Not permitted", _NEEDED_PERMISSIONS[request.endpoint], error.text)
    for kind, problem in _REFUSALS.items():
        if isinstance(error, kind):
            return problem._replace(detail=error.text)
    if error.code is errors.Code.RESOURCE_EXHAUSTED and "larger than max" in error.text:  # gRPC's own limit
        return _REFUSALS[errors.RequestTooLarge]._replace(detail=error.text)
    if isinstance(error, KeyRefused) or is_from_handshake(error):
        advice = f"Check the certificates or CURVE keys. {_RESTART} if it needs other files."
        return Problem(503, "The secure connection has failed", advice, error.text)
    if is_outage(error) or isinstance(error, errors.Ambiguous):
        return _outage(error)
    return Problem(
        409, "The request was refused", f"Correct the cause that is named here, and try again. {_check()}", error.text
    )


def _outage(error: errors.KvorumError) -> Problem:
    """What the console knows about a request without a response. The cluster may well be serving other clients."""
    shared = console()
    if isinstance(error, errors.Unreachable):
        advice = f"Check that these members run, and that this machine reaches them. {_RESTART} if there are others."
        endpoints = f": {shared.endpoints}: no answer" if error.text == errors.Unreachable.text else ""
        return Problem(503, "The console cannot reach the cluster", advice, error.text + endpoints)
    detail = f"{error.text} ({failures_of(shared.client) or shared.client.via})"
    if errors.NoLeader.text in detail:
        advice = f"More than half of the members must run and reach each other. {_check()}"
        return Problem(503, "The console finds no member that has a leader", advice, detail)
    advice = f"The member may have stopped, be overloaded, or lack a quorum. {_check()}"
    return Problem(503, "The request got no response", advice, detail)


def _check() -> str:
    shared = console()
    if shared.is_etcd:
        return f"`{shared.command} endpoint status --cluster` shows the state of the members."
    return "The page Cluster shows the state of the members."
