"""Every public name of the client has a docstring and a place in docs/reference/."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from types import ModuleType

import kvorum
import kvorum.aio
from kvorum import recipes
from kvorum.core.watch import WatchOptions
from kvorum.txn import RangeOptions
from kvorum.undo import UndoOptions
from tests.releases import listing

DOCS = Path(__file__).parents[2] / "docs"


def section(page: str, title: str) -> str:
    return (DOCS / page).read_text().partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def public_names() -> Iterator[tuple[ModuleType, str, object]]:
    for module in listing.modules():
        for name in vars(module).get("__all__", ()):
            if name != "__version__" and not inspect.ismodule(thing := getattr(module, name)):
                yield module, name, thing


def test_the_reference_shows_every_public_name() -> None:
    """A name that several modules export needs only one entry."""
    shown = []
    pages = "".join(page.read_text() for page in DOCS.glob("reference/*.rst"))
    for kind, target, options in re.findall(r"^\.\. auto(\w+):: (\S+)\n((?: +:.*\n)*)", pages, re.M):
        if kind == "module":
            module = importlib.import_module(target)
            excluded = re.findall(r"\w+", "".join(re.findall(r":exclude-members:(.*)", options)))
            shown += [getattr(module, name) for name in module.__all__ if name not in excluded]
        else:
            parent, _, name = target.rpartition(".")
            shown.append(getattr(importlib.import_module(parent), name))
    identities = set(map(id, shown))
    assert [f"{module.__name__}.{name}" for module, name, thing in public_names() if id(thing) not in identities] == []


def documented_variables(module: ModuleType) -> set[str]:
    """The variables whose assignment is followed by a docstring."""
    return {
        ast.unparse(first.targets[0] if isinstance(first, ast.Assign) else first.target)
        for first, second in pairwise(ast.parse(Path(module.__file__).read_text()).body)
        if isinstance(first, ast.Assign | ast.AnnAssign)
        and isinstance(second, ast.Expr)
        and isinstance(second.value, ast.Constant)
    }


def methods(cls: type) -> set[str]:
    """The public methods and properties that kvorum defines for a class."""
    return {
        name
        for base in cls.__mro__
        if base.__module__.startswith("kvorum")
        for name, member in vars(base).items()
        if not name.startswith("_")
        and (inspect.isroutine(member) or isinstance(member, property))
        and not inspect.ismemberdescriptor(member)
    }


def test_every_public_name_has_a_docstring() -> None:
    missing, classes, variables, documented = [], set(), {}, set()
    for module, name, thing in public_names():
        if inspect.isclass(thing) or inspect.isroutine(thing) or hasattr(thing, "__wrapped__"):
            # A NamedTuple without a docstring gets its signature as one.
            if not thing.__doc__ or thing.__doc__.startswith(f"{name}("):
                missing.append(f"{module.__name__}.{name}")
            if inspect.isclass(thing):
                classes.add(thing)
        else:
            variables[name] = module.__name__
            documented |= documented_variables(module) & {name}
    assert {kvorum.Client, kvorum.aio.Client, recipes.Lock} <= classes
    missing += [f"{module}.{name}" for name, module in variables.items() if name not in documented]
    for cls in classes:
        missing += [f"{cls.__name__}.{name}" for name in methods(cls) if not inspect.getdoc(getattr(cls, name))]
    assert sorted(missing) == []


def described_arguments(thing: object) -> set[str]:
    """The names in the section "Args:" of a docstring."""
    entries = inspect.getdoc(thing).partition("Args:")[2].partition("\nRaises:")[0]
    return {name for names in re.findall(r"^  (\w[\w, ]*):", entries, re.M) for name in names.split(", ")}


def test_every_option_is_described() -> None:
    for client in (kvorum.Client, kvorum.aio.Client):
        assert set(inspect.signature(client).parameters) == described_arguments(kvorum.Client)
    for options in (RangeOptions, WatchOptions, UndoOptions):
        assert set(options.__annotations__) == described_arguments(options)


def test_the_calls_in_the_guide_have_the_first_arguments_of_the_methods() -> None:
    guide = "".join(section("develop/python.md", title) for title in ("Methods", "Watches", "Leases"))
    calls = re.findall(r"`(\w+)\(([^`]*)\)`", guide)
    checked = [(name, re.findall(r"\w+", listed)) for name, listed in calls if name in methods(kvorum.Client)]
    assert len(checked) > 30
    for name, listed in checked:
        assert listed == list(inspect.signature(getattr(kvorum.Client, name)).parameters)[1 : 1 + len(listed)], name
