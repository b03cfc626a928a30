"""Slips in the arguments of every `kvorum` command. The cases come from its parser, so a new option has them too."""

from __future__ import annotations

import errno
import os
import re
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from cluster.cli import local, running_node
from cluster.cli import main as cli
from cluster.datadir.restore import from_snapshot
from cluster.runtime.exits import Exit
from cluster.supervisor import process_manager, supervisor
from tests.slips.bystander import SECRET
from tests.slips.kvorum_fixtures import built_fixture, world_fixture  # noqa: F401
from tests.slips.kvorum_world import KEY, RECIPES, commands

PARSERS = commands()
RUNNABLE = [command for command, recipe in RECIPES.items() if recipe.is_done]

MAY_BE_EMPTY = {("can-stop", "command")}
"""The arguments that may be empty: those of another program. test_settings.py has the settings of a node."""


@pytest.fixture(autouse=True)
def _no_other_node(monkeypatch):
    """A command that wrongly accepts its arguments starts no node, and does not find the one of this machine."""
    monkeypatch.setattr(supervisor, "run", lambda *_: 0)
    monkeypatch.setattr(local, "_run", lambda *_: 0)
    monkeypatch.setattr(process_manager, "reset_signals", lambda: None)
    monkeypatch.setattr(running_node, "UNIT_CONFIG", "node.toml")
    monkeypatch.setattr(running_node, "UNIT_NODES", "no-unit")


def run(words, capsys):
    """The exit code, the standard output, and everything that was printed."""
    try:
        code = cli.main(words)
    except SystemExit as ended:
        code = ended.code
    output, errors = capsys.readouterr()
    return code, output, output + errors


def arguments(command):
    """The arguments of a command that take text, except for the settings that it gathers as a node does."""
    actions = [action for action in PARSERS[command]._actions if action.nargs != 0]
    gathers = any(action.dest == "config_file" for action in actions)
    return [action for action in actions if not (gathers and action.dest.startswith("set:"))]


def with_argument(command, action, text):
    """The words of the command's recipe, with `text` as the value of `action`."""
    recipe = RECIPES[command]
    positionals = recipe.positionals.split()
    if action.option_strings:
        options = recipe.options.split()
        for group in PARSERS[command.partition(" (")[0]]._mutually_exclusive_groups:
            if action in group._group_actions:
                rivals = tuple(rival.option_strings[0] for rival in group._group_actions)
                options = [option for option in options if not option.startswith(rivals)]
        return [*recipe._replace(options=" ".join(options)).words(command), action.option_strings[0], text]
    position = [one for one in PARSERS[command]._actions if not one.option_strings].index(action)
    positionals[position : position + 1] = [text]
    return [*recipe._replace(positionals="").words(command), *positionals]


def test_every_command_has_a_recipe():
    assert {command.partition(" (")[0] for command in RECIPES} == PARSERS.keys()


@pytest.mark.parametrize("command", RUNNABLE)
def test_a_recipe_does_its_work_and_nothing_else(world, command, capsys, monkeypatch):
    recipe = RECIPES[command]
    with open(recipe.stdin) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        code, output, printed = run(recipe.words(command), capsys)
    assert code == 0, printed
    assert recipe.is_done(output)
    world.assert_harmless(printed)


@pytest.mark.parametrize("command", [command for command in PARSERS if arguments(command)])
def test_an_empty_argument_is_refused(world, command, capsys):
    accepted = []
    for action in arguments(command):
        if (command, action.dest) not in MAY_BE_EMPTY:
            code, _, printed = run(with_argument(command, action, ""), capsys)
            world.assert_harmless(printed)
            if code != Exit.USAGE or not re.search(r"argument \S+: (must not be empty|invalid \w+ value: '')", printed):
                accepted.append((action.dest, code))
    assert not accepted
    assert not world.created()


@pytest.mark.parametrize("command", ["keygen", "cert create-ca", "cert issue"])
def test_a_path_whose_last_part_is_empty_names_no_file(world, command, capsys):
    code, _, _ = run(RECIPES[command]._replace(positionals="out/").words(command), capsys)
    assert (code, world.created()) == (Exit.USAGE, set())


@pytest.mark.parametrize("content", ["", "\n", " \t\r\n", "\ufeff"], ids=["nothing", "line", "spaces", "mark"])
@pytest.mark.parametrize(
    "command", [name for name in PARSERS if "--config-file" in PARSERS[name]._option_string_actions]
)
def test_an_empty_configuration_file_is_refused(world, command, content, capsys):
    Path("node.toml").write_text(content)
    action = PARSERS[command]._option_string_actions["--config-file"]
    code, _, printed = run(with_argument(command, action, "node.toml"), capsys)
    assert code != 0
    assert "node.toml: the file is empty" in printed
    assert not world.created()


