"""An immutable map from names to values, whose versions share what they have in common.

    branch: a tuple of WIDTH nodes, chosen by the next bits of the name's hash
    leaf:   a dict of at most WIDTH names

This is a hash trie. A change copies one leaf and the branches above it, so its cost is logarithmic in the size of the
map. A comparison of two versions skips the nodes that they share, so its cost follows the number of changes.

Names are always returned in sorted order. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final
from zlib import crc32

BITS: Final = 4
WIDTH: Final = 1 << BITS
_HASH_BITS: Final = 32

type _Node[Value] = dict[str, Value] | tuple[_Node[Value], ...]


class PersistentMap[Value](Mapping[str, Value]):
    """An immutable map with the contents of `items`. No value may be None."""

    __slots__ = ("_length", "_root")

    def __init__(self, items: Mapping[str, Value] | None = None) -> None:
        self._root: _Node[Value] = _node(dict(items or {}), 0)
        self._length = len(items or {})

    def __getitem__(self, name: str) -> Value:
        node = self._root
        bits = _hash(name)
        while isinstance(node, tuple):
            node = node[bits % WIDTH]
            bits >>= BITS
        return node[name]

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(_items(self._root)))

    def __len__(self) -> int:
        return self._length

    def __repr__(self) -> str:
        return f"PersistentMap({dict(self)})"

    def updated(self, changes: Mapping[str, Value | None]) -> PersistentMap[Value]:
        """The map after `changes`, in which None removes a name. Without changes, it is this map itself."""
        if not changes:
            return self
        after = PersistentMap[Value]()
        after._root = self._root
        after._length = self._length
        for name, value in changes.items():
            after._length += (value is not None) - (name in self)
            after._root = _updated(after._root, 0, name, value)
        return after

    def changed_since(self, earlier: PersistentMap[Value]) -> list[str]:
        """The names that only one of the two maps has, or whose values are not the same object."""
        return sorted(_changed(earlier._root, self._root))


def _hash(name: str) -> int:
    return crc32(name.encode(errors="surrogatepass"))


def _position(name: str, shift: int) -> int:
    """The child that holds a name, in a branch whose ancestors have used `shift` bits of the hash."""
    return (_hash(name) >> shift) % WIDTH


def _node[Value](items: dict[str, Value], shift: int) -> _Node[Value]:
    """A leaf with these items, or a branch if they are too many."""
    if len(items) <= WIDTH or shift >= _HASH_BITS:
        return items
    children: list[dict[str, Value]] = [{} for _ in range(WIDTH)]
    for name, value in items.items():
        children[_position(name, shift)][name] = value
    return tuple(_node(child, shift + BITS) for child in children)


def _updated[Value](node: _Node[Value], shift: int, name: str, value: Value | None) -> _Node[Value]:
    if isinstance(node, tuple):
        at = _position(name, shift)
        return (*node[:at], _updated(node[at], shift + BITS, name, value), *node[at + 1 :])
    leaf = dict(node)
    if value is None:
        leaf.pop(name, None)
    else:
        leaf[name] = value
    return _node(leaf, shift)


def _items[Value](node: _Node[Value]) -> dict[str, Value]:
    if isinstance(node, dict):
        return node
    return {name: value for child in node for name, value in _items(child).items()}


def _changed[Value](old: _Node[Value], new: _Node[Value]) -> Iterator[str]:
    if isinstance(old, tuple) and isinstance(new, tuple):
        for old_child, new_child in zip(old, new, strict=True):
            if old_child is not new_child:
                yield from _changed(old_child, new_child)
    elif old is not new:
        before = _items(old)
        after = _items(new)
        yield from (name for name in before.keys() | after.keys() if before.get(name) is not after.get(name))
