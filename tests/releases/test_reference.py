"""docs/python.md covers the public interface of the client, and every other module is marked private."""

from __future__ import annotations

import importlib
import inspect
import re
from pathlib import Path

import kvorum
import kvorum.aio
from kvorum import errors, recipes
from kvorum.recipes import aio as aio_recipes
from tests.releases import listing

PAGE = (Path(__file__).parents[2] / "docs/python.md").read_text()
GUIDE = PAGE.partition("\n## Public modules\n")[0]
"""The part that explains names. The tables after it only list them."""
GENERATED = "kvorum.etcd_pb2"
"""Public, but protoc writes no `__all__`. The lists in protocol.txt have its messages."""


def section(title: str) -> str:
    return PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def table(title: str) -> dict[str, list[str]]:
    """The names in the second column, by the module in the first."""
    rows = re.findall(r"^\| `([\w.]+)` \|([^|]*)\|", section(title), re.M)
    return {module: sorted(re.findall(r"`(\w+)`", names)) for module, names in rows}


def test_reference_lists_exactly_the_names_in_all() -> None:
    current, deprecated = {}, {}
    for module in listing.modules():
        if names := vars(module).get("__all__"):
            (deprecated if module.__doc__.startswith("Deprecated") else current)[module.__name__] = sorted(names)
            assert [name for name in names if not hasattr(module, name)] == []
    assert table("Public modules") == current
    assert table("Deprecated modules") == deprecated


def test_every_other_module_is_marked_private() -> None:
    modules = [*listing.modules(), *map(importlib.import_module, ("cluster", "native", "storage"))]
    private = {module.__name__: module.__doc__ for module in modules if vars(module).get("__all__") == []}
    assert [name for name, text in private.items() if "Private" not in text] == []
    assert set(re.findall(r"`([a-z][\w.]+)`", section("Private"))) == set(private)
    unmarked = {module.__name__ for module in modules if "__all__" not in vars(module)}
    assert {name for name in unmarked if "._" not in name and name.rpartition(".")[0] not in private} == {GENERATED}


def quoted_names(text: str) -> set[str]:
    """The names that `text` has in backticks, alone or as a call: `name`, `name(...)`, `Class.name(...)`."""
    return set(re.findall(r"`(?:\w+\.)*(\w+)(?:\([^`]*\))?`", text))


def methods(cls: type) -> set[str]:
    """The public methods and properties that kvorum defines for a class, except deprecated ones."""
    return {
        name
        for base in cls.__mro__
        if base.__module__.startswith("kvorum")
        for name, member in vars(base).items()
        if not name.startswith("_")
        and (inspect.isroutine(member) or isinstance(member, property))
        and not inspect.ismemberdescriptor(member)
        and not (member.__doc__ or "").startswith("Deprecated")
    }


def test_every_method_of_a_public_class_is_documented() -> None:
    classes = {
        thing
        for module in listing.modules()
        if not (module.__doc__ or "").startswith("Deprecated")
        for name in vars(module).get("__all__", ())
        if inspect.isclass(thing := getattr(module, name))
    }
    assert {kvorum.Client, kvorum.aio.Client, recipes.Lock} <= classes
    documented = quoted_names(GUIDE)
    assert sorted(f"{cls.__name__}.{name}" for cls in classes for name in methods(cls) - documented) == []


def test_each_recipe_row_has_all_methods_of_its_class() -> None:
    rows = dict(re.findall(r"^\| `(\w+)[(`][^|]*\|(.*)", section("Recipes"), re.M))
    assert set(rows) == {name for name in recipes.__all__ if methods(getattr(recipes, name))} - {"Instance"}
    for name, row in rows.items():
        assert methods(getattr(recipes, name)) <= quoted_names(row), name
        assert methods(getattr(aio_recipes, name)) <= quoted_names(row + section("asyncio")), name


def test_documented_arguments_are_those_of_the_methods() -> None:
    calls = re.findall(r"`(\w+)\(([^`]*)\)`", section("Methods") + section("Watches") + section("Leases"))
    checked = [(name, listed) for name, listed in calls if name in methods(kvorum.Client)]
    assert len(checked) > 50
    for name, listed in checked:
        if (name, listed) in {("wait", ""), ("get", "timeout")}:  # methods of Pending and Responses
            continue
        actual = inspect.signature(getattr(kvorum.Client, name)).parameters
        omitted = ("self", "timeout", "again")
        documented = [argument for argument in re.findall(r"\w+", listed) if argument not in omitted]
        assert documented == [argument for argument in actual if argument not in omitted], name


def test_every_constructor_option_is_documented() -> None:
    for client in (kvorum.Client, kvorum.aio.Client):
        assert set(inspect.signature(client).parameters) <= quoted_names(section("Options"))


def test_every_error_is_listed_under_its_class() -> None:
    classes = [cls for name in errors.__all__ if inspect.isclass(cls := getattr(errors, name))]
    for base in (errors.Refused, errors.Unavailable, errors.Ambiguous):
        (cell,) = re.findall(rf"^\| `{base.__name__}` \|.*\|([^|]*)\|$", section("Errors"), re.M)
        assert quoted_names(cell) == {cls.__name__ for cls in classes if issubclass(cls, base) and cls is not base}
