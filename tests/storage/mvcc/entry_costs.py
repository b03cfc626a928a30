"""Applies single log entries to a store, for the tests of their limits."""

from __future__ import annotations

from storage.mvcc import limits
from storage.proposal_format import pack_proposal
from tests.support.stores import answer, batch, complete


def apply(keyspace, records, *, mark=limits.MARK, needs_results=True, prev=False):
    index = keyspace.applied[0] + 1
    turn = keyspace.begin(prev=prev)
    outcome = turn.apply(index, 1, pack_proposal(1, 1, index, mark, records), needs_results=needs_results)
    keyspace.commit(turn)
    return outcome


def write(store, request, **options):
    (result,) = apply(store.keyspace, batch(request), **options).results
    return answer(request, complete(store.keyspace, result))
