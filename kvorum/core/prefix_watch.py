"""The arguments of a watch on a prefix, for both clients."""

from __future__ import annotations

from kvorum.core.ignored_arguments import warn_ignored
from kvorum.core.watch import WatchOptions
from kvorum.txn import Key, prefix_range, to_bytes


def set_prefix(options: WatchOptions, prefix: Key) -> bytes:
    """Set `range_end` in `options` for the prefix, and return the start key. Warns if another end was given."""
    key, end = prefix_range(prefix)
    given = options.get("range_end")
    if given and to_bytes(given) != end:
        warn_ignored("range_end", "in a watch on a prefix")
    options["range_end"] = end
    return key
