"""The choice of the Python that tests/system/operations/test_newest_python.py runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import pythons


@pytest.mark.parametrize(
    ("wheels", "interpreters", "chosen", "newest"),
    [({11, 13, 14}, {11, 14, 15}, 14, 14), ({11, 13, 14}, {11, 12, 13}, 13, 14), ({11, 13}, {11, 12}, 11, 13)],
)
def test_the_newest_version_with_wheels_and_an_interpreter_is_chosen(wheels, interpreters, chosen, newest) -> None:
    found = pythons.choose(wheels.__contains__, {minor: Path(f"python3.{minor}") for minor in interpreters}.get)
    assert found == (Path(f"python3.{chosen}"), chosen, newest)


def test_an_index_that_offers_nothing_is_an_error() -> None:
    with pytest.raises(LookupError, match="no interpreter"):
        pythons.choose(lambda _: False, lambda _: Path("python"))
