"""Decides which target runs a test: its folder or its mark does.

    make test          no mark. It needs only what `make up` needs, and little CPU time.
    make integration   the mark `integration`, which every test in INTEGRATION_FOLDERS has
    make soak          the mark `soak`. It also repeats the tests that are marked `alone` (tests/timing.py).
    make fuzz          the mark `fuzz`

Of several marks, the last in this list wins. A mark can exempt some cases of a test, which stay in an earlier tier:

    @pytest.mark.soak(except_for=["raft"])       the cases with these IDs
    @pytest.mark.integration(except_every=5)     the first case, the sixth, and so on
"""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path

import pytest

TIERS = ("test", "integration", "soak", "fuzz")
INTEGRATION_FOLDERS = tuple(map(Path(__file__).with_name, ("system", "bindings", "deploy", "monitoring", "soak")))


def tier_of(item: pytest.Item) -> str:
    return next(filter(item.get_closest_marker, reversed(TIERS)), "test")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=TIERS[:2], help="run only the tests of `make test` or of `make integration`")


def _is_in_integration_folder(path: Path) -> bool:
    return any(map(path.is_relative_to, INTEGRATION_FOLDERS))


def _is_for_integration(file: Path) -> bool:
    """Whether `make integration` imports this test file."""
    return _is_in_integration_folder(file) or "mark.integration" in file.read_text(encoding="utf-8")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files without a test of the tier. Importing them would cost each worker seconds."""
    tier = config.getoption("tier")
    if tier == "test" and collection_path in INTEGRATION_FOLDERS:
        return True
    if tier == "integration" and collection_path.match("test_*.py") and not _is_for_integration(collection_path):
        return True
    return None


def _exempt(cases: list[pytest.Item], except_for=(), except_every=0) -> list[pytest.Item]:
    by_id = {case.name.partition("[")[2].removesuffix("]"): case for case in cases}
    if unknown := set(except_for) - by_id.keys():  # a renamed case must not leave its tier unnoticed
        raise pytest.Collector.CollectError(f"{cases[0].originalname} has no case with the IDs {sorted(unknown)}")
    return cases[::except_every] if except_every else [by_id[id] for id in except_for]


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    """This hook sees all cases of a test, whichever of them the command line selects."""
    made = yield
    if isinstance(made, list) and made:
        for mark in [mark for mark in made[0].own_markers if mark.name in TIERS and mark.kwargs]:
            for case in _exempt(made, **mark.kwargs):
                case.own_markers.remove(mark)
    return made


def pytest_itemcollected(item: pytest.Item) -> None:
    if _is_in_integration_folder(item.path):
        item.add_marker(pytest.mark.integration)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if tier := config.getoption("tier"):
        for file in {item.path for item in items if tier_of(item) == "integration"}:
            if not _is_for_integration(file):
                raise pytest.UsageError(f"`make integration` would miss {file}: write `pytest.mark.integration` in it")
        config.hook.pytest_deselected(items=[item for item in items if tier_of(item) != tier])
        items[:] = [item for item in items if tier_of(item) == tier]
