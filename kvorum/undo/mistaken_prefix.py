"""Finds the prefix that an import was probably meant to have, from the keys that it would prune.

Other keys alone are no evidence: a file that is copied from staging/ to prod/ always matches staging/.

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
    """The prefixes under which the most of the file's `keys` would match keys that the import would prune.

    A prefix ends beside a separator, so the file's `url` matches neither prod/curl nor, below prod/, prod/db_url.
    """
    boundaries = _BESIDE_SLASH if prefix.endswith(b"/") else _BESIDE_PUNCTUATION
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
    """The prefix from which the file was evidently exported, if its keys still begin with it. Otherwise empty.

    It is staging/ if the file has the stored key staging/url, so that prod/staging/url would replace prod/url.
    """
    first = min(keys).removeprefix(prefix)
    last = max(keys).removeprefix(prefix)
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
