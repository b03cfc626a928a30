"""Which of the members' client URLs a client with a Reach learns."""

from random import Random
from types import SimpleNamespace

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.core.discovery import Discovery
from kvorum.core.endpoints import Endpoints
from kvorum.core.timelines import Timelines
from kvorum.ctl.base.protocols import Protocols

URLS = ["http://b:2379", "https://b:2379/", "https://127.0.0.1:2379", "https://0.0.0.0:2379", "unix://b:0"]


def discovered(given, protocols, *lists):
    """The endpoints beside `given`, after a second member has advertised each of the `lists` of URLs."""
    endpoints = Endpoints([given], Random(0))
    discovery = Discovery(endpoints, None)
    discovery.reach = protocols.reach([given])
    connection = SimpleNamespace(endpoint=given)
    for urls in lists:
        discovery.learn(connection, pb.HelloResponse(members=[pb.Endpoint(native="tcp://b:2381")]), 0)
        assert connection.member_list_due
        response = pb.MemberListResponse(members=[pb.Member(ID=2, clientURLs=urls)])
        discovery.confirm(connection, 0, response.SerializeToString(), Timelines([given]))
    return list(endpoints)[1:]


@pytest.mark.parametrize(
    ("given", "settings", "expected"),
    [
        ("http://a:2379", {}, ["tcp://b:2381", "http://b:2379", "https://b:2379"]),
        ("https://a:2379", {}, ["https://b:2379"]),
        ("a:2379", {"has_tls": True}, ["https://b:2379"]),
        ("a:2381", {"has_curve": True}, ["tcp://b:2381", "https://b:2379"]),
    ],
)
def test_no_address_has_less_protection_than_the_named_one(given, settings, expected):
    assert discovered(given, Protocols(**settings), URLS) == expected


def test_the_url_of_a_former_member_is_forgotten():
    assert discovered("https://a:2379", Protocols(), URLS, ["https://c:2379"]) == ["https://c:2379"]
