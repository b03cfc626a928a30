"""What faults of the links between members cost. The mutants show that each judge finds what it is meant for."""

from statistics import median

import pytest

from cluster.ipc.message_types import PeerLost
from cluster.raft.leadership import Leadership
from cluster.raft.message import MessageType
from cluster.raft.offers import Offers
from cluster.replica.links.forwarded_proposals import ForwardedProposals
from cluster.replica.links.member_link import MemberLink
from tests.seeds import new_seeds, open_ended
from tests.simulation.costs.judges import check_overload
from tests.simulation.costs.scenarios import Direction, Fault, Scenario, cluster, draw, run
from tests.simulation.costs.tcp import Wire
from tests.simulation.safety import Violation
from tests.simulation.world import MILLISECOND, SECOND

SCENARIOS = {
    "a reset on a narrow link": Scenario(Fault.RESET),
    "a reset of the follower's own connections": Scenario(Fault.RESET, Direction.OUT, delay_ms=20),
    "a reset of the others' connections": Scenario(Fault.RESET, Direction.IN, delay_ms=20),
    "a reset after the leader has the values": Scenario(
        Fault.RESET, rate=100_000, delay_ms=20, buffer_bytes=4 << 20, puts=20, size=12_500, progress=1.44
    ),
    "a backlog without a fault": Scenario(Fault.NONE, rate=500_000),
    "a refusal that moves a backlog to the return path": Scenario(Fault.REFUSAL, Direction.OUT, seconds=0.3),
}


@pytest.mark.soak(
    except_for=[
        "a reset on a narrow link",
        "a backlog without a fault",
        "a refusal that moves a backlog to the return path",
    ]
)
@pytest.mark.integration
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name):
    run(SCENARIOS[name])


def check_seed(seed):
    try:
        run(draw(seed), seed)
    except Exception as error:
        error.add_note(f"python -m tests.simulation.costs {seed} --trace")
        raise


@pytest.mark.soak
@pytest.mark.parametrize("seed", [*range(100), 555954303329, 562224385813])
def test_fixed_seed(seed):
    check_seed(seed)


@open_ended
def test_new_seeds():
    for seed in new_seeds():
        check_seed(seed)


@pytest.mark.soak
@pytest.mark.parametrize("name", ["a reset on a narrow link", "a backlog without a fault"])
def test_the_judges_find_copies(name, monkeypatch):
    monkeypatch.setattr(ForwardedProposals, "is_copy", lambda self, term, request_id: False)
    with pytest.raises(Violation, match=r"^(time|work):"):
        run(SCENARIOS[name])


@pytest.mark.integration
def test_a_batch_that_the_leader_has_dropped_is_proposed_again(monkeypatch):
    """No connection ends, and no other write follows it. The same happens if a refusal is lost."""
    with cluster(0) as three:
        three.start()
        monkeypatch.setattr(three.site.clients, "_hosts", [])
        three.site.wait(2)
        with monkeypatch.context() as patch:
            patch.setattr(Leadership, "propose", lambda self, data: None)
            three.load.start(three.hosts[2], 100, times=1)
            three.site.wait(0.5)
        three.site.wait(2 * three.election)
        assert [call.has_succeeded for call in three.load.calls] == [True]


def fill_the_leaders_link(rate, *, is_one_down=False):
    """Many small calls at a follower, some of which do not wait for their responses. Returns them."""
    with cluster(0) as three:
        three.start()
        uplink = Wire(rate, 400 * MILLISECOND)
        for _, path in three.paths(three.preferred, Direction.OUT):
            path.wire = uplink
        follower = three.hosts[2]
        three.hosts[1].is_paused = is_one_down
        for _ in range(20):
            three.load.start(follower, 100, times=25, interval=0.4)
        three.load.start(follower, 1, times=200, interval=0.05, waits=False)
        three.load.start(follower, None, times=400, interval=0.025, waits=False)
        three.site.wait(30)
        if is_one_down:
            return three.load.calls
        three.await_service(2)
        three.check_rest()
        return three.load.calls


