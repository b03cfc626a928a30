"""What `kvorumctl check health` says about going back to an earlier release."""

import pytest

from cluster.apply.store_format import facts
from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum._shared.overview.way_back import describe
from tests.support.ctl import Stream, ctl
from tests.support.surveys import seen


def old(version):
    return {f'kvorum_version{{version="{version}"}}': 1, "kvorum_member_published": 1}


def new(format, setting=""):
    return old("0.7.0") | dict(facts(format, setting))


def survey(*members):
    return Survey(1, [seen(id, metrics=one, error="" if one else "down") for id, one in enumerate(members, 1)])


@pytest.mark.parametrize("holder", [new(6, "0.5"), old("0.5.0")])
def test_one_member_holds_the_format(holder):
    text = describe(survey(new(6), holder, old("0.6.0"), None))
    assert text.startswith("The cluster can go back to kvorum 0.5, as long as")
    assert text.endswith("(now: n2).")


@pytest.mark.parametrize(
    "members",
    [
        [new(7), old("0.6.0")],
        [new(7, "0.6")],
        [new(6)],
        [new(6), None],
        [new(7, "0.5")],
        [new(6, "0.5"), new(7)],
        [old("0.5.0"), new(7)],
        [new(6, "0.5") | {"kvorum_member_published": 0}, old("0.6.0")],
    ],
)
def test_a_format_that_is_gone_or_not_held_is_not_promised(members):
    assert describe(survey(*members)) == "The cluster can go back to kvorum 0.6."


@pytest.mark.parametrize("setting", ["", "0.6"])
@pytest.mark.parametrize("is_terminal", [False, True])
def test_the_text_for_scripts_changes_only_with_the_setting(node, monkeypatch, is_terminal, setting):
    monkeypatch.setattr(Surveyor, "survey", lambda _: survey(new(7, setting)))
    monkeypatch.setattr(Stream, "isatty", lambda _: is_terminal)
    command = f"--endpoints={node.address}", "check", "health"
    assert (b"can go back to kvorum 0.6" in ctl(*command)[1]) == bool(is_terminal or setting)
    assert b'"can_go_back_to":"0.6"' in ctl(*command, "-w", "json")[1]


def test_earlier_releases_do_not_tell():
    assert describe(survey(old("0.6.0"), old("0.5.0"))) == ""


def test_a_setting_that_came_too_late_is_a_problem():
    (problem,) = problems(survey(new(7), new(7, "0.5"), new(6, "0.5")))
    assert problem.member == "n2"
    assert "compatible-with 0.5" in problem.what
