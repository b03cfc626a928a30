"""Builds the web application: its pages, and the functions of its templates."""

from __future__ import annotations

import re

from flask import Flask, Response, request
from flask.typing import ResponseReturnValue
from markupsafe import Markup
from werkzeug.exceptions import HTTPException

from kvorum import errors
from kvorum._shared import durations
from kvorum._shared.cli import times
from kvorum._shared.overview import look
from kvorum._shared.overview.diagnosis import size
from kvorum._shared.plural import count_of
from kvorum._shared.printable import printable
from kvorum.ctl.console import changes, cluster, context, copying, history, keys, leases, problems, search
from kvorum.ctl.console.context import Console, NeedsKvorum
from kvorum.ctl.console.guard import Guard
from kvorum.ctl.values import view

REQUEST_BYTES_MAX = 64 << 20
NAME_BYTES_SHOWN = 200


class _Application(Flask):
    def dispatch_request(self) -> ResponseReturnValue:
        dispatch = super().dispatch_request
        return dispatch() if request.method == "POST" else context.with_failover(dispatch)


def create(console: Console, secret: str) -> Guard:
    app = _Application(__name__)
    app.extensions["console"] = console
    app.config.update(MAX_CONTENT_LENGTH=REQUEST_BYTES_MAX, MAX_FORM_MEMORY_SIZE=REQUEST_BYTES_MAX)
    for module in keys, search, changes, copying, history, cluster, leases:
        app.register_blueprint(module.pages)
    app.add_url_rule("/look.css", "look", lambda: Response(look.STYLE, mimetype="text/css"))
    for kind in errors.KvorumError, NeedsKvorum, HTTPException:
        app.register_error_handler(kind, problems.page)
    app.jinja_env.trim_blocks = True
    app.jinja_env.lstrip_blocks = True
    app.jinja_env.globals.update(
        console=console,
        explain=problems.explain,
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
        count_of=count_of,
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
