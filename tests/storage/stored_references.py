"""Writes large values to a store, and lists the rows that refer to them."""

from __future__ import annotations

import random

from storage import proposal_format, row_keys
from tests.support.stores import batch

VALUE = random.Random(1).randbytes(4096)


def apply(keyspace, *entries):
    """Apply entries, each a mark and requests, in one transaction."""
    txn = keyspace.begin()
    for mark, *requests in entries:
        index = txn.index + 1
        txn.apply(index, 1, proposal_format.pack_proposal(1, 1, index, mark, batch(*requests)))
    keyspace.commit(txn)


def stored_references(engine):
    """The `k` rows that are references, with their targets."""
    rows = engine._db.items(from_key=row_keys.LATEST)
    return {row: value for row, value in rows if row[:1] == row_keys.LATEST and value[:1] == row_keys.REVISIONS}
