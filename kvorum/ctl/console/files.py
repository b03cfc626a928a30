"""The names of the console's downloads, and the command that imports an export."""

from __future__ import annotations

import re

from kvorum.ctl.base import advice
from kvorum.ctl.base.key_selection import prefix_words
from kvorum.ctl.console.context import console
from kvorum.undo.selection import Selection


def removed_prefix(prefix: bytes) -> bytes:
    """The part of `prefix` that the file's keys lack. It ends before a zero byte, which no command line can hold."""
    return prefix.partition(b"\0")[0]


def export_name(prefix: bytes, revision: int, format: str) -> str:
    """The name of an export's file. Without the revision, a browser would rename a later export, and the command
    would import the earlier one."""
    return f"{file_name(prefix)}-{revision}.{format}"


def import_command(prefix: bytes, file: str) -> str:
    """The command that imports the export of `prefix` to where its keys came from."""
    removed = removed_prefix(prefix)
    words: list[str | bytes] = ["import", file, *prefix_words(removed)]
    # The export of prod includes products/1, which an import would take for a mistake.
    if removed and any(Selection(removed).neighbours([removed + b"x"])):
        words.append("--force")
    return " ".join([console().command, *map(advice.quoted, words)])


def file_name(key: bytes) -> str:
    """A name for the download of a key or a prefix, which no browser changes and no command takes for a flag."""
    return re.sub(rb"[^\w.-]+", b"-", key[-80:]).strip(b"-.").decode() or "keys"
