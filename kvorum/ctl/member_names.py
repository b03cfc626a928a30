"""Finds the member that an argument means: its ID in hexadecimal, as `member list` prints it, or its name."""

from __future__ import annotations

import re
from collections.abc import Mapping

from kvorum.ctl.errors import Exit, Failure
from kvorum.sync.client import Client

_SURE_ID_DIGITS = 12
"""So many digits are an ID without a look at the members, which a cluster in trouble may not list."""


def as_id(word: str) -> int | None:
    if re.fullmatch("[0-9a-fA-F]+", word) and int(word, 16) < 1 << 64:
        return int(word, 16)
    return None


def _resolve(word: str, names: Mapping[int, str]) -> int:
    """A member's ID wins over another's name. An ID that nobody has is returned, for the cluster to refuse."""
    id = as_id(word)
    if id is not None and id in names:
        return id
    named = [member for member, name in names.items() if name and name == word]
    if len(named) == 1:
        return named[0]
    if id is not None and not named:
        return id
    known = ", ".join(f"{name} ({member:x})".strip() for member, name in names.items())
    if named:
        raise Failure(Exit.BAD_ARGS, f"{len(named)} members are named {word!r}, so give the ID. The members: {known}")
    raise Failure(Exit.BAD_ARGS, f"no member has the name or ID {word!r}. The members: {known}")


def member_id(client: Client, word: str, *, unless: int | None = None) -> int:
    """`unless` is a member whose name does not count if another has the same."""
    id = as_id(word)
    if id is not None and len(word) >= _SURE_ID_DIGITS:
        return id
    names = {member.ID: member.name for member in client.member_list().members}
    if unless in names and list(names.values()).count(word) > 1:
        names[unless] = ""
    return _resolve(word, names)
