"""The tests of each release pass on today's code, and its clients work with today's server."""

from __future__ import annotations

import ast
import pkgutil
import re
import tempfile
from pathlib import Path

import pytest

from tests.releases import compatibility, trees
from tests.releases.old_tests import repeated, running, staging
from tests.releases.old_tests.exceptions import FAILING, FAILING_WITH_OLD_CLIENTS, MOVED, STUBBED
from tests.releases.old_tests.selection import OF_INTERNALS, PUBLIC_TESTS, omitted_tests
from tests.releases.old_tests.suites import (
    ALONE,
    CONFORMANCE,
    OF_CLIENTS,
    ON_ALL_ROUTES,
    RELEASES,
    SAMPLED,
    SUCCESSORS,
    SUITES,
    WITH_CLIENTS,
    files_of,
)
from tests.releases.old_tests.verdict import Excepted, Outcome, problems

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

RENEWALS = "bindings/test_contract.py::test_c6_large_messages_on_a_slow_link_stop_no_renewal"
"""It runs alone, not with its suite: it loads the CPU itself, and needs each renewal answered within a second."""
USES_A_CLIENT = re.compile(r"\b(kvorum|aio)\.(client|Client)\(")


@pytest.fixture
def tree(release: str, tmp_path: Path) -> Path:
    staging.stage(release, tmp_path)
    return tmp_path


@pytest.fixture
def judge(release: str, record_property):
    def check(outcomes: dict[str, Outcome], exceptions: tuple[Excepted, ...], files: list[str]) -> None:
        relevant = [one for one in exceptions if release in one.releases and file_of(one) in files]
        if found := list(problems(outcomes, relevant)):
            pytest.fail("\n".join(found), pytrace=False)
        if skipped := {outcome.text for outcome in outcomes.values() if outcome.state == "skipped"}:
            pytest.skip("; ".join(sorted(skipped)))
        record_property("tests passed", sum(outcome.state == "passed" for outcome in outcomes.values()))

    return check


def file_of(exception: Excepted) -> str:
    return exception.test.partition("::")[0]


def selected(suite: str, tree: Path) -> list[str]:
    return [file for file in files_of(suite, tree) if file not in OF_INTERNALS]


def left_to_successor(release: str, tree: Path, files: list[str]) -> set[str]:
    """The working tree succeeds the newest release. A test with an exception always runs: it may pass in one release's
    version and fail in the next."""
    with tempfile.TemporaryDirectory() as folder:
        successor = trees.ROOT
        if release in SUCCESSORS:
            successor = Path(folder)
            trees.extract(RELEASES[SUCCESSORS[release]], successor, "tests")
        unchanged = set(repeated.tests(files, tree / "tests", successor / "tests"))
    return unchanged - {exception.test.partition("[")[0] for exception in FAILING}


@pytest.mark.parametrize("release", WITH_CLIENTS)
@pytest.mark.parametrize("suite", CONFORMANCE)
def test_old_clients_with_todays_server(release: str, tree: Path, judge, suite: str) -> None:
    clients, files = staging.clients(release), selected(suite, tree)
    (tree / "bindings").symlink_to(clients / "bindings")
    judge(running.python(tree, files, release, clients, repeated={RENEWALS}), FAILING_WITH_OLD_CLIENTS, files)


@pytest.mark.parametrize(
    ("release", "suite"),
    [
        pytest.param(release, suite, marks=[pytest.mark.alone] * (suite in ALONE))
        for suite in SUITES  # the longest first
        for release in RELEASES
        if release in WITH_CLIENTS or suite not in OF_CLIENTS
    ],
)
def test_suite(release: str, tree: Path, judge, suite: str) -> None:
    files = selected(suite, tree)
    if suite in OF_CLIENTS:
        staging.add_todays_bindings(release, tree)
        outcomes = running.python(tree, files, release, repeated={RENEWALS})
    else:
        outcomes = running.python(tree, files, release, repeated=left_to_successor(release, tree, files))
    judge(outcomes, FAILING, files)


@pytest.mark.alone
@pytest.mark.parametrize("release", WITH_CLIENTS)
def test_old_clients_renew_on_a_slow_link(release: str, tree: Path, judge) -> None:
    clients = staging.clients(release)
    (tree / "bindings").symlink_to(clients / "bindings")
    judge(running.python(tree, [RENEWALS], release, clients), (), [])


@pytest.mark.alone
@pytest.mark.parametrize("release", WITH_CLIENTS)
def test_todays_clients_renew_on_a_slow_link(release: str, tree: Path, judge) -> None:
    staging.add_todays_bindings(release, tree)
    judge(running.python(tree, [RENEWALS], release), (), [])


@pytest.mark.parametrize("run", [running.node, running.java], ids=["node-units", "java-units"])
@pytest.mark.parametrize("release", WITH_CLIENTS)
def test_binding(release: str, tree: Path, judge, run) -> None:
    staging.add_todays_bindings(release, tree)
    judge(run(tree), FAILING, [run.__name__])


def imported(file: Path, module: str) -> set[str]:
    """What the file imports from the module, as module:name."""
    statements = (node for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.ImportFrom))
    return {f"{module}:{alias.name}" for node in statements if node.module == module for alias in node.names}


def test_each_listed_file_and_module_applies(tmp_path: Path) -> None:
    """The runs above see only the exceptions of their own files."""
    seen = set()
    seen_tests = set()
    for release, commit in RELEASES.items():
        staging.stage(release, tree := tmp_path / release)
        files = {file for suite in SUITES for file in files_of(suite, tree)}
        seen |= files
        public = {re.match(r"[\w.]+:\w+", line)[0] for line in compatibility.recorded(commit[:7], "python")}
        for file in files & OF_INTERNALS.keys():
            assert any(imported(tree / "tests" / file, name) - public for name in OF_INTERNALS[file]), (release, file)
        for file in files & PUBLIC_TESTS.keys():
            functions = ast.parse((tree / "tests" / file).read_text()).body
            sources = {f"{file}::{one.name}": ast.unparse(one) for one in functions if hasattr(one, "name")}
            seen_tests |= sources.keys()
            assert not [test for test in omitted_tests(file, tree) if USES_A_CLIENT.search(sources[test])]
        for old in MOVED.get(release, ()):
            assert not any(name == old or name.startswith(f"{old}:") for name in public)
            with pytest.raises((ImportError, AttributeError)):
                # Git leaves a moved package's __pycache__ behind, which imports as a package without code.
                pkgutil.resolve_name(old if ":" in old else f"{old}:__builtins__")
        for old in (*MOVED.get(release, ()), *STUBBED.get(release, ())):
            module, _, name = old.partition(":")
            statement = re.compile("from {} import|from {} import {}".format(module, *module.rsplit(".", 1)))
            users = (path for path in tree.glob("tests/**/*.py") if statement.search(path.read_text()))
            assert any(not name or old in imported(path, module) for path in users), old
        for exceptions, running_files in (
            (FAILING, {"node", "java", *files - OF_INTERNALS.keys()}),
            (FAILING_WITH_OLD_CLIENTS, {file for suite in CONFORMANCE for file in selected(suite, tree)}),
        ):
            assert {file_of(one) for one in exceptions if release in one.releases} <= running_files
    assert {f"{file}::{name}" for file, names in PUBLIC_TESTS.items() for name in names} <= seen_tests
    for prefix in (
        *OF_INTERNALS,
        *SAMPLED,
        *ON_ALL_ROUTES,
        *(prefix for prefixes in SUITES.values() for prefix in prefixes),
    ):
        assert any(file.startswith(prefix) for file in seen), prefix
