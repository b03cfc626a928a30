"""The page of leases, without a cluster."""

import time
from unittest.mock import Mock

import pytest
from werkzeug.test import Client

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.ctl.console import app, leases, throttle
from kvorum.ctl.console.context import Console
from tests.timing import HANG_SECONDS


@pytest.fixture(autouse=True)
def _long_pauses(monkeypatch):
    monkeypatch.setattr(leases, "WAIT_SECONDS", HANG_SECONDS)
    monkeypatch.setattr(throttle, "PAUSE_SECONDS_MIN", 3600)


def browser_for(*responses):
    cluster = Mock()
    cluster.leases.return_value = [1]
    cluster.pipeline().call().result.side_effect = responses
    return Client(app.create(Console(cluster, None, "", "", False), "secret"))


def left(seconds):
    return pb.LeaseTimeToLiveResponse(ID=1, TTL=seconds, grantedTTL=20)


def test_an_old_figure_is_not_counted_down_and_a_reload_reads_it_again(monkeypatch):
    browser = browser_for(left(17), left(19))
    assert "17s" in browser.get("/secret/leases").text
    monkeypatch.setattr(time, "time", Mock(return_value=time.time() + 60))
    assert "17s" in browser.get("/secret/leases").text
    assert "19s" in browser.get("/secret/leases", headers={"Sec-Fetch-Mode": "navigate"}).text


def test_unreadable_keys_are_not_taken_for_the_absence_of_locks():
    text = browser_for(errors.PermissionDenied(), left(17)).get("/secret/leases").text
    assert "You may not read the keys of 1 lease" in text
    assert "No lock that you may read" in text


def test_an_etcd_that_refuses_to_list_its_leases_is_explained():
    cluster = Mock()
    cluster.leases.side_effect = errors.PermissionDenied()
    response = Client(app.create(Console(cluster, None, "", "", False), "secret")).get("/secret/leases")
    assert response.status_code == 403
    assert "only for a user who may read the keys of all of them" in response.text
