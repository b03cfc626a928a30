"""The decision for every combination of its inputs, and for every way in which a member can lose its log and return."""

from __future__ import annotations

from collections import Counter
from dataclasses import fields, replace
from itertools import combinations, combinations_with_replacement, product

import pytest

from cluster.datadir.contacts import Contact
from cluster.ipc.peer_messages import Verdict
from cluster.ipc.sighting import Relation, Sighting
from cluster.replica.identity.decision import Action, Reason, campaigns_first, decide
from cluster.replica.identity.evidence import Evidence, Response, Settings

PATIENCE = 5
LISTEN = 2
LISTEN_MAX = 4
SILENCE = 3
EMPTY = Response(Verdict.EMPTY)
STARTED = Response(Verdict.STARTED)
REPLACED = Response(Verdict.REPLACED)
OLD_COPY = Response(Verdict.STARTED, lost_entry=9)
REPLACED_BY_UNKNOWN = Response(Verdict.REPLACED, is_from_unknown_peer=True)
SIGHTING = Sighting(7, 8, 6, {7: "http://m7:2380"}, {})
ADMISSIONS = (Action.JOIN, Action.FOUND)

SETTINGS = [
    Settings(PATIENCE, SILENCE, LISTEN, LISTEN_MAX, is_founder, expects_cluster, may_found, auto_join)
    for is_founder, auto_join in product((False, True), repeat=2)
    for expects_cluster, may_found in ((False, True), (True, True), (True, False))
]


def choices(**values):
    return [dict(zip(values, chosen, strict=True)) for chosen in product(*values.values())]


def memberships(sizes):
    """The peers with their responses. The decision cannot tell voters apart, so their order is left out."""
    responses = (None, EMPTY, STARTED, REPLACED, OLD_COPY, REPLACED_BY_UNKNOWN)
    for voters, learners in sizes:
        peers = list(range(2, 2 + voters + learners))
        groups = [combinations_with_replacement(responses, count) for count in (voters, learners)]
        for of_voters, of_learners in product(*groups):
            given = {peer: one for peer, one in zip(peers, of_voters + of_learners, strict=True) if one}
            common = {"peers": peers, "voters": peers[:voters], "responses": given}
            yield common | {"knows_voters": True, "cluster_exists": False}
            yield common | {"knows_voters": True, "cluster_exists": True}
            if not learners:
                yield common | {"knows_voters": False, "cluster_exists": True}


PASTS = choices(is_empty=(True, False), is_admitted=(False, True), is_barred=(False, True))
SIGNS = [
    choices(was_contacted=(False, True)),
    choices(has_heard_of_change=(False, True)),
    choices(outsider=(None, 7)),
    choices(displaced_by=(None, SIGHTING)),
    choices(other_sighted_at=(None, -SILENCE, LISTEN_MAX)),
    [
        {"clusters": [], "founder_addresses": set()},
        *({"clusters": [Contact(SIGHTING, "", one, False)], "founder_addresses": set()} for one in Relation),
        {"clusters": [Contact(SIGHTING, "", Relation.UNKNOWN, False)], "founder_addresses": {"m7:2380"}},
    ],
]
"""The first choice of each list is the absence of that sign."""
TIMES = choices(ticks=(0, LISTEN, LISTEN_MAX), empty_majority_ticks=(0, PATIENCE), connections=(0, 9))


def merged(parts):
    return {name: value for part in parts for name, value in part.items()}


def test_the_combinations_have_every_input():
    varied = merged([PASTS[0], TIMES[0], next(memberships([(0, 0)])), *(sign[0] for sign in SIGNS)])
    assert set(varied) == {field.name for field in fields(Evidence)}


