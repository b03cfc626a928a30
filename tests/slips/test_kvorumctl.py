"""Slips in kvorumctl's arguments. The cases are generated from its tree of commands, so a new option cannot escape."""

import click
import pytest

from kvorum.ctl.base import environment
from kvorum.ctl.main import cli
from tests.slips.kvorumctl_world import BRIEF, RECIPES, commands
from tests.support.ctl import ctl

COMMANDS = commands()
ALLOWED = {
    *(f"{command} {position}" for command in ("put", "get", "del", "watch") for position in (1, 2)),
    *(f"role {verb}-permission {position}" for verb in ("grant", "revoke") for position in (1, 2)),
    *("get --order", "get --sort-by", "elect 2", "elect 3", "lock 2", "lock 3"),
}
"""The arguments, by flag or position, that may be empty: values, and those that etcdctl defines."""


class Ran(Exception):
    """The arguments were accepted."""


def with_one_empty(path):
    """The command's words with each argument empty, by that argument's flag or position."""
    words = path.split()
    position = 0
    for param in COMMANDS[path].params:
        if isinstance(param, click.Argument):
            for _ in range(2 if param.nargs == -1 else 1):
                position += 1
                yield position, [*words, *["1"] * (position - 1), ""]
        elif not param.is_flag:
            yield param.opts[0], [*words, param.opts[0], ""]
            yield param.opts[0], [*words, f"{param.opts[0]}="]


@pytest.mark.parametrize("path", COMMANDS)
def test_an_empty_argument_is_refused(path, monkeypatch):
    def run(**_):
        raise Ran

    monkeypatch.setattr(COMMANDS[path], "callback", run)
    for param in COMMANDS[path].params:
        monkeypatch.setattr(param, "required", False)
    accepted = set()
    for name, words in with_one_empty(path):
        try:
            assert ctl(*words)[0] != 0
        except Ran:
            accepted.add(f"{path} {name}")
    assert accepted == {one for one in ALLOWED if one.rpartition(" ")[0] == path}


@pytest.mark.parametrize("option", [param for param in cli.params if param.envvar], ids=lambda param: param.name)
def test_an_empty_global_option_or_variable_is_refused(option, monkeypatch):
    monkeypatch.setattr("kvorum.ctl.base.options.Client", lambda *_, **__: pytest.fail("it connects"))
    assert ctl(f"{option.opts[0]}=", "get", "a")[0] != 0
    variable = environment.variables(option.name)[0]
    monkeypatch.setenv(variable, "")
    code, _, err = ctl("get", "a")
    assert (code, f"{variable} is empty" in err.decode()) == (128, True)


@pytest.mark.parametrize("name", ["ENDPOINTS", "CURVE_SERVER_KEY"])
def test_an_empty_line_in_the_members_file_is_refused(name, tmp_path, monkeypatch):
    monkeypatch.setattr("kvorum.ctl.base.options.Client", lambda *_, **__: pytest.fail("it connects"))
    monkeypatch.setattr(environment, "MEMBER_FILE", tmp_path / "kvorumctl.env")
    environment.MEMBER_FILE.write_text(f"KVORUMCTL_{name}=\n")
    assert f"KVORUMCTL_{name} is empty" in ctl("get", "a")[2].decode()


def test_every_command_has_a_recipe_or_needs_none():
    assert sorted([*RECIPES, *BRIEF]) == sorted(COMMANDS)
    for path in BRIEF:
        texts = [param.name for param in COMMANDS[path].params if not getattr(param, "is_flag", False)]
        assert "prefix" not in texts, path
