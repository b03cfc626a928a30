"""What `kvorumctl check health` says about going back to an earlier release."""

import pytest

from cluster.apply.store_format import facts
from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum._shared.overview.way_back import describe
from tests.support.ctl import Stream, ctl
from tests.support.surveys import seen

PUBLISHED = {"kvorum_member_published": 1}


def new(format, setting=""):
    return PUBLISHED | {'kvorum_version{version="0.9.0"}': 1} | dict(facts(format, setting))


def previous(format, setting=""):
    """A member of 0.8.0, which can still keep format 6."""
    reader = {6: "0.3", 7: "0.6"}[format]
    metrics = {'kvorum_version{version="0.8.0"}': 1, f'kvorum_oldest_reader{{now="{reader}",eventually="0.6"}}': 1}
    if setting:
        metrics[f'kvorum_compatible_with{{release="{setting}"}}'] = 1
    return PUBLISHED | metrics


def survey(*members):
    return Survey(1, [seen(id, metrics=one, error="" if one else "down") for id, one in enumerate(members, 1)])


def test_one_member_holds_the_format():
    text = describe(survey(previous(6), previous(6, "0.5"), None))
    assert text.startswith("The cluster can go back to kvorum 0.5, as long as")
    assert text.endswith("(now: n2).")


@pytest.mark.parametrize(
    "members",
    [
        [new(7), previous(7)],
        [new(7, "0.6")],
        [new(6)],
        [previous(6), None],
        [previous(7, "0.5")],
        [previous(6, "0.5"), previous(7)],
        [previous(6, "0.5"), new(6)],
        [previous(6, "0.5") | {"kvorum_member_published": 0}, previous(6)],
    ],
)
def test_a_format_that_is_gone_or_not_held_is_not_promised(members):
    assert describe(survey(*members)) == "The cluster can go back to kvorum 0.6."


@pytest.mark.parametrize("setting", ["", "0.6"])
@pytest.mark.parametrize("is_terminal", [False, True])
def test_the_text_for_scripts_changes_only_with_the_setting(node, monkeypatch, is_terminal, setting):
    monkeypatch.setattr(Surveyor, "survey", lambda *_: survey(new(7, setting)))
    monkeypatch.setattr(Stream, "isatty", lambda _: is_terminal)
    command = f"--endpoints={node.address}", "check", "health"
    assert (b"can go back to kvorum 0.6" in ctl(*command)[1]) == bool(is_terminal or setting)
    assert b'"can_go_back_to":"0.6"' in ctl(*command, "-w", "json")[1]


def test_members_that_report_no_format_promise_nothing():
    assert describe(survey(PUBLISHED, PUBLISHED)) == ""


def test_a_setting_that_came_too_late_is_a_problem():
    (problem,) = problems(survey(new(7), previous(7, "0.5"), previous(6, "0.5")))
    assert problem.member == "n2"
    assert "compatible-with 0.5" in problem.what
