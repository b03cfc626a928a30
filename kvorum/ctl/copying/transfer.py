"""What a copy or a move is asked to do, and the checks of its two names. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from kvorum.undo.results import UndoError, name
from kvorum.undo.selection import Selection


class Mistake(UndoError):
    """The source or the destination cannot be used. The text has the remedy."""


class Doubtful(Mistake):
    """The source or the destination is probably mistaken, but the user may insist on it."""


class MissingSource(Mistake):
    """The source has no key. `is_prefix` says that it was given as one key, and that other keys start with it."""

    def __init__(self, text: str, *, is_prefix: bool) -> None:
        super().__init__(text)
        self.is_prefix = is_prefix


@dataclass(frozen=True)
class Transfer:
    """A copy or a move of the keys in `source`, in whose names `destination` replaces `source.key`.

    `overwrite` replaces destination keys that have another value. `overwrite_live` includes keys with a lease. `force`
    accepts names that would raise Doubtful.
    """

    source: Selection
    destination: bytes
    is_move: bool
    overwrite: bool = False
    overwrite_live: bool = False
    force: bool = False

    @property
    def verb(self) -> str:
        return "move" if self.is_move else "copy"

    @property
    def target(self) -> Selection:
        """The destination as a selection."""
        return Selection(self.destination, self.source.exact)

    @property
    def written(self) -> Selection:
        """A selection that contains every written key: for a move, the folder that contains both names."""
        if not self.is_move:
            return self.target
        folder = self.destination
        while not self.source.key.startswith(folder) or folder[-1:] not in (b"/", b""):
            folder = folder[: folder.rfind(b"/", 0, -1) + 1]
        return Selection(folder)

    def renamed(self, key: bytes) -> bytes:
        return self.destination + key.removeprefix(self.source.key)

    def check_names(self) -> None:
        """Raise Mistake if the names are empty, equal or overlapping, and Doubtful if their ends do not match."""
        source = self.source.key
        if not source or not self.destination:
            raise Mistake(f"the {'destination' if source else 'source'} is empty. Give a key or a prefix")
        if source == self.destination:
            raise Mistake(f"the source and the destination are both {name(source)}. Give another destination")
        if not self.source.exact:
            self._refuse_overlap()
        if not self.force:
            self._refuse_unlike_ends()

    def check_neighbours(self, keys: Iterable[bytes]) -> None:
        """Raise Doubtful if a source such as prod has selected one of `keys` outside prod/, such as products/1."""
        if not self.force and (key := next(self.source.neighbours(keys), None)):
            raise Doubtful(
                f"the prefix {name(self.source.key)} does not end with a separator, so it also selects {name(key)}. "
                f"{self._with_slashes()}"
            )

    def _refuse_overlap(self) -> None:
        outer, inner = sorted((self.source.key, self.destination), key=len)
        if not inner.startswith(outer):
            return
        problem = f"the prefixes overlap, because {name(inner)} starts with {name(outer)}"
        if not Selection(outer).has_separator and not inner.startswith(outer + b"/"):
            raise Mistake(f"{problem}. {self._with_slashes()}")
        outside = (b"_tmp/" if outer.startswith(b"t") else b"tmp/") + self.source.key
        raise Mistake(
            f"{problem}. First {self.verb} the keys to an unused prefix, such as {name(outside)}, and then move them "
            f"from there to {name(self.destination)}"
        )

    def _refuse_unlike_ends(self) -> None:
        source = self.source.key
        if self.source.exact:
            if self.destination.endswith(b"/") and not source.endswith(b"/"):
                whole = self.destination + source.rpartition(b"/")[2]
                raise Doubtful(
                    f"the destination {name(self.destination)} looks like a prefix, but the source is one key. "
                    f"Give the whole new name, such as {name(whole)}"
                )
        elif self.source.has_separator != self.target.has_separator:
            example = source + (b"x" if self.source.has_separator else b"/x")
            raise Doubtful(
                f"only one prefix ends with a separator, so {name(example)} would become "
                f"{name(self.renamed(example))}. {self._with_slashes()}"
            )

    def _with_slashes(self) -> str:
        source, destination = (one.key if one.has_separator else one.key + b"/" for one in (self.source, self.target))
        return f"End both prefixes with their separator, as in {name(source)} and {name(destination)}"
