"""Reads the keys from the output of `consul kv export` and of `etcdctl get -w json`. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from kvorum.ctl.files.tree import FileError, Items, Map, Node, Scalar, base64_field


class Entry(NamedTuple):
    """One key of a file with its value, and the line where the file has it."""

    line: int
    key: bytes
    value: bytes
    has_lease: bool = False
    has_flags: bool = False
    is_empty_collection: bool = False
    list_prefix: bytes | None = None
    """The key prefix of the outermost list that contains the entry, such as hosts/ for the key hosts/0/port.

    An empty list that is in no other list has its own prefix here. Other entries outside lists have None.
    """


def _fields(node: Node | None) -> dict[str | bytes, Node]:
    if not isinstance(node, Map):
        return {}
    fields: dict[str | bytes, Node] = {}
    for key, value in node.pairs:
        if fields.setdefault(key.text, value) is not value:
            raise FileError(key.line, f"the field {key.text!r} is repeated")
    return fields


def _is_absent(node: Node | None) -> bool:
    return node is None or (isinstance(node, Scalar) and node.is_null)


def _bytes(fields: dict[str | bytes, Node], name: str) -> bytes:
    node = fields.get(name)
    if node is None:
        return b""
    if not isinstance(node, Scalar):
        raise FileError(node.line, f'"{name}" must be text in base64')
    return base64_field(node)


def _text(fields: dict[str | bytes, Node], name: str, default: str) -> str:
    if _is_absent(fields.get(name)):
        return default
    node = fields[name]
    if not isinstance(node, Scalar) or not isinstance(node.text, str):
        raise FileError(node.line, f'"{name}" must be text or a number')
    return node.text


def _names(node: Node) -> set[str | bytes]:
    return {key.text for key, _ in node.pairs} if isinstance(node, Map) else set()


def is_etcdctls(root: Map) -> bool:
    """Whether the document looks like the output of `etcdctl get -w json`."""
    if not root.pairs or len(root.pairs) > 4 or not _names(root) <= {"header", "kvs", "more", "count"}:
        return False
    # Either the first element of "kvs" or the header must have etcd's field names. An empty result has no "kvs".
    kvs = next((value.items for key, value in root.pairs if key.text == "kvs" and isinstance(value, Items)), [])
    if kvs and {"key", "mod_revision"} <= _names(kvs[0]):
        return True
    header = next((_names(value) for key, value in root.pairs if key.text == "header"), set())
    return bool(header & {"cluster_id", "member_id", "raft_term"}) or ("kvs" in _names(root) and "revision" in header)


def etcdctl_entries(root: Map) -> Iterator[Entry]:
    """Yield the keys in an output of `etcdctl get -w json`. Raises FileError if it lacks keys or all values."""
    response = _fields(root)
    kvs = response.get("kvs", Items(root.line, []))
    if not isinstance(kvs, Items):
        raise FileError(kvs.line, '"kvs" must be a list')
    is_count_only = not kvs.items and _text(response, "count", "0") != "0"
    if _text(response, "more", "false") != "false" or is_count_only:
        raise FileError(0, "this output of etcdctl lacks keys of its range: get them without --limit and --count-only")
    if kvs.items and all(_is_absent(_fields(kv).get("value")) for kv in kvs.items):
        raise FileError(
            0,
            "this output of etcdctl has no values, as with --keys-only. If all values are empty, use "
            "`kvorumctl export`, which also works on etcd",
        )
    for kv in kvs.items:
        fields = _fields(kv)
        if _is_absent(fields.get("key")):
            raise FileError(kv.line, 'an element of "kvs" has no "key"')
        key = _bytes(fields, "key")
        value = _bytes(fields, "value")
        yield Entry(kv.line, key, value, has_lease=_text(fields, "lease", "0") != "0")


def lists_keys(root: Items) -> bool:
    """Whether an element of the list has a field "key" or "Key", as in the output of `consul kv export`.

    Such a list is read as a dump, or refused. Importing it as a plain list, under the keys 0/, 1/ and so on, would
    misread a damaged or unknown dump.
    """
    return any(_names(item) & {"key", "Key"} for item in root.items)


def consul_entries(root: Items) -> Iterator[Entry]:
    """Yield the keys in a list for `consul kv import`. Its values are in base64, and "flags" is optional."""
    for item in root.items:
        fields = _fields(item)
        if _is_absent(fields.get("key")) or "value" not in fields:
            raise FileError(item.line, "the file must be a map from keys to values, or a list from `consul kv export`")
        if "flags" not in fields and not _suits_consul(fields):
            problem = 'an element of a list for Consul has "key", and "value" in base64 and in quotes'
            raise FileError(item.line, f"{problem}. For plain values, write a map")
        key = _text(fields, "key", "").encode(errors="surrogatepass")
        value = _bytes(fields, "value")
        yield Entry(item.line, key, value, has_flags=_text(fields, "flags", "0") != "0")


def _suits_consul(fields: dict[str | bytes, Node]) -> bool:
    """Whether an element without "flags" has only Consul's fields, and its value in quotes, as JSON has it.

    Other lists have plain values, and some of those are valid base64, such as `value: test`.
    """
    value = fields["value"]
    is_plain = isinstance(value, Scalar) and value.is_unquoted and not value.is_null
    return not is_plain and fields.keys() <= {"key", "value", "namespace", "partition"}
