"""Runs the simulator with many seeds. No promise may be broken in any run.

A failure prints the command that repeats the run.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from storage.state import journal
from tests.seeds import FIRST_NEW_SEED, new_seeds, open_ended
from tests.simulation.__main__ import attempt, main, replay_command
from tests.simulation.faults import Faults
from tests.simulation.plan import Focus
from tests.simulation.run import Report, Run

FIRST = (355, 121, 110, 230, 115, 100, 111, 125, 131, 127, 133, 138, 174, 166, 176, 146, 109, 159)
"""Seeds that together reach all rare states. They run first. An outdated entry only makes the test slower."""
SEEDS = range(100, 400)
GENERAL_STATES = (
    "batch committed again",
    "clocks that disagree",
    "log read from disk",
    "port closed while its member is heard",
    "log released",
    "log tail replaced",
    "member refused after its disk was lost",
    "opened without its beginning",
    "store lost batches",
    "store replaced",
    "write lost",
    "write torn",
    "Compacted",
    "ConnectionLost",
    "NoSpace",
    "TimedOut",
    "TooManyRequests",
    "failpoint struck",
    "watch canceled by compaction",
    "watch progress",
    "watcher's queue full",
    "response during recovery",
    "no leader after a power loss",
    "event received by broadcast",
    "publication dropped",
    "subscriber reconnected",
    "broadcast watcher compacted",
    "broadcast watcher's queue full",
    "watch paused",
    "membership changed: MEMBER_ADD",
    "membership changed: MEMBER_REMOVE",
)
STORE_STATES = (
    "range tombstone",
    "large lease end",
    "tombstone during a sweep",
    "lease id reused during cleaning",
    "lease id ended again during cleaning",
    "compaction at the newest revision",
    "compaction at a tombstone",
    "compaction during a sweep",
    "compaction during cleaning",
    "members differ in their sweeps",
    "members differ in their cleaning",
    "snapshot of an unfinished sweep",
    "store opened during a sweep",
    "store opened during cleaning",
    "store checked during a sweep",
    "store checked during cleaning",
    "backup restored during background work",
)
GROWTH_STATES = (
    "membership changed: MEMBER_PROMOTE",
    "membership changed: MEMBER_REMOVE",
    "second voter added beside a learner that is down",
    "founder wiped",
    "member refused after its disk was lost",
    "store replaced",
)
LEASE_STATES = (
    "LeaseNotFound",
    "lease found dead",
    "lease ran out",
    "lease renewed",
    "lessor named",
    "entry of an old lessor",
    "checkpoint taken back",
    "entries announced ahead of the disk",
)
SESSION_STATES = (
    "write in doubt got its result",
    "resent after an ambiguous error",
    "result repeated: PUT",
    "result repeated: DELETE_RANGE",
    "result repeated: TXN",
    "result repeated: LEASE_GRANT",
    "result repeated: LEASE_REVOKE",
    "error repeated",
    "result repeated by another member",
    "result from a reopened store",
    "result from a snapshot",
    "write overtaken by a later one",
    "attempt after its acknowledgement",
    "attempt after the end of its session",
    "session expired",
    "session evicted",
    "result evicted",
    "session lost with a write in doubt",
    "write moved to a new session",
    "write reported as unavailable",
    "exact count",
)
DAMAGE_STATES = (
    "damage while a member is down",
    "damage while a member is lost",
    "all running stores damaged",
    "damage found in a turn",
    "store stalled by an entry",
    "snapshot of a damaged store refused",
    "damaged store kept",
    "writes on damaged stores",
    "damaged store replaced",
    "damaged store replaced by an older one",
    "damaged store replaced without a leader",
    "damaged store rebuilt from the log",
)
RARE = {
    Focus.GENERAL: GENERAL_STATES,
    Focus.STORE: STORE_STATES,
    Focus.GROWTH: GROWTH_STATES,
    Focus.LEASES: LEASE_STATES,
    Focus.SESSIONS: SESSION_STATES,
    Focus.DAMAGE: DAMAGE_STATES,
}
"""The states that the fixed seeds of each focus must reach (World.seen)."""


def seeds_of(focus: Focus) -> list[int]:
    return [seed for seed in dict.fromkeys((*FIRST, *SEEDS)) if Focus.of(seed) is focus]


def keeps_its_promises(seed: int) -> Report:
    report = attempt(seed)
    assert not report.wrong, "\n".join([*report.wrong[:5], "replay: " + replay_command(seed)])
    assert not report.undecided, "the search for an order gave up; replay: " + replay_command(seed)
    return report


def missing(focus: Focus, reports: list[Report]) -> list[str]:
    """The states, faults and amounts that these runs have not reached."""
    seen = sum((report.seen for report in reports), Counter[str]())
    reached = {state: seen[state] > 0 for state in RARE[focus]}
    operations = sum(report.operations for report in reports)
    reached["answers"] = sum(report.answered + report.lease_answers for report in reports) > operations / 5
    if focus is Focus.GENERAL:
        faults = sum((Counter(report.faults) for report in reports), Counter[str]())
        reached |= {f"fault {kind}": faults[kind] >= 10 for kind in (*Faults.kinds(), "at_election")}
        reached["answers without leases"] = sum(report.answered for report in reports) > operations / 5
        reached["elections"] = sum(report.elections for report in reports) > 3 * len(reports)
        reached["unknown outcomes"] = sum(report.maybe for report in reports) > 15 * len(reports)
        reached["events"] = sum(report.received for report in reports) > 15 * len(reports)
    return [name for name, enough in reached.items() if not enough]


@pytest.mark.integration
@pytest.mark.soak(except_for=[focus.value for focus in (Focus.STORE, Focus.GROWTH, Focus.SESSIONS)])
@pytest.mark.parametrize("focus", Focus, ids=lambda focus: focus.value)
def test_the_fixed_seeds_keep_the_promises_and_reach_the_rare_states(focus: Focus) -> None:
    """K1 to K11, W1 to W9, L1 to L8, D1, D2, D8 (docs/reference/guarantees.md) and Raft's five properties. The faults:
    crashes, pauses, partitions, lost and repeated messages, clocks at different speeds, power loss, torn writes, failed
    syncs, full and slow disks, and clients that stop reading.

    Without faults, or without responses to the clients, every run would pass. So the runs must also reach each rare
    state, and the test takes seeds until they have. If one is missing, make it more likely in plan.py."""
    reports = []
    for seed in seeds_of(focus)[:30]:
        reports.append(keeps_its_promises(seed))
        if not missing(focus, reports):
            break
    assert missing(focus, reports) == []


@pytest.mark.parametrize("focus", Focus, ids=lambda focus: focus.value)
def test_a_short_run_of_each_focus_keeps_the_promises(focus: Focus) -> None:
    report = attempt(seeds_of(focus)[0], seconds=8)
    assert report.wrong == []
    assert report.answered + report.lease_answers > 0


@pytest.mark.soak
@pytest.mark.parametrize("first", [*range(100, 140, 10), 199, *range(FIRST_NEW_SEED, FIRST_NEW_SEED + 60, 10)])
def test_further_fixed_seeds_keep_the_promises(first: int) -> None:
    """In seed 199, the majority needs a snapshot while no store is intact. From FIRST_NEW_SEED on, the stores also
    record the clocks' steps back, and members resend on new connections."""
    for seed in range(first, first + 10):
        keeps_its_promises(seed)


