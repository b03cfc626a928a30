"""Which proposals count as copies."""

import pytest

from cluster.replica.links.forwarded_proposals import ForwardedProposals
from cluster.replica.loop.request_ids import RequestIds


@pytest.mark.parametrize("nonce", [0, 12345, (1 << 64) - (3 << 40) - 5])
def test_only_earlier_batches_of_the_same_process_and_term_are_copies(nonce):
    """The last nonce lets the IDs wrap around."""
    ids = RequestIds(3, nonce)
    forwarded = ForwardedProposals()
    assert not forwarded.is_copy(1, ids.id_of(1))
    forwarded.record(1, ids.id_of(7))
    assert [number for number in range(1, 12) if forwarded.is_copy(1, ids.id_of(number))] == list(range(1, 8))
    assert not forwarded.is_copy(2, ids.id_of(7))
    assert not forwarded.is_copy(1, RequestIds(4, nonce).id_of(1))
    forwarded.forget()
    assert not forwarded.is_copy(1, ids.id_of(7))
