"""The console names the cause of each error and a next step, and claims no more than it knows."""

import re
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from werkzeug.test import Client

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview import tables
from kvorum._shared.overview.survey import Seen, Survey
from kvorum.ctl.console import app
from kvorum.ctl.console.context import Console
from kvorum.ctl.console.sampler import Latest


def get(path, client, sampler=None):
    return Client(app.create(Console(client, sampler, "a:1", "", read_only=False), "s")).get(f"/s/{path}")


def failing(*failures):
    client = Mock(via="tcp://a:1")
    client._channel.endpoints.reasons.return_value = "tcp://b:1: connection refused"
    client.get.side_effect = failures
    return client


@pytest.mark.parametrize(
    ("error", "cause", "step"),
    [
        (errors.UserEmpty(), "requires a login", "--user NAME"),
        (errors.AuthFailed(), "refuses the login", "present password"),
        (errors.NoLeader(), "no member that has a leader", "More than half"),
        (errors.Unreachable(), "a:1: no answer", "Check that these members run"),
        (errors.DeadlineExceeded(), "tcp://a:1", "endpoint status --cluster"),
        (errors.also_ambiguous(errors.NoSpace, errors.NoSpace.text, errors.NoSpace.code), "quota", "NOSPACE alarm"),
    ],
)
def test_an_error_page_has_a_cause_and_a_step(error, cause, step):
    text = get("value?key=k", failing(error)).text
    assert cause in text
    assert step in text


def test_a_read_is_repeated_at_the_member_to_which_the_client_has_turned():
    client = failing()

    def read(*_, **__):
        if client.via == "tcp://a:1":
            client.via = "tcp://c:1"
            raise errors.DeadlineExceeded
        return b"value", None

    client.get = read
    assert get("value?key=k", client).text == "value"


def test_no_revision_is_shown_if_no_member_has_reported_one():
    survey = Survey(1, [Seen(pb.Member(ID=1, name="n1"), "a:1")])
    latest = Latest(survey, tables.view(survey, survey), 0)
    text = get("cluster", Mock(), SimpleNamespace(watch=Mock(), error=None, samples=[], latest=latest)).text
    assert "none responds" in text
    assert "revision 0" not in text + tables._title(survey)


def test_a_draft_outlasts_a_restart_with_a_login_but_stays_with_its_cluster():
    def draft_name(user, identity):
        console = Console(failing(), None, "a:1", user, read_only=False, identity=identity)
        page = Client(app.create(console, "s")).get("/s/edit?prefix=p/").text
        return re.search(r'name="draft" value="(\w+)"', page)[1]

    assert draft_name("", "one") == draft_name("root", "one") != draft_name("root", "another")
