"""Parses the text of a transaction, in etcdctl's syntax: three parts, each ended by an empty line.

    mod("seat") > "0"            comparisons:  mod m, create c, ver version, value val, lease  of a key in quotes,
    value("seat") = "free"                     = != < >, and what it is compared with, in quotes too

    put seat ada                 what to do if all of them hold: get, put, del with their flags
    get seat

    get seat                     what to do otherwise

Strings are quoted as in Go. Comparisons take "..." with escapes like \\n, \\x00 and \\", or `...` without escapes.
Operations take "..." with escapes, or '...' without. This is not a shell: a quote counts only at the start of a word,
so {"color":"blue"} is stored as it is. Where etcdctl would silently drop or replace part of a line, the line is
refused. If the input ends before the last empty line, that is an error: a truncated transaction could have a different
effect. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum.ctl.base import go_format
from kvorum.ctl.base.errors import Exit, Failure

_COMPARE = re.compile(
    r"""\s*(?P<target>\w+)\(\s*(?P<key>"(?:[^"\\]|\\.)*"|`[^`]*`)\s*\)
        \s*(?P<op>!=|=|<|>)
        \s*(?P<with>"(?:[^"\\]|\\.)*"|`[^`]*`)\s*""",
    re.VERBOSE,
)
_TARGETS = {
    **dict.fromkeys(("ver", "version"), txn.version),
    **dict.fromkeys(("c", "create"), txn.create),
    **dict.fromkeys(("m", "mod"), txn.mod),
    **dict.fromkeys(("val", "value"), txn.value),
    "lease": txn.lease,
}
_TOKEN = re.compile(r"""(?P<single>'[^']*')|(?P<double>"(?:[^"\\]|\\.)*")|[^\t\n\f\r ]+""")
"""Matches a word: a quoted string, or else a run of characters other than space, tab, LF, FF and CR."""


def compare(line: str) -> pb.Compare:
    """Parse a comparison.

    Raises:
      Failure: the line is malformed.
    """
    match = _COMPARE.fullmatch(line)
    if match is None:
        raise Failure(Exit.INVALID_INPUT, f'malformed comparison: {line.strip()}; expected one like mod("key") > "0"')
    if match["target"] not in _TARGETS:
        raise Failure(Exit.INVALID_INPUT, f"malformed comparison: {line.strip()} (unknown target {match['target']})")
    what = _TARGETS[match["target"]](_quoted(match["key"]))
    raw = _quoted(match["with"])
    with_: bytes | int = raw
    if match["target"] not in ("val", "value"):
        try:
            with_ = go_format.integer(raw.decode(), 16 if match["target"] == "lease" else 10)
        except ValueError:
            raise Failure(Exit.INVALID_INPUT, f"invalid txn compare request: {line.strip()}") from None
    match match["op"]:
        case "=":
            return what == with_
        case "!=":
            return what != with_
        case "<":
            return what < with_
        case _:
            return what > with_


def _quoted(token: str) -> bytes:
    try:
        if token[0] == "`":
            go_format.require_utf8(token)
            return token[1:-1].encode()
        return go_format.unquote(token[1:-1])
    except ValueError as error:
        raise Failure(Exit.INVALID_INPUT, f"malformed string {token}: {error}") from None


def words(line: str) -> list[bytes]:
    """Split a line into words as etcdctl does. A closing quote ends its word, even if no space follows.

    Raises:
      Failure: a quote at the start of a word is not closed, or a string is malformed.
    """
    found: list[bytes] = []
    for match in _TOKEN.finditer(line):
        if match["double"]:
            found.append(_quoted(match[0]))
        elif match["single"]:
            found.append(match[0][1:-1].encode("utf-8", "surrogateescape"))
        elif match[0][0] in "\"'":
            raise Failure(Exit.INVALID_INPUT, f"invalid txn request: {line.strip()} (a quote is not closed)")
        else:
            found.append(match[0].encode("utf-8", "surrogateescape"))
    return found


def part(lines: Iterator[str], name: str) -> list[str]:
    """The lines up to the next empty one, without the white space around them.

    Raises:
      Failure: the input ends before an empty line.
    """
    found: list[str] = []
    for line in lines:
        if not line.endswith("\n"):
            break
        line = line.strip(go_format.SPACE)
        if not line:
            return found
        found.append(line)
    raise Failure(Exit.INVALID_INPUT, f"EOF: the {name} end with an empty line")
