"""The section `tools` has a case for each command, page and recipe, or a reason why not."""

from __future__ import annotations

import string
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import click
import pytest

from kvorum import recipes
from kvorum.ctl.console import app
from kvorum.ctl.console.context import Console
from kvorum.ctl.main import cli
from ops.bench.tools import programs
from ops.bench.tools.cases import CASES, WITHOUT_SIZE
from ops.bench.tools.kinds import Command, Page, Recipe, with_members
from ops.bench.tools.programs import Usage
from ops.bench.tools.recipes import RECIPES
from ops.bench.tools.scene import Scene

EXCUSED = [name for names in WITHOUT_SIZE.values() for name in names]


def commands(group: click.Group) -> Iterator[str]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from (f"{name} {below}" for below in commands(command))
        else:
            yield name


def test_each_command_and_page_has_a_case_or_a_reason() -> None:
    application: Any = app.create(Console(cast(Any, None), None, "", "", read_only=False), "secret")._application
    pages = {rule.rule for rule in application.url_map.iter_rules()}
    timed = {case.name.partition(" -")[0] for case in CASES if isinstance(case, Command | Page)}
    assert sorted([*timed, *EXCUSED]) == sorted([*commands(cli), *pages])


def test_each_recipe_has_a_case() -> None:
    results_and_errors = {"Hold", "Instance", "Leader", "LockLost", "NotLeading"}
    timed = {case.name for case in CASES if isinstance(case, Recipe)}
    assert timed == RECIPES.keys() == set(recipes.__all__) - results_and_errors


def test_cases_have_their_own_titles_and_name_what_a_scene_has() -> None:
    assert len({case.title for case in CASES}) == len(CASES)
    texts = [text for case in CASES for text in vars(case).values() if isinstance(text, str)]
    names = {name for text in texts for _, name, _, _ in string.Formatter().parse(text) if name}
    assert names - set(dir(Scene)) == {"before", "endpoint", "keys"}  # these are set by __init__


def test_a_program_must_print_its_result(tmp_path: Path) -> None:
    with programs.started(["/bin/echo", "Nothing to do"], tmp_path / "output") as program:
        assert program.finish(text="Nothing").memory_mb > 0
        with pytest.raises(RuntimeError, match="has not printed 'Copied'"):
            program.finish(text="Copied")


def test_a_case_that_should_write_fails_if_the_revision_stays() -> None:
    scene: Any = SimpleNamespace(wait_quiet=lambda: None, pids=list, revision=5)
    assert with_members(scene, lambda: Usage(1, 2)) == Usage(1, 2)
    with pytest.raises(RuntimeError, match="changed no key"):
        with_members(scene, lambda: Usage(1, 2), writes=True)


def test_the_compaction_comes_before_the_writes_that_only_kvorum_gets() -> None:
    earlier = takewhile(lambda case: case.name != "compaction", CASES)
    assert all(isinstance(case, Command) and not case.writes for case in earlier)
