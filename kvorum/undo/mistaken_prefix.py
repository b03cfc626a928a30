"""Finds the prefix that an import was probably meant to have, from the keys that it would prune.

An import puts `prefix` before each key of the file, which gives `keys`. With --prune it also deletes the other stored
keys below the prefix, `pruned`. A match with a key that is not pruned is no evidence of a mistake: a file that is
copied from staging/ to prod/ always matches staging/.

Private (docs/reference/python.md).
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable

from kvorum import errors
from kvorum.core import api
from kvorum.recipes.steps import Steps

__all__: list[str] = []

_BESIDE_SLASH = re.compile(rb"^|(?<=/)|(?=/)")
_BESIDE_PUNCTUATION = re.compile(rb"^|(?<=[^0-9A-Za-z\x80-\xff])|(?=[^0-9A-Za-z\x80-\xff])")


def better_prefixes(prefix: bytes, keys: Collection[bytes], pruned: Iterable[bytes]) -> list[bytes]:
    """The prefixes that, in place of `prefix`, would make the most of the file's keys match keys in `pruned`.

    For example, a file has the key `url`, and is imported with the prefix prod/. That creates prod/url and prunes the
    stored prod/db/url. The result is [prod/db/], because with that prefix the file would update the stored key.

    A candidate must end beside a slash, so the stored prod/db_url does not suggest prod/db_. If `prefix` does not end
    with a slash, any punctuation counts. The result is empty if nothing matches.
    """
    boundaries = _BESIDE_SLASH if prefix.endswith(b"/") else _BESIDE_PUNCTUATION
    # Split each pruned key at each boundary. If the rest is a key of the file, the start gets a vote as the prefix.
    # `lengths` rules out most splits before a key is built.
    lengths = {len(key) - len(prefix) for key in keys} - {0}
    matches: Counter[bytes] = Counter()
    for key in pruned:
        for boundary in boundaries.finditer(key):
            at = boundary.start()
            if len(key) - at in lengths and prefix + key[at:] in keys:
                matches[key[:at]] += 1
    most = max(matches.values(), default=0)
    return sorted(other for other, count in matches.items() if count == most)


def source_prefix(prefix: bytes, keys: Collection[bytes], pruned: Iterable[bytes]) -> Steps[bytes]:
    """The prefix that the file's keys still have from the place where they were exported, or b"" if none is evident.

    For example, the cluster has staging/url and prod/url. A file is exported without a prefix, so it has the whole key
    staging/url. Importing it with the prefix prod/ would create prod/staging/url and prune prod/url, although the user
    meant to update prod/url. The result is staging/.

    A folder is returned if all the file's keys begin with it, one of them would match a pruned key without it, and the
    cluster has that key as the file spells it.
    """
    first = min(keys).removeprefix(prefix)
    last = max(keys).removeprefix(prefix)
    # The folders that contain the file's lowest and highest key, and so all its keys.
    folders = list(filter(last.startswith, (first[: slash.end()] for slash in re.finditer(b"/", first))))
    for key in pruned:
        for folder in folders:
            in_file = folder + key[len(prefix) :]
            if prefix + in_file in keys:
                try:
                    response = yield api.get_response(in_file, count_only=True)
                except errors.PermissionDenied:  # so this user has not exported it
                    return b""
                return folder if response.count else b""
    return b""
