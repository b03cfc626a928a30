"""The plugin of the pytest that runs a release's tests. There, the package `tests` is that of the release.

It reads plan.json, which running.py has put beside it, and writes outcomes.json.
"""

from __future__ import annotations

import importlib
import json
import pkgutil
import shutil
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

TREE = Path(__file__).parent
PLAN = json.loads((TREE / "plan.json").read_text())
_outcomes: dict[str, tuple[str, str]] = {}


def pytest_sessionstart() -> None:
    from tests.bindings import programs

    assert programs.ROOT == TREE, f"these are not the release's tests: {programs.ROOT}"
    for old, new in PLAN["moved"].items():
        module, _, name = old.partition(":")
        if name:
            setattr(importlib.import_module(module), name, pkgutil.resolve_name(new))
        else:
            sys.modules[module] = importlib.import_module(new)
    for module, name in PLAN["stubbed"].items():
        sys.modules[module] = SimpleNamespace(**{name: object})
    if clients := PLAN["clients"]:
        for language in ("python", "sync"):
            programs.DRIVERS[language][:0] = ["env", f"--chdir={clients}", f"PYTHONPATH={clients}"]


@pytest.hookimpl(trylast=True)  # after the release has marked the cases outside a `sample`
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if _function(item) not in PLAN["omitted"]]
    items[:] = [item for item in items if not _is_search(item) and _has_wanted_route(item)]
    soak = {item for item in items if item.get_closest_marker("soak")}
    regular = {_function(item) for item in items if item not in soak}
    sampled = {function for function in regular if function.startswith(tuple(PLAN["sampled"]))}
    items[:] = [item for item in items if not (item in soak and _function(item) in sampled)]
    repeated = set(map(_function, items)).intersection(PLAN["repeated"])
    _outcomes.update(dict.fromkeys(repeated, ("repeated", "")))
    items[:] = [item for item in items if _function(item) not in repeated]


def _is_search(item: pytest.Function) -> bool:
    """`make soak` has fixed seeds. 0.3.0 has no mark for the tests that draw new ones."""
    return bool(item.get_closest_marker("fuzz")) or "new_seeds" in item.function.__code__.co_names


def _has_wanted_route(item: pytest.Function) -> bool:
    route = item.callspec.params.get("route") if hasattr(item, "callspec") else None
    if route is None or not _function(item).startswith("bindings/") or route.is_native:
        return True
    if route.is_etcd and PLAN["clients"]:  # none of today's code would run
        return False
    return _function(item).startswith(tuple(PLAN["on_all_routes"]))


def _function(item: pytest.Item) -> str:
    return item.nodeid.removeprefix("tests/").partition("[")[0]


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> None:
    endless = PLAN["endless"]
    if text := endless.get(pyfuncitem.nodeid.removeprefix("tests/")) or endless.get(_function(pyfuncitem)):
        pytest.fail(text)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function):
    """Removes the folders that a passed test has made itself. pytest keeps them, and those of one suite exceed 9 GB."""
    factory = item.funcargs.get("tmp_path_factory")
    if factory is None or "mktemp" not in item.function.__code__.co_names:
        return (yield)
    before = set(factory.getbasetemp().iterdir())
    result = yield
    for path in set(factory.getbasetemp().iterdir()) - before:
        if not path.is_symlink():
            shutil.rmtree(path)
    return result


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if not report.passed:
        _record(report)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.when == "call" or not report.passed:
        _record(report)


def _record(report: pytest.CollectReport | pytest.TestReport) -> None:
    """A phase other than the call gets its own name, so the exception for a test does not excuse its fixtures."""
    phase = "" if report.when == "call" else f"{report.when} of "
    _outcomes[phase + report.nodeid.removeprefix("tests/")] = report.outcome, report.longreprtext


def pytest_sessionfinish(session: pytest.Session) -> None:
    if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and ("repeated", "") in _outcomes.values():
        session.exitstatus = pytest.ExitCode.OK
    (TREE / "outcomes.json").write_text(json.dumps(_outcomes))
