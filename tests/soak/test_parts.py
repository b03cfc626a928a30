"""What parts.py declares agrees with the test files, the workflow and the manual."""

from __future__ import annotations

import ast
import re
from functools import cache

import pytest
import yaml

from tests.soak.__main__ import ROOT
from tests.soak.parts import PARTS, Part, files_of

ONLY_NAME_FILES = (
    "tests/soak/",
    "tests/conftest.py",
    "tests/test_documents.py",
    "tests/test_layout.py",
    "tests/test_shell_settings.py",
    "tests/system/harness/failpoints.py",
)
"""They name test files without running them in `make soak`."""


@cache
def own_files(part: Part) -> list[str]:
    return files_of(part, PARTS, ROOT)


@cache
def source(file: str) -> str:
    return (ROOT / file).read_text()


@cache
def imported(file: str) -> set[str]:
    """The files of tests/ and ops/ that it imports."""
    modules = set()
    for statement in re.findall(r"^ *(from (?:tests|ops)\S* import (?:\([^)]*\)|.*))", source(file), re.M):
        (node,) = ast.parse(statement).body
        modules |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    return {name for module in modules if (ROOT / (name := module.replace(".", "/") + ".py")).exists()}


def code_of(part: Part) -> set[str]:
    files = set(own_files(part))
    while more := set().union(*map(imported, files)) - files:
        files |= more
    return files


def test_each_file_is_in_one_part_and_each_prefix_is_used() -> None:
    everything = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py"))
    assert sorted(file for part in PARTS for file in own_files(part)) == everything
    for part in PARTS:
        for prefix in (*part.prefixes, *part.idle):
            assert any(file.startswith(f"tests/{prefix}") for file in own_files(part)), prefix


@pytest.mark.parametrize("part", PARTS, ids=lambda part: part.name)
def test_a_part_declares_the_test_files_and_pages_that_its_code_names(part: Part) -> None:
    others = [file.removeprefix("tests/") for other in PARTS if other != part for file in own_files(other)]
    undeclared = [file for file in others if not file.startswith(part.also_runs)]
    for file in code_of(part):
        if not file.startswith(ONLY_NAME_FILES):
            named = re.findall(r'(?<!")"tests[/.]([\w/.]+)', source(file))
            prefixes = tuple(name.removesuffix(".py").replace(".", "/") for name in named)
            assert not [other for other in undeclared if other.startswith(prefixes)], file
        if not part.reads_records and file != "tests/soak/inputs.py":
            assert not re.findall(
                r"CHANGELOG|benchmarks\.md|runs\.jsonl|(?:docs|grafana)/\S*\.(?:png|svg)", source(file)
            )
        if not part.reads_manual:
            assert not re.findall(r'(?<!")"(?:docs\b|[A-Z]+\.md|ops/package\.sh)|copytree\(ROOT,', source(file)), file


def test_the_workflow_and_the_manual_list_the_parts() -> None:
    names = [part.name for part in PARTS]
    assert re.findall(r"^\| `([\w-]+)` \|", source("docs/internals/release.md"), re.M) == names
    names.remove("kubernetes")
    assert yaml.safe_load(source(".github/workflows/soak.yml"))["jobs"]["soak"]["strategy"]["matrix"]["part"] == names


def test_every_job_keeps_the_logs_of_a_failure() -> None:
    workflows = [yaml.safe_load(path.read_text()) for path in ROOT.glob(".github/workflows/*.yml")]
    last_steps = [job["steps"][-1] for workflow in workflows for job in workflow["jobs"].values()]
    assert {step.get("uses") for step in last_steps} == {"./.github/actions/keep-logs"}
    assert {step["if"] for step in last_steps} == {"failure() || cancelled()"}


def test_the_workflows_search_with_new_seeds_and_build_the_site() -> None:
    fuzz, tests = (yaml.safe_load(source(f".github/workflows/{name}.yml")) for name in ("fuzz", "tests"))
    assert "schedule" in fuzz[True]  # YAML 1.1 reads the key `on` as true
    assert {"run": "make fuzz"} in fuzz["jobs"]["fuzz"]["steps"]
    assert {"run": "make site"} in tests["jobs"]["site"]["steps"]
