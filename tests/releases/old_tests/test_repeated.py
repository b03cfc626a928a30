"""A test of an old release is left out only if the next release has the same test."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.releases.old_tests import repeated

SOURCE = """
from kvorum.sync import Client
from kvorum._private import helper
from tests.checks import check as verify
LIMIT = 1
pytestmark = quick
def test_a(server): assert Client(LIMIT)
@usefixtures("proxy")
def test_b(): eventually(lambda: verify(helper(WAIT)), 60)
"""
CONFTEST = """
def server(): return start(port=2379)
def proxy(): return "nginx"
@fixture(autouse=True)
def clean(): forget()
"""
CHECKS = """
EXPECTED = {}
EXPECTED["key"] = "value"
def check(result): return compare(result)
def compare(result): return result == EXPECTED
def unused(): pass
"""
FILES = {"test_it.py": SOURCE, "conftest.py": CONFTEST, "checks.py": CHECKS, "output.txt": "one\ntwo\n"}


def left_out(folder: Path, older: dict[str, str], newer: dict[str, str]) -> str:
    for release, files in (("older", older), ("newer", newer)):
        (folder / release / "config").mkdir(parents=True)
        for name, text in files.items():
            (folder / release / name).write_text(text)
    names = repeated.tests(["test_it.py"], folder / "older", folder / "newer")
    return "".join(name.removeprefix("test_it.py::test_") for name in names)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("LIMIT = 1", "LIMIT = 1  # a comment\nOTHER = 2", "ab"),
        ("LIMIT = 1", "OTHER, LIMIT = 2, 1", "ab"),
        ("_private", "_moved", "ab"),
        ("two", "two\nthree", "ab"),
        ("Client(LIMIT)", "Client(limit=LIMIT)", "b"),
        ("def test_b", "@fuzz\ndef test_b", "a"),
        ("test_b", "test_c", "a"),
        ("LIMIT = 1", "LIMIT = 2", "b"),
        ("kvorum.sync", "kvorum.aio", "b"),
        ("2379", "2381", "b"),
        ("nginx", "haproxy", "a"),
        ("result ==", "result !=", "a"),
        ("lambda: verify", "lambda: not verify", "a"),
        ("WAIT)), 60", "HANG_SECONDS))", "ab"),
        ("WAIT)), 60", "WAIT)), timeout=90", "a"),
        ("pass", "return", "ab"),
        ("forget", "keep", ""),
        ("quick", "fuzz", ""),
        ("pytestmark = quick", "pytestmark = quick\npytestmark = fuzz", ""),
        ('"value"', '"other"', ""),
        ("one\ntwo", "two\none", ""),
        ("output.txt", "renamed.txt", ""),
        ("test_it.py", "test_renamed.py", ""),
    ],
)
def test_a_change_keeps_the_tests_that_it_can_affect(tmp_path: Path, old: str, new: str, expected: str) -> None:
    newer = {name.replace(old, new): text.replace(old, new) for name, text in FILES.items()}
    assert left_out(tmp_path, FILES, newer) == expected


def test_a_table_in_another_folder_counts(tmp_path: Path) -> None:
    files = {"test_it.py": SOURCE.replace("kvorum._private", "tests.config.etcd_configurations")}
    table = "config/etcd_configurations.py"
    assert left_out(tmp_path, files | {table: "helper = 1"}, files | {table: "helper = 1\nhelper += 1"}) == ""


@pytest.mark.parametrize(
    "line",
    ["from tests.support import manual as helper", "from tests.support.manual import helper", 'helper = "README.md"'],
)
def test_the_same_test_of_another_manual_is_kept(tmp_path: Path, line: str) -> None:
    files = {"test_it.py": line + SOURCE}
    assert left_out(tmp_path, files, files) == "a"