@pytest.mark.soak
@pytest.mark.parametrize("rate", [24_000, 28_000, 36_000, 48_000])
def test_offers_leave_a_full_link_to_the_entries(rate, monkeypatch):
    """The model is a leader that makes no offers."""
    calls = fill_the_leaders_link(rate)
    monkeypatch.setattr(Offers, "choose", lambda self, distances: None)
    check_overload(calls, fill_the_leaders_link(rate))


@pytest.mark.soak
def test_offers_leave_a_full_link_to_the_entries_while_a_voter_is_down(monkeypatch):
    calls = fill_the_leaders_link(14_000, is_one_down=True)
    monkeypatch.setattr(Offers, "choose", lambda self, distances: None)
    check_overload(calls, fill_the_leaders_link(14_000, is_one_down=True))


@pytest.mark.soak
def test_the_judge_finds_offers_on_a_full_link(monkeypatch):
    monkeypatch.setattr(Leadership, "_due_index", lambda self, progress: 0)
    calls = fill_the_leaders_link(24_000)
    monkeypatch.setattr(Offers, "choose", lambda self, distances: None)
    model = fill_the_leaders_link(24_000)
    check_overload(model, model)
    with pytest.raises(Violation, match=r"^overload:"):
        check_overload(calls, model)


@pytest.mark.soak(except_for=["30-49"])
@pytest.mark.integration
@pytest.mark.parametrize(("callers", "delay_ms"), [(1, 25), (30, 25), (30, 49), (30, 130)])
def test_a_put_at_a_distant_follower_takes_one_round_trip(callers, delay_ms):
    with cluster(0) as three:
        for host in three.hosts:
            three.narrow(host, 10**8, delay_ms * MILLISECOND)
        three.start()
        three.preferred.is_paused = True  # its next heartbeat finds none in flight
        three.site.wait(0.3)
        three.preferred.is_paused = False
        three.site.wait(0.5)
        for _ in range(callers):
            three.load.start(three.hosts[2], 100, times=20, interval=0.01)
        three.site.wait(12)
        assert all(call.has_succeeded for call in three.load.calls)
        seconds = median(call.ended_at - call.sent_at for call in three.load.calls) / SECOND
        assert seconds < 1.3 * 2 * delay_ms / 1000
        assert three.traffic.messages[MessageType.OFFER]


def test_every_put_takes_one_round_trip_during_and_after_a_pause_of_the_other_follower():
    delay_ms = 25
    with cluster(0) as three:
        for host in three.hosts:
            three.narrow(host, 10**8, delay_ms * MILLISECOND)
        three.start()
        silent, follower = (host for host in three.hosts if host is not three.preferred)
        silent.is_paused = True
        three.load.start(follower, 100, times=20, interval=0.2)
        three.site.wait(2.5)
        silent.is_paused = False
        three.site.wait(3)
        assert all(call.has_succeeded for call in three.load.calls)
        seconds = max(call.ended_at - call.sent_at for call in three.load.calls) / SECOND
        assert seconds < 1.3 * 2 * delay_ms / 1000


def prefer_a_member_that_cannot_be_dialled():
    with cluster(0) as three:
        three.set_fault(three.preferred, Fault.REFUSAL, Direction.IN, is_on=True)
        three.site.start(*three.hosts[1:])
        three.site.wait(6)
        three.site.start()
        three.await_service(5)
        three.await_preferred()
        three.check_rest()


@pytest.mark.integration
def test_a_member_that_works_over_its_own_connections_gets_the_leadership():
    prefer_a_member_that_cannot_be_dialled()


@pytest.mark.soak
def test_the_judge_finds_a_preferred_member_that_never_leads(monkeypatch):
    loss = MemberLink.loss
    monkeypatch.setattr(MemberLink, "loss", lambda self, now: loss(self, now) or PeerLost(self._id, 0))
    with pytest.raises(Violation, match="rest: the preferred member does not lead"):
        prefer_a_member_that_cannot_be_dialled()
