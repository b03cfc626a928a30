"""Finds the tests of a release that the next release repeats unchanged. They run once, with the last that has them.

A test counts as changed if its code or its marks differ, if its file has lost or changed a fixture, a helper, a
constant or an import of the public client, or if a helper module or data file of its folder has lost or changed a line.
The same goes for all tests of a file that may read the release's manual or ops/. The harness in other folders is not
compared: the tests that do run exercise it.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

_READS_ITS_TREE = re.compile(
    r'\.md"|import.*\b(manual|runbook)\b|\b(manual|runbook|ops)\b.* import |ROOT[ .]|parents\['
)
_PUBLIC_MODULE = re.compile(r"kvorum(\.[a-z]\w*)*")


def tests(files: list[str], older: Path, newer: Path) -> Iterator[str]:
    """As FILE::FUNCTION. `older` and `newer` are the folders tests/ of the two releases."""
    folders = {Path(file).parent for file in files}
    stable = {folder for folder in folders if _keeps_helpers(older / folder, newer / folder)}
    for file in files:
        source = (older / file).read_text()
        if Path(file).parent not in stable or not (newer / file).exists() or _READS_ITS_TREE.search(source):
            continue
        old_tests, old_rest = _statements(source)
        new_tests, new_rest = _statements((newer / file).read_text())
        if old_rest <= new_rest:
            yield from (f"{file}::{name}" for name, code in old_tests.items() if new_tests.get(name) == code)


def _keeps_helpers(older: Path, newer: Path) -> bool:
    for path in older.rglob("*"):
        if path.is_file() and not path.match("test_*.py"):
            successor = newer / path.relative_to(older)
            remaining = iter(successor.read_bytes().splitlines() if successor.exists() else ())
            if not all(line in remaining for line in path.read_bytes().splitlines()):
                return False
    return True


def _statements(source: str) -> tuple[dict[str, str], set[str]]:
    """The code of each test by its name, and the other statements that matter."""
    module = ast.parse(source)
    functions = {}
    rest = set()
    after_docstring = module.body[1:] if ast.get_docstring(module) else module.body
    for node in after_docstring:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
            functions[node.name] = ast.dump(node)
        elif isinstance(node, ast.Import | ast.ImportFrom):
            for alias in node.names:
                origin = getattr(node, "module", None) or alias.name
                if _PUBLIC_MODULE.fullmatch(origin):
                    rest.add(f"{origin}:{ast.dump(alias)}")
        else:
            rest.add(ast.dump(node))
    return functions, rest
