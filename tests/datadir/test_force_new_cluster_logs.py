"""--force-new-cluster with each kind of membership change at the end of the log, in a real WAL and store."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from storage.log.configuration import Configuration, decode, encode
from storage.log.entry import EntryKind
from tests.datadir.survivor import NOW_MS, Survivor


def member(id: int, *, learner: bool = False) -> pb.Member:
    return pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"], isLearner=learner)


def change(configuration: Configuration, removed: Sequence[int] = ()) -> bytes:
    ids = sorted({*configuration.voters, *configuration.learners})
    members = [member(id, learner=id in configuration.learners) for id in ids]
    return encode(configuration, pb.Membership(members=members, removed=map(member, removed)).SerializeToString())


@pytest.fixture
def survivor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Survivor:
    return Survivor(tmp_path, monkeypatch)


REMOVES_OTHER = change(Configuration((1,)), [2])
REMOVES_SURVIVOR = change(Configuration((2,)), [1])
ADDS_VOTER = change(Configuration((1, 2, 3)))
JOINT = change(Configuration((1,), outgoing=(1, 2), auto_leave=True), [2])
LOGS = {
    "no change": ([], [2]),
    "removal of the other": ([REMOVES_OTHER], [2]),
    "new voter": ([ADDS_VOTER], [2, 3]),
    "new learner": ([change(Configuration((1, 2), learners=(3,)))], [2, 3]),
    "survivor is a learner": ([change(Configuration((2,), learners=(1,)))], [2]),
    "two changes": ([ADDS_VOTER, change(Configuration((1, 3)), [2])], [2, 3]),
    "joint": ([JOINT], [2]),
    "end of joint": ([JOINT, encode(Configuration((1,)))], [2]),
}
"""The changes in the log, and the members that are removed in the end."""


@pytest.mark.soak(except_every=4)
@pytest.mark.parametrize("state", ["uncommitted", "committed", "applied"])
@pytest.mark.parametrize("name", LOGS)
def test_survivor_becomes_the_only_member(survivor: Survivor, name: str, state: str) -> None:
    changes, removed = LOGS[name]
    last = len(changes) + 1
    survivor.write(changes, commit=1 if state == "uncommitted" else last, applied=last if state == "applied" else 0)
    before, _ = survivor.log()
    assert survivor.force() == 0
    entries, commit = survivor.log()
    assert entries[: len(before)] == before
    configurations = [entry for entry in entries if entry.kind == EntryKind.CONFIG]
    assert configurations[-1].index <= commit
    assert decode(configurations[-1].data)[0] == Configuration((1,))
    context = [context for entry in configurations if (context := decode(entry.data)[1])][-1]
    who = pb.Membership.FromString(context)
    assert ([*who.members], [one.ID for one in who.removed]) == ([member(1)], removed)
    assert survivor.force() == 0
    assert survivor.log() == (entries, commit), "a second start with the flag changes nothing"


def test_uncommitted_removal_of_the_survivor_is_reverted(survivor: Survivor) -> None:
    survivor.write([REMOVES_SURVIVOR], commit=1)
    assert survivor.force() == 0
    entries, commit = survivor.log()
    forced = pb.Membership(forced=[pb.ForcedRemoval(ID=2, time_ms=NOW_MS)]).SerializeToString()
    assert (entries[-1].data, entries[-1].index) == (REMOVES_OTHER + forced, commit)


@pytest.mark.parametrize(
    ("changes", "commit", "applied"),
    [
        ([REMOVES_SURVIVOR], 2, 0),
        ([REMOVES_SURVIVOR], 1, 2),
        ([REMOVES_SURVIVOR, change(Configuration((2, 3)), [1])], 1, 0),
    ],
    ids=["by the commit index", "by the store", "by the next change"],
)
def test_member_whose_removal_is_committed_is_refused(
    survivor: Survivor, changes: list[bytes], commit: int, applied: int
) -> None:
    survivor.write(changes, commit=commit, applied=applied)
    before = survivor.log()
    assert survivor.force() == Exit.REMOVED
    assert survivor.log() == before


def test_added_member_that_has_not_received_its_addition_continues_alone(survivor: Survivor) -> None:
    survivor.config = survivor.config._replace(joined=True)
    survivor.write([change(Configuration((2,), learners=(3,)))], commit=2)
    assert survivor.force() == 0
    configuration, context = decode(survivor.log()[0][-1].data)
    assert (configuration, [*pb.Membership.FromString(context).members]) == (Configuration((1,)), [member(1)])


def test_running_member_whose_removal_is_uncommitted_prevents_it(survivor: Survivor) -> None:
    survivor.write([REMOVES_OTHER], commit=1)
    survivor.running = {2}
    before = survivor.log()
    assert survivor.force() == Exit.USAGE
    assert survivor.log() == before


def test_store_that_is_ahead_of_the_log_is_refused(survivor: Survivor) -> None:
    """The appended entry would make the log as long as the store, and hide that entries were lost."""
    survivor.write([], commit=2, applied=3)
    before = survivor.log()
    assert survivor.force() == Exit.DAMAGED
    assert survivor.log() == before