def check(evidence, settings):
    """Check the invariants for one combination, and return its decision."""
    decision = decide(evidence, settings)
    action = decision.action
    responses = evidence.responses
    has_lost_data = any(one not in (EMPTY, STARTED) for one in responses.values())
    may_apply = settings.auto_join and not evidence.is_admitted

    if action is Action.CONTINUE:
        assert evidence.is_admitted or not evidence.is_empty, "an empty member skips its admission"
        assert OLD_COPY not in responses.values()
        assert REPLACED_BY_UNKNOWN not in responses.values()
    if action in (*ADMISSIONS, Action.WAIT):
        assert evidence.is_empty, "a member with data is held up, although its vote may be needed"
        assert not evidence.is_admitted
        assert not has_lost_data, "a proven loss is neither refused nor repaired"
        assert evidence.displaced_by is None
        assert not (may_apply and evidence.is_barred)
    if action is Action.APPLY:
        assert may_apply, "a member that may have voted gives up its ID"
    if action is Action.REFUSE:
        assert not may_apply, "--auto-join needs an operator"
        assert decision.witness, "a refusal names nobody"
        is_accused = evidence.displaced_by is not None or evidence.outsider
        assert has_lost_data or (evidence.is_empty and is_accused), "a refusal has no proof"
    if action is Action.JOIN:
        assert STARTED in responses.values(), "it joins a cluster that nobody has shown"
        _check_that_an_earlier_log_would_be_known(evidence, settings)
    if action is Action.FOUND:
        _check_that_no_cluster_is_known(evidence, settings)
    if action is Action.WAIT:
        _check_that_it_has_something_to_wait_for(evidence, settings)
    return decision


def _check_that_an_earlier_log_would_be_known(evidence, settings):
    asked = evidence.peers if settings.auto_join and settings.is_founder else evidence.voters
    silent = [peer for peer in asked if peer not in evidence.responses]
    assert 2 * len(silent) < len(asked), "the silent peers alone could have admitted another log"
    assert evidence.knows_voters or not silent or (settings.auto_join and settings.is_founder)


def _check_that_no_cluster_is_known(evidence, settings):
    assert settings.may_found
    assert all(one == EMPTY for one in evidence.responses.values())
    assert not evidence.cluster_exists
    assert not evidence.has_heard_of_change
    assert not evidence.was_contacted
    for cluster in evidence.clusters:
        assert cluster.relation is not Relation.OWN
        assert cluster.relation is Relation.FOREIGN or evidence.founder_addresses
    assert evidence.other_sighted_at is None or evidence.ticks >= evidence.other_sighted_at + SILENCE
    assert evidence.ticks >= LISTEN
    assert evidence.connections <= len(evidence.responses) or evidence.ticks >= LISTEN_MAX
    empty_voters = 1 + len([voter for voter in evidence.voters if voter in evidence.responses])
    is_majority_of_voters = 2 * empty_voters > len(evidence.voters) + 1
    is_majority_of_members = 2 * (len(evidence.responses) + 1) > len(evidence.peers) + 1
    assert is_majority_of_voters or is_majority_of_members, "two clusters can begin"
    if settings.auto_join and settings.is_founder:
        assert not settings.expects_cluster
        assert len(evidence.responses) == len(evidence.peers)


def _check_that_it_has_something_to_wait_for(evidence, settings):
    if not evidence.peers == evidence.voters == sorted(evidence.responses):
        return
    assert STARTED not in evidence.responses.values(), "all have recorded its log, and it does not join"
    is_undisturbed = all(getattr(evidence, name) == value for sign in SIGNS for name, value in sign[0].items())
    is_first_start = settings.may_found and not evidence.cluster_exists and is_undisturbed
    assert not (is_first_start and evidence.ticks >= LISTEN_MAX), "a new cluster does not begin"


def sweep(members, signs):
    """Check all combinations, and count their reasons. Signs of a cluster must never help a member to its admission."""
    reasons = Counter()
    for parts in product(members, PASTS, TIMES):
        plain = Evidence(**merged(parts))
        others = [replace(plain, **sign) for sign in signs]
        for settings in SETTINGS:
            without = check(plain, settings).action
            for evidence in others:
                decision = check(evidence, settings)
                assert decision.action is without or decision.action not in ADMISSIONS, (evidence, settings)
                reasons[decision.reason] += 1
    return reasons


