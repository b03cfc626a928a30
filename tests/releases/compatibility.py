"""Reads the recorded lists, and decides whether the present interface still has all that one of them promises."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Collection
from pathlib import Path

from tests.releases import listing

HERE = Path(__file__).parent
PRESENT = "present"
"""The folder with the lists of the working tree."""
LISTS = ("python", "commands", "protocol", "routes", "metrics", "playbook")

LIFTED = {
    "key max-concurrent-streams = '10000'": "key max-concurrent-streams = '0'",
    "kvorum local --data-dir": "kvorum local",
}
"""Limits and requirements that were lifted, which breaks no program: the recorded line, and the one that replaces
it."""

_CALLABLE = re.compile(r"([\w.:]+)\((.*)\)( async)?")


def path(folder: str, name: str) -> Path:
    return HERE / folder / f"{name}.txt"


def folders() -> list[str]:
    """The releases, and PRESENT."""
    return sorted(found.parent.name for found in HERE.glob("*/python.txt"))


def recorded(folder: str, name: str) -> set[str]:
    return {LIFTED.get(line, line) for line in path(folder, name).read_text().splitlines()}


def made_private() -> list[str]:
    """The names that PRESENT records and no `__all__` has. They may still work, but `import *` misses them."""
    return sorted(_names(recorded(PRESENT, "python")) - set(listing.public_names()))


def _names(lines: Collection[str]) -> set[str]:
    return {re.match(r"[\w.]+:\w+", line)[0] for line in lines}


def broken_python(lines: Collection[str]) -> list[str]:
    """The lines of a python.txt that no longer hold."""
    present = listing.python(_names(lines), repeat=True)
    by_name = defaultdict(list)
    for line in present:
        by_name[re.split(r"[( ]", line)[0]].append(line)
    return sorted(
        line
        for line in set(lines) - present
        if not any(satisfies(other, line) for other in by_name[re.split(r"[( ]", line)[0]])
    )


def satisfies(new: str, old: str) -> bool:
    """Whether every call that the signature `old` allows means the same with the signature `new`."""
    before, after = _CALLABLE.fullmatch(old), _CALLABLE.fullmatch(new)
    if not before or not after or before[3] != after[3]:
        return False
    old_parameters, new_parameters = _parameters(before[2]), _parameters(after[2])
    for name, (position, default) in old_parameters.items():
        if name not in new_parameters:
            return False
        new_position, new_default = new_parameters[name]
        if position not in (None, new_position) or default not in (None, new_default):
            return False
    return all(default is not None for name, (_, default) in new_parameters.items() if name not in old_parameters)


def _parameters(text: str) -> dict[str, tuple[int | None, str | None]]:
    """Position and default by name. A keyword-only parameter has no position, and a required one no default."""
    arguments = ast.parse(f"lambda {text}: 0", mode="eval").body.args
    names = [f"#{i}" for i in range(len(arguments.posonlyargs))] + [argument.arg for argument in arguments.args]
    defaults = [None] * (len(names) - len(arguments.defaults)) + [ast.unparse(one) for one in arguments.defaults]
    found = {name: (i, default) for i, (name, default) in enumerate(zip(names, defaults, strict=True))}
    for argument, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        found[argument.arg] = None, default and ast.unparse(default)
    if arguments.vararg:
        found["*"] = len(names), "()"
    if arguments.kwarg:
        found["**"] = None, "{}"
    return found