def test_a_failed_restore_leaves_the_wal_that_another_has_created_meanwhile(world, capsys, monkeypatch):
    def restore(name):
        flags = [f"--data-dir=out/{name}", f"--initial-cluster-token={name}", "--wal-dir=out/wal"]
        return cli.main(["snapshot", "restore", "saved.db", *flags])

    def fill_after_the_other(*arguments, **options):
        monkeypatch.setattr(from_snapshot, "fill", fill)
        assert restore("other") == 0
        raise OSError(errno.ENOSPC, "No space left on device")

    fill = from_snapshot.fill
    monkeypatch.setattr(from_snapshot, "fill", fill_after_the_other)
    assert restore("failed") != 0
    assert run(["formats", "out/other", "--wal-dir=out/wal"], capsys)[0] == 0


def test_an_export_does_not_pass_over_a_damaged_wal(world, capsys):
    (segment,) = Path("member/wal").glob("*.wal")
    with open(segment, "r+b") as file:
        file.seek(20)
        file.write(b"damage")
    words = RECIPES["export"].words("export")
    code, _, printed = run(words, capsys)
    assert (code, world.created()) == (Exit.DAMAGED, set())
    assert f"kvorum: {segment} is damaged" in printed
    assert "an empty directory as --wal-dir" in printed
    Path("no-wal").mkdir()
    assert run([*words, "--wal-dir=no-wal"], capsys)[0] == 0
    assert RECIPES["export"].is_done("")


SECRET_FILES = [
    (command, action)
    for command in PARSERS
    for action in arguments(command)
    if action.metavar == "FILE" and re.search("key|password|identity|secret", action.dest)
]


@pytest.mark.parametrize(("command", "action"), SECRET_FILES, ids=[f"{name} {one.dest}" for name, one in SECRET_FILES])
def test_a_secret_in_place_of_its_path_is_not_repeated(world, command, action, capsys):
    command = f"{command} (archive)" if f"{command} (archive)" in RECIPES else command
    code, _, printed = run(with_argument(command, action, KEY), capsys)
    assert code != 0
    world.assert_harmless(printed)


@pytest.mark.parametrize("words", [[f"--root-password={SECRET}"], ["--root-password", SECRET]])
@pytest.mark.parametrize("command", ["node", "reset-root-password"])
def test_the_value_of_an_unknown_option_is_not_repeated(world, command, words, capsys):
    code, _, printed = run([command, *words], capsys)
    assert (code, "--root-password" in printed) == (Exit.USAGE, True)
    world.assert_harmless(printed)


@pytest.mark.parametrize("is_pipe", [True, False], ids=["no reader", "no descriptor"])
@pytest.mark.parametrize("command", RUNNABLE)
def test_a_closed_output_is_no_success_unless_the_result_is_a_file(world, command, is_pipe, capsys, monkeypatch):
    recipe = RECIPES[command]
    reader, writer = os.pipe()
    os.close(reader)
    with (
        suppress(BrokenPipeError),
        open(writer, "w") as pipe,
        open(recipe.stdin) as stdin,
        monkeypatch.context() as patch,
    ):
        patch.setattr(sys, "stdin", stdin)
        patch.setattr(sys, "stdout", pipe if is_pipe else None)
        code = None  # if main() lets the error through
        code = cli.main(recipe.words(command))
    assert code is not None
    assert code != 0 or (recipe.writes and recipe.is_done(""))
    world.assert_harmless(capsys.readouterr().err)


@pytest.mark.parametrize(("command", "buffering"), [*((name, -1) for name in RUNNABLE), ("cert secret", 1)])
def test_a_full_output_is_a_failure_with_its_reason(world, command, buffering, capsys, monkeypatch):
    recipe = RECIPES[command]
    with (
        open("/dev/full", "w", buffering) as full,
        open(recipe.stdin) as stdin,
        monkeypatch.context() as patch,
    ):
        patch.setattr(sys, "stdin", stdin)
        patch.setattr(sys, "stdout", full)
        code = cli.main(recipe.words(command))
    errors = capsys.readouterr().err
    assert code != 0
    assert "No space left on device" in errors
    assert "None" not in errors
    world.assert_harmless(errors)
