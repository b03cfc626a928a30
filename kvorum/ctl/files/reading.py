"""Turns the bytes of a file into keys and values. It checks the whole file before it returns any. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

from kvorum._shared.printable import printable
from kvorum.ctl.files import dumps, json_tree, tree, yaml_tree
from kvorum.ctl.files.dumps import Entry
from kvorum.ctl.files.tree import Document, FileError, Items, Map, Node, Scalar

BYTES_MAX = 1 << 30
"""The size limit of a file. It also limits the sum of its whole keys and values, with YAML's aliases expanded."""
SEPARATOR = b"/"


class Content(NamedTuple):
    values: dict[bytes, bytes]
    """The values by their whole keys, including the prefix, in key order."""
    leased: list[bytes]
    """The keys that are left out of `values` because the file, an output of etcdctl, shows them with a lease."""
    flagged: int
    """The number of keys that have nonzero flags in a Consul export. An import drops the flags."""
    warnings: list[str]
    """A warning for each line that may not mean what its author intended."""
    has_only_empty_collections: bool
    """Whether the file has nothing but empty maps and lists.

    An example is `{"data": {}}`, which a generator writes when it has found nothing.
    """
    lists: set[bytes]
    """The key prefix of each outermost list, such as hosts/ for hosts/0 and hosts/1. Empty lists are included."""


def read(raw: bytes, prefix: bytes, *, with_leases: bool = False, document: int | None = None) -> Content:
    """Parse a file into keys and values, with `prefix` before each key. Raises FileError.

    Keys that an output of etcdctl shows with a lease are left out, unless `with_leases` is set. `document` chooses one
    of several documents. It counts from 1, and skips the empty ones.
    """
    if len(raw) > BYTES_MAX:
        raise FileError(0, f"the file is larger than {BYTES_MAX >> 20:,} MiB: split it")
    lines: dict[bytes, int] = {}  # the line of each key so far, to report duplicates
    values: dict[bytes, bytes] = {}
    leased = []
    lists = set()
    flagged = 0
    size = 0
    has_only_empty_collections = True
    root, warnings = _parse(_decode(raw), document)
    for entry in _entries(root):
        has_only_empty_collections &= entry.is_empty_collection
        if entry.list_prefix is not None:
            lists.add(prefix + entry.list_prefix)
        key = prefix + entry.key
        if not key:
            raise FileError(entry.line, "the key is empty. It stands for the prefix itself, so it needs --prefix")
        if key in lines:
            raise _duplicate(entry.key, entry.line, lines[key])
        lines[key] = entry.line
        size += len(key) + len(entry.value)
        if size > BYTES_MAX:
            raise FileError(entry.line, f"the keys and values add up to more than {BYTES_MAX >> 20:,} MiB")
        flagged += entry.has_flags
        if entry.has_lease and not with_leases:
            leased.append(key)
        else:
            values[key] = entry.value
    del root  # sorting needs its memory
    ordered = {key: values[key] for key in sorted(values)}
    return Content(ordered, leased, flagged, warnings, has_only_empty_collections, lists)


def _decode(raw: bytes) -> str:
    """Decode the file, and turn its line breaks into LF.

    Both formats write a carriage return within a value as an escape, so each real one belongs to a line break.
    """
    encoding = json.detect_encoding(raw)
    try:
        text = raw.decode(encoding)
    except UnicodeDecodeError as error:
        line = bytes(error.object[: error.start]).decode(encoding, "replace").count("\n") + 1
        if error.end == len(error.object) and encoding != "utf-8":
            raise FileError(line, "the file ends within a character, so it is incomplete") from None
        raise FileError(line, "the text is cut, or is not UTF-8 or UTF-16: save the file as UTF-8") from None
    # Also drop byte order marks, and the Ctrl-Z that marks the end of a file in DOS.
    text = text.lstrip("\ufeff").removesuffix("\x1a").replace("\r\n", "\n").replace("\r", "\n")
    return text if text.endswith("\n") else text + "\n"


