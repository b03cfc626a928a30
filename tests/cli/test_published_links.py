"""`kvorum can-stop` learns the links of members with closed native ports at their client URLs."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster.cli import published_links
from kvorum._shared.overview.quorum import Answer, can_stop
from kvorum._shared.overview.survey import Survey
from tests.support.surveys import links, seen


def page(member, *, cut=()):
    peers = {1, 2, 3} - {member}
    lines = [f'etcd_network_active_peers{{Local="{member}",Remote="{id}"}} {int(id not in cut)}\n' for id in peers]
    return SimpleNamespace(status=200), "".join(lines).encode()


def verdict(monkeypatch, *responses):
    """Whether the leader can stop, if the client URL of n2 gives these responses in turn, and n3 has a Unix socket."""
    clock = Mock(monotonic=Mock(side_effect=[0] * len(responses) + [60]))
    monkeypatch.setattr(published_links, "time", clock)
    monkeypatch.setattr(published_links.http_get, "get", Mock(side_effect=responses))
    second = seen(2, error="loopback")
    second.client_urls = ["http://n2:2379"]
    third = seen(3, error="loopback")
    third.client_urls = ["unix://n3:2379"]
    published_links.read_links([second, third], None)
    return can_stop(Survey(1, [seen(1, metrics=links([2, 3])), second, third]), 1, {2, 3})


def test_a_broken_link_between_the_followers_keeps_the_leader(monkeypatch):
    answer, text = verdict(monkeypatch, page(2, cut=[3]), page(2, cut=[3]))
    assert answer is Answer.NO
    assert text.endswith("n2 and n3 cannot reach each other.")


def test_a_restarted_member_gets_time_for_its_links(monkeypatch):
    answer, text = verdict(monkeypatch, page(2, cut=[3]), page(2))
    assert answer is Answer.YES
    assert text.endswith("2 would remain.")


@pytest.mark.parametrize("response", [page(1, cut=[3]), ConnectionRefusedError(), (SimpleNamespace(status=404), b"")])
def test_without_the_members_own_page_its_links_are_unknown(monkeypatch, response):
    answer, text = verdict(monkeypatch, response)
    assert answer is Answer.YES
    assert text.endswith("The links between n2 and n3 are unknown.")
