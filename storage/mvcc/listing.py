"""Lists the current keys like a directory, in pages (storage.mvcc.pages): the keys and folders directly below a prefix.

A *folder* is a key prefix that ends with the separator. The first key of a folder proves that the folder exists, and
one seek skips its other keys. Only the keys of a large lease that has just ended are visited one by one, until
storage.state.cleaning has deleted their rows. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvorum import etcd_pb2 as pb
from storage.engine.base import Engine
from storage.mvcc import pages
from storage.mvcc.pages import KeyRange
from storage.mvcc.range_tombstones import is_ended
from storage.mvcc.states import LatestState


def page(
    engine: Engine, ending: dict[int, int], ranges: Sequence[KeyRange], depth: int, separator: bytes
) -> pb.ListResponse:
    """One page of the key and folder names in `ranges`, which are sorted and disjoint. `depth` is the length of the
    listed prefix. `ending` maps each ended lease whose keys are still stored to the revision that ended it, and those
    keys are left out. The response has a cursor if the page ends early."""
    response = pb.ListResponse()
    rows = LatestState(engine, {})  # includes the keys of ended leases, since a page can end among them
    cost = 0
    cursor = b""  # the keys below the cursor are done
    for start, end in ranges:
        cursor = max(cursor, start)
        while end is None or cursor < end:
            if cost >= pages.PAGE_COST:
                response.cursor = cursor
                return response
            cost += pages.SEEK_COST
            for entry in rows.entries(cursor, end, brief=True):
                assert entry is not None
                key = entry[0][1:]
                kv = entry[1]
                cost += pages.ROW_COST + len(kv)
                cursor = key + b"\0"
                if not (ending and is_ended(ending, kv)):
                    name, is_folder = pages.child(key, depth, separator)
                    response.names.append(name)
                    if is_folder:
                        # Skip the folder's other keys: the outer loop opens a new scan after them.
                        after = pages.upper_bound(name)
                        if after is None:
                            return response
                        cursor = after
                        break
                if cost >= pages.PAGE_COST:
                    break
            else:
                break
    return response
