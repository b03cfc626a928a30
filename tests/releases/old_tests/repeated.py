"""Finds the tests of a release that its successor repeats unchanged. They run once, with the last that has them.

A test counts as changed if the statements that it can reach are not the same: its own code and marks, or a fixture,
helper, constant or import of the public client, in its folder or in _EXPECTATIONS. Statements are
reached by name alone, so a doubt keeps the test. A test is also kept if it may read the release's manual or ops/, or if
a data file of its folder has lost or changed a line.

Two things are not compared: the limits on hangs, and the harness in other folders, which the remaining tests exercise.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

_READS_ITS_TREE = re.compile(
    r"\.md['\"]|import.*\b(manual|runbook)\b|\b(manual|runbook|ops)\b.* import "
    r"|ROOT /|ROOT\.|copytree\(ROOT|parents\[\d\] ?[/.]"
)
_PUBLIC_MODULE = re.compile(r"kvorum(\.[a-z]\w*)*")
_IGNORED_KEYWORD = re.compile(r"what=|seconds=|timeout=.*\b(HANG_SECONDS|WAIT)\b")
"""Of `eventually`. Another timeout is a check."""
_EXPECTATIONS = ("config/etcd_configurations.py", "system/harness/commands.py")
"""Modules that decide what tests of other folders expect."""
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class _Statement(NamedTuple):
    """One that defines no name applies to every test."""

    code: str
    defines: frozenset[str]
    uses: frozenset[str]


def tests(files: list[str], older: Path, newer: Path) -> Iterator[str]:
    """As FILE::FUNCTION. `older` and `newer` are the folders tests/ of the release and of its successor."""
    folders = {Path(file).parent for file in files}
    stable = {folder for folder in folders if _keeps_data(older / folder, newer / folder)}
    for file in files:
        source = (older / file).read_text()
        if Path(file).parent not in stable or not (newer / file).exists():
            continue
        old = _visible_from(older / file, older)
        new = _visible_from(newer / file, newer)
        for name in re.findall(r"^(?:async )?def (test_\w+)", source, re.M):
            reached = _reached(name, old)
            if reached == _reached(name, new) and not any(map(_READS_ITS_TREE.search, reached)):
                yield f"{file}::{name}"


def _keeps_data(older: Path, newer: Path) -> bool:
    for path in set(older.rglob("*")) - set(older.glob("*.py")):
        if path.is_file():
            successor = newer / path.relative_to(older)
            remaining = iter(successor.read_bytes().splitlines() if successor.exists() else ())
            if not all(line in remaining for line in path.read_bytes().splitlines()):
                return False
    return True


def _visible_from(file: Path, root: Path) -> list[_Statement]:
    """The statements of the file, of conftest.py, and of the modules that these name, and so on."""
    paths = [*(root / name for name in _EXPECTATIONS), *file.parent.glob("*.py")]
    sources = {path.stem: path.read_text() for path in paths if path.exists()}
    modules = {file.stem, "conftest"} & sources.keys()
    while more := {word for name in modules for word in re.findall(r"\w+", sources[name]) if word in sources} - modules:
        modules |= more
    return [statement for name in modules for statement in _statements(sources[name])]


def _reached(test: str, statements: list[_Statement]) -> set[str]:
    names = {test}
    while True:
        reached = [one for one in statements if not one.defines or one.defines & names]
        more = names.union(*(one.uses for one in reached))
        if more == names:
            return {one.code for one in reached if one.code}
        names = more


@cache
def _statements(source: str) -> list[_Statement]:
    statements = []
    for node in ast.parse(source).body:
        if isinstance(node, ast.Import | ast.ImportFrom):
            statements += [_import(node, alias) for alias in node.names]
        elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):  # not a docstring
            statements += map(_statement, _single_assignments(node))
    return statements


def _single_assignments(node: ast.stmt) -> list[ast.stmt]:
    """`a, b = x, y` counts as two statements."""
    match node:
        case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)) if len(targets) == len(values):
            return [ast.Assign([target], value, lineno=1) for target, value in zip(targets, values, strict=True)]
    return [node]


def _statement(node: ast.stmt) -> _Statement:
    _remove_hang_limits(node)
    code = ast.unparse(node)
    words = frozenset(re.findall(r"\w+", code))  # a string can name a fixture
    return _Statement(code, _defined_by(node), words)


def _import(node: ast.Import | ast.ImportFrom, alias: ast.alias) -> _Statement:
    """A private name may move."""
    origin = getattr(node, "module", None) or alias.name
    code = f"from {origin} import {ast.unparse(alias)}"
    if not _PUBLIC_MODULE.fullmatch(origin) and not _READS_ITS_TREE.search(code):
        code = ""
    return _Statement(code, frozenset([alias.asname or alias.name.partition(".")[0]]), frozenset([alias.name]))


def _defined_by(node: ast.stmt) -> frozenset[str]:
    """Empty for what pytest may apply unasked, or under another name."""
    if isinstance(node, _DEFINITIONS):
        is_implicit = any(re.search(r"fixture\(.*\b(autouse|name)=", ast.unparse(one)) for one in node.decorator_list)
        names = [] if is_implicit else [node.name]
    elif isinstance(node, ast.Assign | ast.AnnAssign):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        parts = [part for target in targets for part in ast.walk(target)]
        names = [part.id for part in parts if isinstance(part, ast.Name) and isinstance(part.ctx, ast.Store)]
    else:
        names = []
    return frozenset(name for name in names if not name.startswith("pytest"))


def _remove_hang_limits(statement: ast.stmt) -> None:
    for node in ast.walk(statement):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "eventually":
            del node.args[1:]
            node.keywords = [one for one in node.keywords if not _IGNORED_KEYWORD.match(ast.unparse(one))]
        elif isinstance(node, ast.Name) and node.id == "WAIT" and isinstance(node.ctx, ast.Load):
            node.id = "HANG_SECONDS"  # up to 0.6.0, many files had a constant of their own
