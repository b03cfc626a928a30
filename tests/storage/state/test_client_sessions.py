"""Client sessions in the store: the model test (tests/storage/session_trial.py), its mutants, and fair eviction."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from kvorum import etcd_pb2 as pb
from storage.mvcc.reads import run_steps
from storage.state import client_sessions, permissions, session_writes, write_txn
from storage.state.changes import Changes
from storage.state.client_sessions import ClientSession, ClientSessions
from storage.state.result_blocks import NOT_KEPT, Block
from storage.state.results import Result
from storage.state.session_writes import SessionWrites
from tests.storage.session_trial import RARE, Trial, record
from tests.support.memory_engine import MemoryEngine

SEEDS = range(12)
MORE_SEEDS = [pytest.param(range(first, first + 60), marks=pytest.mark.soak) for first in (12, 72)]


def run_trials(seeds: range, patch: pytest.MonkeyPatch) -> Counter[str]:
    seen: Counter[str] = Counter()
    for seed in seeds:
        trial = Trial(seed, patch)
        try:
            trial.run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        seen += trial.seen
    return seen


@pytest.mark.integration
@pytest.mark.parametrize("seeds", [SEEDS, *MORE_SEEDS])
def test_each_write_is_applied_once_and_retries_get_its_result(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = run_trials(seeds, monkeypatch)
    assert [state for state in RARE if not seen[state]] == []


def _forget_without_a_trace(self: ClientSessions, session: ClientSession, id: int) -> None:
    self._remove(session, 0, sum(block.high <= id for block in session.blocks))


def _end_any_period(self: ClientSessions, period: int, end: Callable[..., None] = ClientSessions.end_period) -> None:
    end(self, self.period)


def _any_owner(self: Changes, name: bytes, own: Callable[..., ClientSession] = Changes.own_session) -> ClientSession:
    self.user()
    return self.sessions.by_name.get(name) or own(self, name)


MUTANTS: dict[str, tuple[Any, str, Any]] = {
    "no duplicate is found": (ClientSession, "find", lambda self, id: None),
    "the fast path takes duplicates": (
        SessionWrites,
        "new_until",
        lambda self, txn, numbers, at, new=SessionWrites.new_until: (
            len(numbers) if new(self, txn, numbers, at) > at else at
        ),
    ),
    "the fast path records nothing": (SessionWrites, "collect", lambda *args: None),
    "forgotten writes are new again": (ClientSessions, "_forget", _forget_without_a_trace),
    "a restart loses the sessions": (ClientSessions, "_load", lambda self, engine: None),
    "a split loses the upper block": (Block, "split", lambda self, id, split=Block.split: split(self, id)[:1]),
    "the rest of an entry has no session": (write_txn, "in_session", lambda session, acknowledged: b""),
    "a mass deletion repeats no count": (
        session_writes,
        "_stored",
        lambda result, request: Result(result.status, result.revision, result.body),
    ),
    "a duplicate tick counts": (ClientSessions, "end_period", _end_any_period),
    "any user may use a session": (Changes, "own_session", _any_owner),
    "results outlive a read permission": (permissions, "reads_less", lambda *args: False),
    "the total is unbounded": (ClientSessions, "_evict_results", lambda self: None),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_model_catches(mutant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*MUTANTS[mutant])
    with pytest.raises(AssertionError):
        run_trials(SEEDS, monkeypatch)


def write(table: ClientSessions, name: bytes, id: int, size: int) -> None:
    table.use(table.by_name[name], 0, id)
    table.record(table.by_name[name], [id], [Result(0, id, bytes(size))])


def test_a_flood_displaces_only_the_sessions_and_results_of_its_source(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_sessions, "SESSIONS_MAX", 16)
    monkeypatch.setattr(client_sessions, "TOTAL_BYTES_MAX", 20_000)
    table = ClientSessions(MemoryEngine())
    for name, owner in ((b"large", "ada"), (b"small", "bob")):
        table.open(name, owner, 1)
        write(table, name, 1, 5000 if owner == "ada" else 10)
    for index in range(2, 100):
        table.open(b"%d" % index, "bob", index)
    for index in range(2, 100):
        write(table, b"%d" % (99 - index % 4), index, 2000)
    assert table.by_name[b"large"].find(1) == Result(0, 1, bytes(5000))
    assert table.by_name[b"small"].find(1) == Result(0, 1, bytes(10))


def test_large_results_do_not_reject_an_earlier_write_that_arrives_late(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_sessions, "SESSION_BYTES_MAX", 20_000)
    table = ClientSessions(MemoryEngine())
    table.open(b"s", "", 1)
    for id in range(2, 20):
        write(table, b"s", id, 5000)
    assert [table.by_name[b"s"].find(id) for id in (1, 2)] == [None, Result(NOT_KEPT, 2, b"")]


def test_the_corruption_check_covers_the_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    trial = Trial(0, monkeypatch)
    before = run_steps(trial.proposer.keyspace.state_hashes())
    trial.apply(record(pb.SessionCreate(session=bytes(16))))
    after = run_steps(trial.proposer.keyspace.state_hashes())
    assert after != before == after._replace(sessions=before.sessions)


@pytest.mark.parametrize("lease_ends", ["in an earlier batch", "in the same batch"])
def test_mass_deletion_resent_in_the_same_batch_repeats_its_count(lease_ends, monkeypatch) -> None:
    """The count is made after the commit, and skips the rows of a large lease that are not cleaned up yet."""
    trial, name = Trial(0, monkeypatch), bytes(16)
    trial.apply(record(pb.SessionCreate(session=name)) + record(pb.LeaseGrantRequest(ID=7, TTL=60)))
    trial.apply(b"".join(record(pb.PutRequest(key=b"k%d" % at, lease=at % 2 * 7)) for at in range(10)))
    before = record(pb.LeaseRevokeRequest(ID=7))
    if lease_ends == "in an earlier batch":
        trial.apply(before)
        before = record(pb.PutRequest(key=b"other"))
    deletion = record(pb.DeleteRangeRequest(key=b"k", range_end=b"l"), 1)
    results, _ = trial.apply(before + session_writes.in_session(name, 0) + deletion * 2)
    assert [pb.DeleteRangeResponse.FromString(result.body).deleted for result in results[1:]] == [5, 5]
