"""The keys that a diff or an undo covers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from kvorum import txn

_EXACT = "key:"


@dataclass(frozen=True)
class Selection:
    """The keys that start with `key`, or with `exact` that key alone. An empty exact key raises ValueError."""

    key: bytes
    exact: bool = False

    def __post_init__(self) -> None:
        if self.exact and not self.key:
            raise ValueError("the key is empty")

    @property
    def range(self) -> tuple[bytes, bytes]:
        """The start and the exclusive end of the selected keys. An end of one zero byte is the end of the keyspace."""
        return (self.key, self.key + b"\0") if self.exact else txn.prefix_range(self.key)

    @property
    def start(self) -> bytes:
        return self.range[0]

    @property
    def has_separator(self) -> bool:
        """Whether `key` is empty or ends with a separator: any ASCII character other than a letter or a digit."""
        last = self.key[-1:]
        return last.isascii() and not last.isalnum()

    def neighbours(self, selected: Iterable[bytes]) -> Iterator[bytes]:
        """Those of the `selected` keys that only a missing slash has selected, as the prefix prod selects products/1.

        The keys prod and prod/url are no neighbours. A prefix that ends with a separator has none.
        """
        if self.exact or self.has_separator:
            return iter(())
        folder = self.key + b"/"
        return (key for key in selected if key != self.key and not key.startswith(folder))

    def encode(self) -> str:
        """The selection as a text for a state file: the key in hexadecimal, after "key:" if it is exact.

        Releases up to 0.4.0 know only prefixes, which they store in the same form. So they resume the plan of a prefix,
        and refuse that of one key.
        """
        marker = _EXACT if self.exact else ""
        return marker + self.key.hex()

    @classmethod
    def decode(cls, text: str) -> Selection:
        """Parse the result of encode(). A suffix such as "@812", which planning.Target.encode() adds, is ignored."""
        return cls(bytes.fromhex(text.removeprefix(_EXACT).partition("@")[0]), text.startswith(_EXACT))
