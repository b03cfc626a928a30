"""Reads the fields for a prefix, and for a revision or a time, from the URL to which their form was sent.

A form cannot hold arbitrary bytes. So it sends its page's own key or prefix in hexadecimal, as `encoded`.
"""

from __future__ import annotations

import logging
import time
from typing import NamedTuple

from flask import abort

from kvorum._client.steps import run
from kvorum._shared.cli import times
from kvorum.ctl.console.context import console, raw, require_kvorum
from kvorum.undo.moments import revision_at

DIGITS_MAX = 18


class Moment(NamedTuple):
    """`revision` is 0 for an empty field. `seconds` is the Unix time that was typed, or 0."""

    revision: int
    seconds: int = 0


def encoded() -> bytes:
    """The key or prefix of the form's page."""
    try:
        return bytes.fromhex(raw("encoded").decode())
    except ValueError:
        abort(400, "The parameter encoded must be hexadecimal.")


def prefix() -> bytes:
    """The typed prefix, or the page's own if the field still has the text that was `shown`."""
    return encoded() if raw("prefix") == raw("shown") else raw("prefix")


def moment(*, whole_second: bool = False) -> Moment:
    """The revision in the field `at`, or the last one at the time in it.

    With `whole_second`, a time without a fraction means the end of that second, and so includes the changes that a page
    shows with this time.
    """
    text = raw("at").decode(errors="replace").strip()
    if not text:
        return Moment(0)
    digits = text.replace(",", "")
    if digits.isascii() and digits.isdigit():
        if len(digits) > DIGITS_MAX or not int(digits):
            abort(400, f"{text[:40]!r} is not a revision: those begin at 1, and have at most {DIGITS_MAX} digits.")
        return Moment(int(digits))
    require_kvorum("Finding the revision of a time")
    try:
        seconds = times.parse(text)
    except ValueError as error:
        abort(400, f"{error}.")
    if seconds > time.time():
        abort(400, f"{text!r} is in the future: it means {times.show(seconds)}.")
    if whole_second and seconds.is_integer():
        seconds = min(seconds + 0.999, time.time())
    steps = revision_at(seconds, "as a number", logging.getLogger("kvorum").warning, has_archive=False)
    return Moment(run(console().client, steps), int(seconds))
