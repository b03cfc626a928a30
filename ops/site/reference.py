"""Adapts Sphinx's autodoc to the client's docstrings and generated methods, for the pages in docs/reference/.

The docstrings are plain text, written for help(). They have paragraphs, indented examples, `code`, and the sections
"Args:" and "Raises:". This extension converts them to reStructuredText, and links the names of kvorum's classes.
"""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from typing import Any

from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.util.nodes import make_refnode

import kvorum.aio
from kvorum import errors

SECTIONS = {"Args:": "Parameters", "Raises:": "Raises"}
PRIVATE_CONSTRUCTORS = {"Call", "Cluster", "Events", "Hold", "Instance", "Lease", "Pending", "Plan", "Responses"}
"""Programs get these objects from other calls, so the reference omits their constructors' arguments."""
NAME = rf"kvorum(?:\.\w+)+(?:\(\))?|(?:{'|'.join(errors.__all__)}|\w+Options|KVMetadata|WatchResponse)\b"
MARKUP = re.compile(rf"`([^`]+)`|(?<![\w.])({NAME})|([\\*_|])")
"""Code, a name to be linked, or a character that reStructuredText would interpret."""


def _inline(text: str) -> str:
    def convert(match: re.Match[str]) -> str:
        code, name, special = match.groups()
        if special:
            return f"\\{special}"
        return f"\\ ``{code}``\\ " if code else f"\\ :py:obj:`{name} <{name.removesuffix('()')}>`\\ "

    return MARKUP.sub(convert, " ".join(text.split()))


def _blocks(docstring: str) -> Iterator[str]:
    """Each paragraph, example and section of a docstring, as reStructuredText."""
    for block in re.split(r"\n\n+|\n(?=(?:Args|Raises):\n)", docstring.strip("\n")):
        title, _, body = block.partition("\n")
        if title in SECTIONS:
            entries = re.split(r"\n(?=\S)", textwrap.dedent(body))
            if title == "Args:":
                entries = [re.sub(r"^([\w, ]+):", r"`\1`:", entry) for entry in entries]
            yield f":{SECTIONS[title]}:\n" + "\n".join(f"   - {_inline(entry)}" for entry in entries)
        elif block.startswith(" "):
            yield f"::\n\n{block}"
        else:
            yield _inline(block)


def _convert_docstring(app: Sphinx, kind: str, name: str, thing: Any, options: Any, lines: list[str]) -> None:
    text = "\n".join(lines)
    # A module's docstring is for contributors, and the other text is Python's filler for the fields of a NamedTuple.
    if kind == "module" or text.startswith("Alias for field number"):
        text = ""
    if kind == "exception" and "text" in vars(thing) and thing is not errors.KvorumError:
        text += f"\n\nStatus `{thing.code.name}`, message `{thing.text}`."
    lines[:] = [*"\n\n".join(_blocks(text)).splitlines(), ""]


def _signature_as_written(
    app: Sphinx, kind: str, name: str, thing: Any, options: Any, arguments: str | None, result: str | None
) -> tuple[str, str] | None:
    """The signature that help() shows. autodoc would follow a generated method to its request builder, which returns a
    Request, and would expand aliases such as Key."""
    if not arguments or kind not in ("class", "exception", "function", "method"):
        return None
    if inspect.isclass(thing):
        is_private = thing.__name__ in PRIVATE_CONSTRUCTORS or name == "kvorum.testing.Member"
        if is_private or kind == "exception" or not inspect.isfunction(thing.__init__):
            return "", ""
    signature = inspect.signature(thing)
    parameters = [
        one if one.annotation is one.empty else one.replace(annotation=_Source(one.annotation))
        for one in signature.parameters.values()
        if one.name not in ("self", "cls")
    ]
    returns = "" if kind == "class" or signature.return_annotation is signature.empty else signature.return_annotation
    return str(inspect.Signature(parameters)), returns


class _Source(str):
    """An annotation that is shown without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _skip(app: Sphinx, kind: str, name: str, thing: Any, skipped: bool, options: Any) -> bool | None:
    """Omit the methods that only the client itself calls."""
    return True if str(getattr(thing, "__doc__", "")).startswith("Internal") else None


def _mark_coroutines(app: Sphinx, doctree: Any) -> None:
    """The generated methods of the asyncio client are plain functions that return a coroutine."""
    for node in doctree.findall(addnodes.desc_signature):
        if node.get("module") == "kvorum.aio" and node.get("class") == "Client":
            method = getattr(kvorum.aio.Client, node["fullname"].removeprefix("Client."), None)
            generated = inspect.isfunction(method) and method.__code__.co_name == "method"
            if generated and not method.__annotations__["return"].startswith("AsyncGenerator"):
                node.insert(0, addnodes.desc_annotation("", "async ", classes=["k"]))


def _leave_short_names(app: Sphinx, doctree: Any) -> None:
    """Sphinx would guess between the two clients' classes of one name. _link_short_name() decides instead."""
    for node in doctree.findall(addnodes.pending_xref):
        node.attributes.pop("refspecific", None)


def _link_short_name(app: Sphinx, environment: Any, node: Any, text: Any) -> Any:
    """Link a class that is named without its module. Where both clients have one, the context decides."""
    if node.get("refdomain") != "py" or not re.fullmatch(r"[A-Z]\w+", node["reftarget"]):
        return None
    found = {
        name: entry
        for name, entry in environment.domains["py"].objects.items()
        if name.endswith(f".{node['reftarget']}") and not entry.aliased
    }
    if not found:
        return None
    is_async = ".aio" in (node.get("py:module") or "")
    name = min(found, key=lambda name: ((".aio" in name) != is_async, name))
    return make_refnode(app.builder, node["refdoc"], found[name].docname, found[name].node_id, text, name)


def setup(app: Sphinx) -> None:
    app.setup_extension("sphinx.ext.autodoc")
    app.connect("autodoc-process-docstring", _convert_docstring)
    app.connect("autodoc-process-signature", _signature_as_written)
    app.connect("autodoc-skip-member", _skip)
    app.connect("doctree-read", _mark_coroutines)
    app.connect("doctree-read", _leave_short_names)
    app.connect("missing-reference", _link_short_name)