def _parse(text: str, document: int | None) -> Document:
    """Parse the text as JSON if it looks like JSON, and otherwise as YAML.

    Malformed JSON is not tried as YAML, which would accept many of its mistakes and read other keys.
    """
    # Braces or brackets without any double quote, as in {a: 1}, are YAML, unless a JSON comment comes first.
    if json_tree.begins_like_json(text) and ('"' in text or text.lstrip().startswith("/")):
        return json_tree.parse(text, document)
    return yaml_tree.parse(text, document)


def _entries(root: Node) -> Iterator[Entry]:
    """The document's entries, read as a Consul export, as an output of etcdctl, or else as nested maps and lists."""
    if isinstance(root, Scalar):
        raise FileError(root.line, "the file must be a map in JSON or YAML, with lines such as `key: value`")
    if isinstance(root, Items) and dumps.lists_keys(root):
        return dumps.consul_entries(root)
    if isinstance(root, Map) and dumps.is_etcdctls(root):
        return dumps.etcdctl_entries(root)
    return _flattened(root, b"", 1)


def _flattened(node: Map | Items, parent: bytes, depth: int, list_prefix: bytes | None = None) -> Iterator[Entry]:
    """Yield an entry for each scalar and each empty collection below `node`.

    An entry's key is `parent`, followed by the map keys and list positions that lead to it, joined with /.
    `list_prefix` is the key prefix of the outermost list around `node`, if there is one.
    """
    if depth > tree.DEPTH_MAX:  # aliases can nest deeper than the parser has seen
        raise FileError(node.line, f"the file has more than {tree.DEPTH_MAX} levels")
    if list_prefix is None and isinstance(node, Items):
        list_prefix = parent
    first_lines: dict[bytes, int] = {}
    for name, child in _children(node):
        key = parent + _key(name)
        if key in first_lines:
            raise _duplicate(key, name.line, first_lines[key])
        first_lines[key] = name.line
        if isinstance(child, Scalar):
            yield Entry(name.line, key, _encoded(child), list_prefix=list_prefix)
            continue
        below = key.removesuffix(SEPARATOR) + SEPARATOR
        if next(_children(child), None) is None:  # its presence can matter, as with `tls: {}`
            outermost = below if list_prefix is None and isinstance(child, Items) else list_prefix
            yield Entry(name.line, key, b"", is_empty_collection=True, list_prefix=outermost)
        elif (binary := _binary_value(child)) is not None:
            yield Entry(name.line, key, binary, list_prefix=list_prefix)
        else:
            yield from _flattened(child, below, depth + 1, list_prefix)


def _children(node: Map | Items) -> Iterator[tuple[Scalar, Node]]:
    if isinstance(node, Map):
        return iter(node.pairs)
    return ((Scalar(item.line, str(index)), item) for index, item in enumerate(node.items))


def _key(name: Scalar) -> bytes:
    if isinstance(name.text, str) and name.text.startswith(tree.BINARY_KEY):
        return tree.from_base64(name.line, name.text.removeprefix(tree.BINARY_KEY))
    return _encoded(name)


def _binary_value(node: Map | Items) -> bytes | None:
    match node:
        case Map(pairs=[(Scalar(text=tree.BINARY_VALUE), Scalar() as encoded)]):
            return tree.base64_field(encoded)
    return None


def _encoded(scalar: Scalar) -> bytes:
    if isinstance(scalar.text, bytes):
        return scalar.text
    try:
        return scalar.text.encode()
    except UnicodeEncodeError:
        raise FileError(scalar.line, "an escape is only half of a surrogate pair, and so no character") from None


def _duplicate(key: bytes, line: int, first_line: int) -> FileError:
    return FileError(line, f'the key "{printable(key, 100)}" is a duplicate of that in line {first_line}')
