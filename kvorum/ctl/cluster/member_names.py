"""Finds the member that an argument means: its ID in hexadecimal, as `member list` prints it, or its name."""

from __future__ import annotations

import re
from collections.abc import Mapping

from kvorum.ctl.base.errors import Exit, Failure
from kvorum.sync.client import Client

_SURE_ID_DIGITS = 12
"""The number of hexadecimal digits from which a word is taken as an ID without reading the member list.

A cluster in trouble may be unable to list its members.
"""


def as_id(word: str) -> int | None:
    if re.fullmatch("[0-9a-fA-F]+", word) and int(word, 16) < 1 << 64:
        return int(word, 16)
    return None


def _resolve(word: str, names: Mapping[int, str]) -> int:
    """The ID of the member that `word` means, given the members' names by ID.

    One member's ID takes precedence over another's name. An unknown ID is returned, for the cluster to refuse.
    """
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
    """The ID of the member that `word` names, by its ID or its name.

    If several members have the name, the one with the ID `unless` is ignored. `member replace` passes the new member,
    which can have the same name as the old one.
    """
    id = as_id(word)
    if id is not None and len(word) >= _SURE_ID_DIGITS:
        return id
    names = {member.ID: member.name for member in client.member_list().members}
    if unless in names and list(names.values()).count(word) > 1:
        names[unless] = ""
    return _resolve(word, names)
