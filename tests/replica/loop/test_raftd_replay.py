"""Without a leader, a restarted raft process replays the entries that an earlier apply process has applied."""

from __future__ import annotations

import pytest

from cluster.ipc.message_types import Committed, Replay
from storage.log.entry import HardState
from tests.replica.raftd_harness import RaftdHarness


@pytest.mark.parametrize(
    ("index", "term", "replayed"),
    [(3, 2, [1, 2, 3]), (1, 1, [1, 2]), (3, 1, [1, 2]), (5, 2, [1, 2])],
    ids=["after the commit index on disk", "before it", "another term", "after the log"],
)
def test_replay_commits_only_an_entry_of_this_log(index: int, term: int, replayed: list[int]) -> None:
    harness = RaftdHarness(terms=[1, 1, 2, 2], hard_state=HardState(2, 0, 2))
    harness.turn(Replay(harness.attach(), index, term))
    sent = [message for message in harness.apply_messages if isinstance(message, Committed)]
    assert [entry.index for message in sent for entry in message.entries] == replayed