@pytest.mark.soak
def test_the_last_voter_learns_of_a_removal_from_a_member_that_has_released_it() -> None:
    keeps_its_promises(785681308375)


def test_members_agree_on_the_times_that_go_back() -> None:
    run = Run(FIRST_NEW_SEED + 1, seconds=5)
    assert run.go().wrong == []
    assert any(journal.stored(node.engine).rings.back_count for node in run.nodes.values())


def test_the_same_seed_gives_the_same_run() -> None:
    """The runs are the same to the last frame. Another seed gives another run."""
    first, again, other = (attempt(seed, seconds=5) for seed in (3, 3, 4))
    assert (first.digest, first.events, first.operations) == (again.digest, again.events, again.operations)
    assert first.digest != other.digest


@pytest.mark.soak
def test_a_seed_does_not_depend_on_the_hash_seed() -> None:
    """T5: nothing may depend on the order of a set, neither in the simulator nor in the shipped code."""
    program = (
        "from tests.simulation.__main__ import attempt; r = attempt(11, seconds=5); print(r.digest, r.events, r.wrong)"
    )
    root = Path(__file__).parents[2]
    runs = [
        subprocess.Popen(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=root,
            stdout=subprocess.PIPE,
            text=True,
        )
        for hash_seed in ("0", "1", "2")
    ]
    output = [run.communicate()[0].split() for run in runs]
    assert output[0][2:] == ["[]"]
    assert output[0] == output[1] == output[2]


@pytest.mark.soak
def test_a_failing_seed_prints_the_command_that_repeats_it(capsys: pytest.CaptureFixture[str]) -> None:
    """The repeated run fails in the same way, at the same microsecond."""
    assert main(["--seeds", "0:2", "--mutant", "HasNoHighWaterMark"]) == 1
    lines = capsys.readouterr().out.splitlines()
    failure, replay = lines[0], next(line for line in lines if line.startswith("replay: "))
    command = replay.removeprefix("replay: python -m tests.simulation ").split()
    assert main([*command, "--trace"]) == 1
    trace = capsys.readouterr().out
    assert failure.partition("\n")[0] in trace
    assert "is LEADER in term" in trace


@open_ended
@pytest.mark.parametrize("core", range(2))
def test_new_seeds_keep_them_too(core: int, record_property: Callable[[str, object], None]) -> None:
    """Each is half a minute of a cluster with faults."""
    passed = sum(1 for seed in new_seeds() if keeps_its_promises(seed))
    record_property("seeds", passed)