def test_every_response_with_every_single_sign():
    signs = [SIGNS[0][0], *(choice for sign in SIGNS for choice in sign[1:])]
    assert set(sweep(list(memberships([(0, 0), (1, 0), (2, 0)])), signs)) == set(Reason)


@pytest.mark.soak
@pytest.mark.parametrize("size", [(0, 0), (1, 0), (0, 1), (2, 0), (1, 1)], ids=str)
def test_every_combination(size):
    assert sweep(list(memberships([size])), [merged(parts) for parts in product(*SIGNS)])


@pytest.mark.soak(except_for=["(3, 0)"])
@pytest.mark.integration
@pytest.mark.parametrize("size", [(3, 0), (2, 1), (4, 0)], ids=str)
def test_every_response_in_a_larger_cluster(size):
    assert sweep(list(memberships([size])), [SIGNS[0][0]])


# ---- sequences


def after(members, responses, ticks=0, *, auto_join=False):
    """The action of member 1, after these responses and so many ticks."""
    evidence = Evidence(responses=responses)
    evidence.use_members(range(2, members + 1), range(1, members + 1), has_changed=False)
    for _ in range(ticks):
        evidence.tick()
    return decide(evidence, Settings(PATIENCE, SILENCE, auto_join=auto_join)).action


@pytest.mark.parametrize("auto_join", [False, True])
@pytest.mark.parametrize("members", range(2, 8))
def test_a_member_that_lost_its_log_does_not_join_again(members, auto_join):
    """For each set of peers that may have recorded its first log, and each set that responds on its return."""
    peers = range(2, members + 1)
    sets = [set(some) for count in range(members) for some in combinations(peers, count)]
    for first in sets:
        has_joined = after(members, dict.fromkeys(first, STARTED), auto_join=auto_join) is Action.JOIN
        has_founded = after(members, dict.fromkeys(first, EMPTY), PATIENCE, auto_join=auto_join) is Action.FOUND
        if not (has_joined or has_founded):
            continue
        for responding in sets:
            again = {peer: REPLACED if peer in first else STARTED for peer in responding}
            assert after(members, again, 10 * PATIENCE, auto_join=auto_join) not in ADMISSIONS


@pytest.mark.parametrize(
    ("members", "at_once", "after_waiting"), [(1, 0, 0), (2, 1, 1), (3, 2, 1), (4, 2, 2), (5, 3, 2)]
)
def test_a_new_cluster_begins_when_enough_peers_are_empty(members, at_once, after_waiting):
    for count in range(members):
        responses = dict.fromkeys(range(2, 2 + count), EMPTY)
        assert (after(members, responses) is Action.FOUND) == (count >= at_once)
        assert (after(members, responses, PATIENCE) is Action.FOUND) == (count >= after_waiting)


def test_a_member_does_not_start_by_a_timeout_if_a_peer_has_a_log():
    """The silent peer may be the one that knows the lost log."""
    assert after(3, {2: STARTED}, 10 * PATIENCE) is Action.WAIT


def test_the_wait_for_the_silent_begins_with_the_majority():
    settings = Settings(PATIENCE, SILENCE)
    evidence = Evidence(peers=[2, 3], voters=[2, 3])
    for _ in range(PATIENCE):
        evidence.tick()
    evidence.responses[2] = EMPTY
    for _ in range(PATIENCE):
        assert decide(evidence, settings).action is Action.WAIT
        evidence.tick()
    assert decide(evidence, settings).action is Action.FOUND


@pytest.mark.parametrize(("response", "expected"), [(EMPTY, [1]), (STARTED, [])])
def test_only_one_founder_campaigns_at_once_and_only_in_a_new_cluster(response, expected):
    campaigning = []
    for own in (1, 2, 3):
        peers = sorted({1, 2, 3} - {own})
        evidence = Evidence(peers=peers, voters=peers, responses={peers[0]: EMPTY, peers[1]: response})
        if campaigns_first(decide(evidence, Settings(PATIENCE, SILENCE)), evidence, own):
            campaigning.append(own)
    assert campaigning == expected
