"""Writes keys and values as JSON or YAML, one at a time. Each begins a line, so that a change makes a small diff.

The YAML is written here, because PyYAML puts a multi-line value on one line if it has a tab or a trailing space. Pure.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Iterator

from kvorum._shared.printable import printable
from kvorum.ctl.files import tree

Pairs = Iterable[tuple[bytes, bytes]]

_PLAIN = re.compile(r"(?:[^\W\d]|/)[\w./:@=+,?&%()~ -]*(?<![ :])")
_NOT_TEXT_ELSEWHERE = {"y", "n", "yes", "no", "on", "off", "true", "false", "null"}
"""The words that other YAML parsers read as booleans or as null, unless they are quoted."""
_SIMPLE_KEY_MAX = 200
"""The most characters of a key in the form `key: value`.

A longer key gets YAML's explicit form `? key`, which a key of more than 1024 bytes needs.
"""


def json_parts(pairs: Pairs) -> Iterator[str]:
    separator = "{\n"
    for key, value in pairs:
        name = _key_text(key)
        text = _text(value)
        shown_name = _json_string(tree.BINARY_KEY + _base64(key) if name is None else name)
        shown_value = json.dumps({tree.BINARY_VALUE: _base64(value)}) if text is None else _json_string(text)
        yield f"{separator}  {shown_name}: {shown_value}"
        separator = ",\n"
    yield "{}\n" if separator == "{\n" else "\n}\n"


def yaml_parts(pairs: Pairs) -> Iterator[str]:
    yield f"{tree.YAML_HEAD}\n"
    for key, value in pairs:
        name = _key_text(key)
        shown_name = _yaml_binary(key) if name is None else _yaml_line(name)
        if len(shown_name) > _SIMPLE_KEY_MAX:
            shown_name = f"? {shown_name}\n"
        yield f"{shown_name}: {_yaml_value(value)}\n"
    yield f"{tree.YAML_END}\n"


FORMATS = {"json": json_parts, "yaml": yaml_parts}


def _text(raw: bytes) -> str | None:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return None


def _key_text(key: bytes) -> str | None:
    """The key as text. None if it must be written in base64: it is not UTF-8, or would be mistaken for that form."""
    return None if key.startswith(tree.BINARY_KEY.encode()) else _text(key)


def _base64(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


def _json_string(text: str) -> str:
    legible = json.dumps(text, ensure_ascii=False)
    return legible if legible.isprintable() else json.dumps(text)


def _yaml_binary(raw: bytes) -> str:
    return f"!!binary {_base64(raw)}"


def _yaml_value(value: bytes) -> str:
    text = _text(value)
    if text is None:
        return _yaml_binary(value)
    if "\n" not in text:
        return _yaml_line(text)
    if text.strip() and text.replace("\n", "").replace("\t", "").isprintable():
        return _yaml_block(text)
    # A quoted string with one line for each of the value's. Each ends with \n and an escaped line break. A leading
    # space is escaped, because YAML would drop it as indentation.
    lines = [re.sub("^ ", r"\\ ", _escaped(line)) for line in text.split("\n")]
    return '"' + "\\n\\\n  ".join(lines) + '"'


def _yaml_line(text: str) -> str:
    if _PLAIN.fullmatch(text) and ": " not in text and text.lower() not in _NOT_TEXT_ELSEWHERE:
        return text
    return f'"{_escaped(text)}"'


def _escaped(text: str) -> str:
    return printable(text.encode()).replace('"', '\\"')


def _yaml_block(text: str) -> str:
    """Format a text of several lines as a literal block (`|`).

    The header gives the indentation if the text begins with white space, from which YAML would infer a wrong one. Its
    chomping indicator keeps the final line breaks: "+" for several, none for one, and "-" if there is none.
    """
    indentation = "2" if text[0] in " \t\n" else ""
    if text.endswith("\n\n"):
        chomping = "+"
    elif text.endswith("\n"):
        chomping = ""
    else:
        chomping = "-"
    lines = [f"  {line}" if line else "" for line in text.removesuffix("\n").split("\n")]
    return "\n".join([f"|{indentation}{chomping}", *lines])
