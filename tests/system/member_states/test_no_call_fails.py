"""One member's trouble costs a client with three endpoints no call, with etcd's Go client and with kvorum's.

Each state is entered and left under load, and the test goes on until the member serves again.
"""

import functools

import pytest

from kvorum import errors
from tests.system.harness import catch_up
from tests.system.harness.cluster import eventually
from tests.system.harness.disk import Disks
from tests.system.member_states import states
from tests.system.member_states.callers import REQUIRES_LEADER, Clients
from tests.system.realclients import go_programs
from tests.timing import HANG_SECONDS

STATES = [
    states.restarting,
    states.catching_up_by_log,
    states.catching_up_by_snapshot,
    states.joining,
    states.repairing,
    states.low_on_space,
    states.out_of_space,
]


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return go_programs.build(go_programs.SOURCE / "history" / "main.go", tmp_path_factory.mktemp("go"))


@pytest.mark.soak
@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("state", STATES)
def test_no_call_fails(program, tmp_path, state, role):
    check(program, tmp_path, state, role)


def test_no_call_fails_beside_a_full_disk(tmp_path):
    """One row for `make integration`, which has no time to build the Go client."""
    check(None, tmp_path, states.out_of_space, "follower")


def check(program, tmp_path, state, role):
    with states.prepared(functools.partial(Disks, tmp_path), state, role) as cluster:
        clients = Clients(cluster, program)
        with clients.running():
            state(cluster, 0, clients.await_calls)
            eventually(lambda: states.is_ready(cluster, 0), timeout=2 * HANG_SECONDS, what="the member's return")
        expected = (REQUIRES_LEADER, errors.NoLeader.text) if role == "leader" else None
        failures = {key: count for key, count in clients.failures.items() if (key[0], key[2]) != expected}
        assert not failures, f"of {clients.calls.total()} calls"
        catch_up.expect_same_contents(cluster)
