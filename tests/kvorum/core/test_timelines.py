"""Which nodes a client admits (docs/internals/protocol.md, "Which cluster")."""

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.timelines import Timelines

TUNNEL = "tcp://127.0.0.1:12381"
OWN_PORT = "tcp://localhost:2381"
LOOPBACK = "tcp://localhost:2391"
REMOTE = "tcp://10.0.0.2:2381"
OWN = pb.Timeline(id=7)
OTHER = pb.Timeline(id=8)
RESTORED = pb.Timeline(id=9, restored=True)
NOT_BEGUN = pb.Timeline()


def hello(timeline, instance="", cluster_id=1):
    header = pb.ResponseHeader(cluster_id=cluster_id, member_id=2)
    members = [pb.Endpoint(member_id=2, native=OWN_PORT)]
    return pb.HelloResponse(header=header, members=members, timeline=timeline, instance_id=instance)


def connected(listed, timeline):
    timelines = Timelines([listed])
    timelines.admit(hello(timeline, "first"), listed, listed)
    return timelines


def of_command(named_ids):
    """A new client of a command whose user has named the tunnel. A member has advertised the other address."""
    timelines = Timelines([TUNNEL, LOOPBACK])
    timelines.share(named_ids, [TUNNEL])
    return timelines


def verdict(timelines, address, response):
    try:
        timelines.admit(response, address, address)
    except errors.Refused:
        return "refused"
    except errors.Unavailable:
        return "passed over"
    return "used"


@pytest.mark.parametrize(
    ("first", "then", "listed", "loopback", "remote"),
    [
        (OWN, OWN, "used", "used", "used"),
        (OWN, OTHER, "refused", "passed over", "passed over"),
        (OWN, NOT_BEGUN, "passed over", "passed over", "passed over"),
        (OWN, RESTORED, "used", "passed over", "used"),
        (OWN, None, "used", "passed over", "used"),
        (None, None, "used", "passed over", "used"),
        (None, OWN, "used", "passed over", "used"),
        (NOT_BEGUN, NOT_BEGUN, "used", "passed over", "used"),
        (RESTORED, OTHER, "refused", "passed over", "passed over"),
    ],
)
def test_the_nodes_that_a_client_behind_a_tunnel_uses(first, then, listed, loopback, remote):
    verdicts = [verdict(connected(TUNNEL, first), address, hello(then)) for address in (TUNNEL, LOOPBACK, REMOTE)]
    assert verdicts == [listed, loopback, remote]


@pytest.mark.parametrize("then", [None, RESTORED])
def test_a_local_cluster_needs_no_proof(then):
    assert verdict(connected(OWN_PORT, OWN), LOOPBACK, hello(then)) == "used"


def test_a_member_behind_a_forwarded_port_is_used_once_it_is_listed_as_the_error_says():
    with pytest.raises(errors.Unavailable, match="add it to the endpoints"):
        connected(TUNNEL, None).admit(hello(None, "second"), LOOPBACK, LOOPBACK)
    timelines = Timelines([TUNNEL, LOOPBACK])
    assert verdict(timelines, TUNNEL, hello(None, "first")) == "used"
    assert verdict(timelines, LOOPBACK, hello(None, "second")) == "used"


def test_the_same_process_at_its_own_port_shows_that_a_forwarded_cluster_is_local():
    timelines = connected(TUNNEL, None)
    assert verdict(timelines, OWN_PORT, hello(None, "another")) == "passed over"
    assert verdict(timelines, OWN_PORT, hello(None, "first")) == "used"
    assert verdict(timelines, LOOPBACK, hello(None, "second")) == "used"


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (hello(OTHER), "refused"),
        (hello(OWN), "used"),
        (hello(NOT_BEGUN), "used"),
        (hello(OTHER, cluster_id=5), "used"),
        (hello(None), "used"),
    ],
)
def test_a_client_for_an_advertised_address_refuses_only_a_twin_of_the_advertising_cluster(response, expected):
    named_ids = {}
    assert verdict(of_command(named_ids), TUNNEL, hello(OWN)) == "used"
    assert verdict(of_command(named_ids), LOOPBACK, response) == expected


def test_a_command_learns_timelines_only_at_the_users_endpoints():
    named_ids = {}
    assert verdict(of_command(named_ids), LOOPBACK, hello(OTHER)) == "used"
    early = of_command(named_ids)
    assert verdict(early, TUNNEL, hello(NOT_BEGUN)) == "used"
    early.learn(hello(OWN), TUNNEL)
    assert verdict(of_command(named_ids), LOOPBACK, hello(OTHER)) == "refused"
    assert verdict(of_command(named_ids), TUNNEL, hello(OTHER)) == "used"
    assert verdict(of_command(named_ids), LOOPBACK, hello(OTHER)) == "used"
