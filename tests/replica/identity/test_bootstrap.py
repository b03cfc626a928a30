"""Which members may vote with an empty log: all ways in which members can start, lose a disk, and return."""

from __future__ import annotations

from itertools import combinations, product

import pytest

from cluster.ipc.peer_messages import Verdict
from cluster.replica.identity.bootstrap import Bootstrap

PATIENCE = 5


def admitted(members: int, verdicts: dict[int, Verdict], waited: int = 0) -> bool:
    """Member 1, after these answers and so many ticks."""
    bootstrap = Bootstrap(1, range(2, members + 1), PATIENCE)
    for peer, verdict in verdicts.items():
        bootstrap.record_verdict(peer, verdict)
    for _ in range(waited):
        bootstrap.tick()
    return bootstrap.admitted()


@pytest.mark.parametrize("members", range(2, 8))
def test_a_member_that_lost_its_log_is_admitted_only_where_a_majority_is_empty(members: int) -> None:
    """For each set of peers that may have stored the id of its first log, and each set that answers on its return."""
    peers = range(2, members + 1)
    sets = [set(some) for count in range(members) for some in combinations(peers, count)]
    for first in sets:
        began_by_a = admitted(members, dict.fromkeys(first, Verdict.STARTED))
        began_by_b = admitted(members, dict.fromkeys(first, Verdict.EMPTY), PATIENCE)
        if not (began_by_a or began_by_b):
            continue
        for answering in sets:
            again = {peer: Verdict.REPLACED if peer in first else Verdict.STARTED for peer in answering}
            assert not admitted(members, again, 10 * PATIENCE)


def test_the_members_of_a_new_cluster_begin_when_enough_are_there() -> None:
    empty = Verdict.EMPTY
    assert admitted(1, {})
    assert [admitted(3, dict.fromkeys(up, empty)) for up in ((), (2,), (2, 3))] == [False, False, True]
    assert [admitted(3, dict.fromkeys(up, empty), PATIENCE) for up in ((), (2,))] == [False, True]
    assert [admitted(5, dict.fromkeys(up, empty)) for up in ((2, 3), (2, 3, 4))] == [False, True]
    assert [admitted(5, dict.fromkeys(up, empty), PATIENCE) for up in ((2,), (2, 3))] == [False, True]


def test_a_member_does_not_start_by_a_timeout_if_a_peer_has_a_log() -> None:
    """The silent peer may be the one that knows the lost log."""
    assert not admitted(3, {2: Verdict.STARTED}, 10 * PATIENCE)


def test_the_wait_for_the_silent_begins_with_the_majority() -> None:
    bootstrap = Bootstrap(1, (2, 3), PATIENCE)
    for _ in range(PATIENCE):
        bootstrap.tick()
    bootstrap.record_verdict(2, Verdict.EMPTY)
    assert not bootstrap.admitted()
    for _ in range(PATIENCE):
        bootstrap.tick()
    assert bootstrap.admitted()


def test_one_member_of_a_new_cluster_is_the_first() -> None:
    firsts = []
    for id in (1, 2, 3):
        bootstrap = Bootstrap(id, {1, 2, 3} - {id}, PATIENCE)
        for peer in bootstrap.peers:
            bootstrap.record_verdict(peer, Verdict.EMPTY)
        firsts.append(bootstrap.first_of_new_cluster())
    assert firsts == [True, False, False]


def test_no_member_is_the_first_where_another_has_started() -> None:
    for verdicts in product(Verdict, repeat=2):
        bootstrap = Bootstrap(1, (2, 3), PATIENCE)
        for peer, verdict in zip((2, 3), verdicts, strict=True):
            bootstrap.record_verdict(peer, verdict)
        assert bootstrap.first_of_new_cluster() == (verdicts == (Verdict.EMPTY, Verdict.EMPTY))
