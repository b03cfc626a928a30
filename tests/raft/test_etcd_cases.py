"""Runs the test cases of etcd-io/raft for majorities and membership changes against our code.

`go mod download` gets the module, and the test reads the files from Go's cache. Each case is a command with its
arguments, optional input lines, `----`, and the result.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from cluster.raft.membership import Change, ChangeKind, ChangeRefused, enter_joint, leave_joint, simple
from cluster.raft.quorum import VoteResult, Voters
from storage.log.configuration import Configuration, decode, encode, members
from tests.system.realclients import go_programs

pytestmark = pytest.mark.integration

MODULE = "go.etcd.io/raft/v3@v3.6.0"
SECONDS = 240.0

OUTCOMES = {"VoteWon": VoteResult.WON, "VotePending": VoteResult.PENDING, "VoteLost": VoteResult.LOST}
KINDS = {"v": ChangeKind.VOTER, "l": ChangeKind.LEARNER, "r": ChangeKind.REMOVED}
REFUSALS = {
    "can't leave a non-joint config": "the configuration is not joint",
    "can't make a zero-voter config joint": "there are no voters yet",
    "config is already joint": "the configuration is joint",
    "can't apply simple config change in joint config": "the configuration is joint",
    "more than one voter changed without entering joint config": "more than one voter changes",
    "removed all voters": "no voter would be left",
}


class Case(NamedTuple):
    at: str
    command: str
    arguments: dict[str, list[str]]
    input: list[str]
    answer: list[str]


@pytest.fixture(scope="module")
def cases() -> Path:
    """The folder of the module."""
    go = go_programs.compiler()
    done = subprocess.run([go, "mod", "download", "-json", MODULE], capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
    return Path(json.loads(done.stdout)["Dir"])


def read(folder: Path) -> Iterator[Case]:
    for path in sorted(folder.glob("*.txt")):
        lines = path.read_text().splitlines()
        text = [line if not line.startswith("#") else "" for line in lines]
        at = 0
        while at < len(text):
            if not text[at]:
                at += 1
                continue
            middle = text.index("----", at)
            end = text.index("", middle) if "" in text[middle:] else len(text)
            command, _, rest = text[at].partition(" ")
            arguments = {
                name: re.findall(r"[\w_]+", value) for name, value in re.findall(r"(\w+)=(\([^)]*\)|\S+)", rest)
            }
            words = " ".join(text[at + 1 : middle]).split()
            yield Case(f"{path.name}:{at + 1}", command, arguments, words, text[middle + 1 : end])
            at = end


def test_majorities_decide_as_they_do_in_etcd(cases: Path) -> None:
    """One thing is different: without voters we decide nothing. etcd takes this as a yes, because the second half of a
    simple configuration is empty there."""
    count = 0
    for at, command, arguments, _, answer in read(cases / "quorum" / "testdata"):
        incoming = tuple(map(int, arguments.get("cfg", ())))
        outgoing = tuple(int(id) for id in arguments.get("cfgj", ()) if id != "zero")
        voters = Voters(incoming, outgoing)
        words = arguments.get("idx") or arguments.get("votes", ())
        reported = {
            id: word for id, word in zip(voters_in_order(incoming, outgoing), words, strict=True) if word != "_"
        }
        if command == "committed":
            expected = int(answer[-1]) if incoming else 0
            assert voters.quorum_value({id: int(index) for id, index in reported.items()}) == expected, at
        else:
            assert command == "vote", at
            vote_result = OUTCOMES[answer[-1]] if incoming else VoteResult.LOST
            assert voters.vote_result({id: vote == "y" for id, vote in reported.items()}) is vote_result, at
        count += 1
    assert count > 100


def voters_in_order(*halves: tuple[int, ...]) -> list[int]:
    """As a case names them: each once, where it comes first."""
    return list(dict.fromkeys(id for half in halves for id in half))


def test_the_membership_changes_as_it_does_in_etcd(cases: Path) -> None:
    """Each file is the life of one cluster. `u`, news of a member, and a change of member 0, which never is one, leave
    the configuration as it is."""
    count = 0
    configurations: dict[str, Configuration] = {}
    for at, command, arguments, words, answer in read(cases / "confchange" / "testdata"):
        file = at.partition(":")[0]
        before = configurations.get(file, Configuration())
        changes = [Change(KINDS[word[0]], int(word[1:])) for word in words if word[0] != "u" and word[1:] != "0"]
        auto_leave = arguments.get("autoleave") == ["true"]
        after, refusal = changed(before, command, changes, auto_leave)
        if answer[0] in REFUSALS:
            assert refusal == REFUSALS[answer[0]], at
        else:
            assert not refusal, at
            assert described(after) == [re.sub(r" StateProbe match=0 next=\d+", "", line) for line in answer], at
            assert decode(encode(after)) == (after, b""), at
        configurations[file] = after
        count += 1
    assert count > 50


def changed(before: Configuration, command: str, changes: list[Change], auto_leave: bool) -> tuple[Configuration, str]:
    """The new configuration, or the old one and why it stays."""
    try:
        match command:
            case "simple":
                return simple(before, changes), ""
            case "enter-joint":
                return enter_joint(before, changes, auto_leave=auto_leave), ""
            case "leave-joint":
                return leave_joint(before), ""
    except ChangeRefused as refused:
        return before, str(refused)
    raise AssertionError(command)


def described(configuration: Configuration) -> list[str]:
    """The configuration in the notation of these files, with a line for each member."""
    *lists, auto_leave = configuration
    voters, outgoing, learners, learners_next = (f"({' '.join(map(str, ids))})" if ids else "" for ids in lists)
    text = f"voters={voters}" + f"&&{outgoing}" * bool(outgoing) + f" learners={learners}" * bool(learners)
    text += f" learners_next={learners_next}" * bool(learners_next) + " autoleave" * auto_leave
    return [text, *(f"{id}:" + " learner" * (id in configuration.learners) for id in members(configuration))]
