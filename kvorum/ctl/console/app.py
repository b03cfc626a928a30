"""Builds the web application: its pages, the functions of its templates, and the pages of errors."""

from __future__ import annotations

import re

from flask import Flask, Response, render_template
from markupsafe import Markup
from werkzeug.exceptions import HTTPException

from kvorum import errors
from kvorum._client.steps import is_outage
from kvorum._shared import durations
from kvorum._shared.cli import times
from kvorum._shared.overview import look
from kvorum._shared.overview.diagnosis import size
from kvorum._shared.printable import printable
from kvorum.ctl.console import changes, cluster, context, history, keys, leases, search
from kvorum.ctl.console.context import Console, NeedsKvorum
from kvorum.ctl.console.guard import Guard
from kvorum.ctl.values import view
from kvorum.undo.moments import UnknownTime

REQUEST_BYTES_MAX = 64 << 20
NAME_BYTES_SHOWN = 200


def create(console: Console, secret: str) -> Guard:
    app = Flask(__name__)
    app.extensions["console"] = console
    app.config.update(MAX_CONTENT_LENGTH=REQUEST_BYTES_MAX, MAX_FORM_MEMORY_SIZE=REQUEST_BYTES_MAX)
    for module in keys, search, changes, history, cluster, leases:
        app.register_blueprint(module.pages)
    app.add_url_rule("/look.css", "look", lambda: Response(look.STYLE, mimetype="text/css"))
    app.register_error_handler(errors.KvorumError, _cluster_error)
    app.register_error_handler(NeedsKvorum, _needs_kvorum)
    app.register_error_handler(HTTPException, _bad_request)
    app.jinja_env.trim_blocks = True
    app.jinja_env.lstrip_blocks = True
    app.jinja_env.globals.update(
        console=console,
        link=context.link,
        raw=context.raw,
        number=context.number,
        levels=context.levels,
        parameters_of=context.parameters_of,
    )
    app.jinja_env.filters.update(
        name=_name,
        typed=_typed,
        preview=view.preview,
        size=size,
        commas="{:,}".format,  # only for counts: a command takes the revision 2,105 for a list
        count_of=_count_of,
        duration=durations.show,
        time=lambda seconds: times.show(seconds).replace("T", " "),
        lease=lambda id: f"{id % 2**64:016x}",
        prose=lambda text: Markup(look.prose(text)),
    )
    return Guard(app, secret, read_only=console.read_only)


def _name(key: bytes) -> str:
    """A key as printable text for a page. A space is escaped where it could be overlooked: at either end of the key,
    beside a slash, or beside another space."""
    text = printable(key, NAME_BYTES_SHOWN)
    if len(key) > NAME_BYTES_SHOWN:
        text = text.removesuffix("\\...") + "…"
    return re.sub(r"(?<![^ /]) | (?![^ /])", r"\\x20", text)


def _typed(key: bytes) -> str:
    """A key as the text of an input field, which has no escapes. Empty if the key is not printable UTF-8."""
    text = key.decode(errors="surrogateescape")
    return text if text.isprintable() else ""


def _count_of(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def _page(status: int, title: str, text: str, detail: str = "") -> tuple[str, int]:
    return render_template("problem.html", status=status, title=title, text=text, detail=detail), status


def _cluster_error(error: errors.KvorumError) -> tuple[str, int]:
    if isinstance(error, errors.PermissionDenied):
        text = "Your user has no permission for this. Under Keys, enter a prefix that you may read."
        return _page(403, "Not permitted", text, error.text)
    if isinstance(error, errors.Compacted):
        text = (
            "The cluster has discarded this part of its history. If you have a backup, `kvorumctl diff` and "
            "`kvorumctl undo` read it with `--archive`."
        )
        return _page(410, "This revision is compacted", text)
    if isinstance(error, errors.FutureRevision):
        return _page(404, "This revision does not exist yet", "The cluster has not reached it.")
    if isinstance(error, UnknownTime):
        return _page(404, "The cluster has no record of that time", "", error.text)
    if is_outage(error) or isinstance(error, errors.Ambiguous):
        text = "No member responds, or the members have no leader. `kvorumctl check health` may say why."
        return _page(503, "The cluster is unavailable", text, error.text)
    return _page(409, "The cluster has refused this", "", error.text)


def _needs_kvorum(error: NeedsKvorum) -> tuple[str, int]:
    text = f"{error} needs kvorum, and this cluster is an etcd. You can browse and edit its keys, and see its leases."
    return _page(200, "This needs kvorum", text)


def _bad_request(error: HTTPException) -> tuple[str, int]:
    return _page(
        error.code or 500, "That input is not valid" if error.code == 400 else error.name, "", error.description or ""
    )
