"""No mistake of an operator gives two clusters, a false acknowledgement, or a member without a remedy."""

import pytest

from tests.seeds import new_seeds, open_ended
from tests.simulation.mistakes.sequences import draw, run

SCRIPTS = {
    "a founder that has moved loses its disk": (
        "plan 1 token; start; wait 2; update n1; wait 2; add n2; start; wait 2; add n3; start; wait 2;"
        "wipe n1; start; wait 2; pause n2 n3; wait 5"
    ),
    "it first tries to join without its token": (
        "plan 1 token; start; wait 2; update n1; wait 2; add n2; start; wait 2; add n3; start; wait 2;"
        "wipe n1; mistake n1 as-added; start; wait 3; stop; correct; wait 5"
    ),
    "all machines are rolled back": "plan 3; start; wait 2; copy 2; roll-back; start n1; wait 2; start",
    "the state is taken back": (
        "plan 3; start n1; wait 1; mistake n1 other-state; start n1; wait 11; stop;"
        "start n2; wait 1; mistake n2 other-state; start n2; wait 11"
    ),
    "the token is taken back": "plan 3; start n1 n2; wait 5; mistake n3 other-token; start; wait 2",
    "the list is corrected": "plan 3; start n1 n2; wait 5; mistake n3 mistyped-list; start; wait 2",
    "a token is mistyped after the introduction": (
        "plan 3 token; start; wait 0.3; mistake n1 other-token; start n1; wait 1"
    ),
    "a founder without data calls a mistaken one": "plan 2; start; wait 0.3; mistake n2 short-list; start n2; wait 3",
    "a founder without a list has refused another": (
        "plan 3 token; mistake n3 no-list; start n3; wait 3; start; mistake n2 short-list; start n2; wait 3; wipe n3"
    ),
    "a follower gets an old WAL": "plan 3; start; wait 2; copy 0; wait 3; put-back n3 wal",
    "the newest copy starts last": "plan 3; start; wait 2; copy 3; roll-back; start n2; wait 5; start n1; wait 9",
    "a new token replaces the cluster host after host": "plan 3 token; start; wait 2; replace 4",
}


@pytest.mark.soak(
    except_for=[
        "a founder that has moved loses its disk",
        "all machines are rolled back",
        "the token is taken back",
        "a follower gets an old WAL",
        "a new token replaces the cluster host after host",
    ]
)
@pytest.mark.integration
@pytest.mark.parametrize("name", SCRIPTS)
def test_script(name):
    run(SCRIPTS[name])


@pytest.mark.soak(except_every=4)
@pytest.mark.integration
@pytest.mark.parametrize("past", ["wait 0", "update n1; wait 2"])
@pytest.mark.parametrize("token", ["", "token"])
def test_a_lone_founder_with_auto_join_restarts_between_its_removal_and_its_addition(token, past):
    """Its settings name no other member, and the cluster no longer calls it."""
    world = run(
        f"plan 1 auto-join {token}; start; wait 2; {past}; add n2; start; wait 2; add n3; start; wait 2;"
        "wipe n1; start; await-removal n1; stop n1; wait 2"
    )
    assert not [event for event in world.seen if event.startswith("remedy")]


@pytest.mark.integration
def test_an_added_member_with_auto_join_is_moved_while_it_is_empty():
    world = run("plan 3 auto-join; start; wait 4; add n4; start; wait 2; wipe n4; wait 2; start; update n4")
    assert not [event for event in world.seen if event.startswith("remedy")]


@pytest.mark.integration
def test_a_member_whose_entries_were_overwritten_stays_stopped():
    world = run(
        "plan 1 auto-join; start; wait 2; add n2; start n2; wait 2; add n3; start n3; wait 2;"
        "copy 1; roll-back; start n2; wait 2; start; wait 5; start",
        700000000111,
    )
    assert world.seen["remedy_add_again"] == 1


@pytest.mark.soak(except_for=["0"])
@pytest.mark.integration
@pytest.mark.parametrize("seed", range(3))
def test_a_few_seeds(seed):
    run(draw(seed), seed)


@pytest.mark.soak
def test_a_seed_replays_exactly():
    steps = "plan 3 auto-join; start; wait 2; restore; wait 2; wipe n1"
    assert run(steps, 1).digest == run(steps, 1).digest != run(steps, 2).digest


FOUND = (362, 396, 514, 276342485281, 591435729047, 700000000053, 700000000111, 700000000643)
FOUND += (810000000035, 810000000332, 810000000688, 930000000129)


@pytest.mark.soak
@pytest.mark.parametrize("seed", [*range(3, 200), *FOUND])
def test_fixed_seed(seed):
    run(draw(seed), seed)


@open_ended
def test_new_seeds():
    for seed in new_seeds():
        run(draw(seed), seed)
