"""The compiled modules behave as their sources: they pass the same tests and write the same bytes (native/compile.py).

Tests that start a node run it compiled anyway. The tests here need no cluster. SAME leaves out tests that replace parts
of a module or derive from its classes, because only the source allows this.
"""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from native import compile

ROOT = Path(__file__).parents[1]
MODULES = [module for group in compile.MODULES.values() for module in group]

SAME = [
    *("tests/raft/test_scripts.py", "tests/raft/test_core.py", "tests/raft/test_core_transfers.py"),
    *("tests/raft/test_message.py", "tests/raft/test_log.py", "tests/raft/test_paper.py"),
    *("tests/raft/test_regressions.py", "tests/raft/test_progress.py"),
    *("tests/storage/test_codec.py", "tests/storage/test_semantics.py", "tests/storage/test_model.py"),
    *(
        "tests/storage/state/test_leases.py",
        "tests/storage/state/test_key_cache.py",
        "tests/storage/mvcc/test_reads.py",
    ),
    *(
        "tests/storage/state/test_turns.py",
        "tests/storage/state/test_requests.py",
        "tests/storage/mvcc/test_compaction.py",
    ),
    *("tests/apply/proposer/test_proposals.py", "tests/serving/test_outbox.py", "tests/ipc/test_messages.py"),
    *(
        "tests/apply/leases/test_lease_timer.py",
        "tests/apply/leases/test_keepalives.py",
        "tests/watch/test_range_index.py",
    ),
    *("tests/watch/test_ring.py", "tests/kvorum/test_wire.py", "tests/gateway/test_gatewayd.py"),
    *("tests/native/test_fast_path.py", "tests/storage/log/test_journal.py", "tests/native/test_disk_failures.py"),
]
SLOW = [
    *("tests/raft/test_core.py", "tests/raft/test_message.py", "tests/raft/test_log.py"),
    *(
        "tests/storage/state/test_leases.py",
        "tests/storage/mvcc/test_reads.py",
        "tests/storage/mvcc/test_compaction.py",
    ),
    *("tests/storage/log/test_journal.py", "tests/storage/state/test_key_cache.py", "tests/watch/test_range_index.py"),
    *("tests/storage/test_model.py", "tests/native/test_disk_failures.py"),
]
"""The files of SAME that run compiled only in `make soak`."""
SOURCE_ONLY = [
    "--deselect=tests/storage/mvcc/test_compaction.py::test_looking_up_what_was_replaced_finds_what_a_scan_would",
    "--deselect=tests/serving/test_outbox.py::test_open_record_is_encoded_when_its_frame_is_made",
]
"""They replace functions, which compiled code calls directly, or derive a class from a compiled one."""

DIGEST = """
import random, sys
from tests.storage.random_logs import a_log, digest, replayed
from storage.keyspace import Keyspace
from tests.support.memory_engine import MemoryEngine
import storage.state.write_txn
for seed in range(5):
    keyspace = Keyspace(MemoryEngine())
    results = replayed(keyspace, a_log(seed), random.Random(seed), True)
    print(digest(keyspace.engine), results)
print(storage.state.write_txn.__file__.endswith(".so"), file=sys.stderr)
"""


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=600)


@pytest.mark.soak(except_for=["quick"])
@pytest.mark.parametrize("files", [[file for file in SAME if file not in SLOW], SLOW], ids=["quick", "slow"])
def test_the_same_tests_pass(files: list[str]) -> None:
    done = run("-m", "pytest", "-p", "tests.compiled", "-p", "no:cacheprovider", *SOURCE_ONLY, *files)
    assert done.returncode == 0, done.stdout[-5000:]
    assert " passed" in done.stdout


def test_the_same_log_gives_the_same_bytes_and_answers() -> None:
    """T5: compiled and interpreted members of one cluster must hold the same data."""
    source = run("-c", DIGEST)
    compiled = run("-c", "import tests.compiled" + DIGEST)
    assert (source.returncode, source.stderr.strip()) == (0, "False"), source.stderr
    assert (compiled.returncode, compiled.stderr.strip()) == (0, "True"), compiled.stderr
    assert source.stdout == compiled.stdout


def test_a_build_of_other_sources_is_not_used(tmp_path: Path) -> None:
    """An edit must take effect, and so must INTERPRET_KVORUM."""
    for package in ("kvorum", "cluster", "storage", "native"):
        ignored = shutil.ignore_patterns("__pycache__", "ctl", "examples", "recipes")
        shutil.copytree(ROOT / package, tmp_path / package, ignore=ignored, symlinks=True)
    ask = "from native import compile; print(compile.prefer())"

    def preferred(**more: str) -> str:
        environment = {**os.environ, **more, "PYTHONPATH": str(tmp_path)}
        command = [sys.executable, "-c", ask]
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True).strip()

    assert preferred() == "True"
    assert preferred(INTERPRET_KVORUM="1") == "False"
    with (tmp_path / "storage/state/write_txn.py").open("a") as file:
        file.write("# edited\n")
    assert preferred() == "False"


@pytest.mark.parametrize(("before", "expected"), [("", "False .py"), ("compile.prefer()", "True .so")])
def test_a_process_never_mixes_a_build_with_its_sources(before: str, expected: str) -> None:
    """storage.log.wal needs a constant of storage.log.entry."""
    program = f"""
from native import compile
{before}
import storage.log.entry
preferred = compile.prefer()
import storage.log.wal
print(preferred, storage.log.wal.__file__[-3:])
"""
    done = run("-c", program)
    assert done.stdout.strip() == expected, done.stderr


def test_only_tests_use_a_quick_build_and_an_outdated_build_is_pruned(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(compile, "BUILDS", tmp_path)
    quick, optimized = tmp_path / f"{compile.checksum()}.quick", tmp_path / compile.checksum()
    for build, sources in ((quick, compile.all_sources_checksum()), (optimized, "other")):
        build.mkdir()
        (build / "inputs").write_text(f"tools {sources}\n")
    assert compile.current() == optimized
    assert compile.main(["--prune"]) == 0
    assert compile.current() == quick
    monkeypatch.delenv(compile.ACCEPT_QUICK)
    assert compile.current() is None


def test_every_compiled_module_exists_and_is_listed_once() -> None:
    assert len(set(MODULES)) == len(MODULES)
    for module in MODULES:
        assert (ROOT / compile.source(module)).is_file()


def names_of_two_types(function: ast.AST) -> list[str]:
    """Names under which a function catches exceptions of different types."""
    caught: dict[str, set[str]] = {}
    for node in ast.walk(function):
        if isinstance(node, ast.ExceptHandler) and node.name and node.type is not None:
            caught.setdefault(node.name, set()).add(ast.unparse(node.type))
    return [name for name, types in caught.items() if len(types) > 1]


def test_a_function_uses_one_name_for_one_type_of_exception() -> None:
    for module in MODULES:
        source = (ROOT / compile.source(module)).read_text()
        functions = ast.walk(ast.parse(source)) if source.count("except") > 1 else ()
        wrong = [one.name for one in functions if isinstance(one, ast.FunctionDef) and names_of_two_types(one)]
        assert not wrong, module


def test_the_check_finds_a_name_with_two_types() -> None:
    wrong = "try: pass\nexcept OSError as error: pass\ntry: pass\nexcept KeyError as error: pass"
    assert names_of_two_types(ast.parse(wrong)) == ["error"]
    assert not names_of_two_types(ast.parse(wrong.replace("KeyError", "OSError")))


def reads_after_none(function: ast.FunctionDef) -> list[str]:
    """Attributes that the function sets to None unconditionally, and then compares with None."""
    cleared, found = set(), []
    for statement in function.body:
        for node in ast.walk(statement):
            if isinstance(node, ast.Compare) and ast.unparse(node.left) in cleared:
                found.append(ast.unparse(node.left))
        if isinstance(statement, ast.Assign) and ast.unparse(statement.value) == "None":
            cleared |= {ast.unparse(one) for one in statement.targets if isinstance(one, ast.Attribute)}
    return found


def test_no_function_tests_an_attribute_that_it_has_set_to_none() -> None:
    wrong = "def f(self):\n self.a = None\n while self.a is None: self.fill()"
    assert reads_after_none(ast.parse(wrong).body[0]) == ["self.a"]
    for module in MODULES:
        nodes = ast.walk(ast.parse((ROOT / compile.source(module)).read_text()))
        assert not [one.name for one in nodes if isinstance(one, ast.FunctionDef) and reads_after_none(one)], module


pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(compile.current() is None, reason="needs a build: python -m native.compile --quick"),
]


def test_the_command_line_imports_no_compiled_module_before_it_chooses_the_build():
    """Compiled code refuses an object of the interpreted class with the same name."""
    code = "import sys, cluster.cli.main; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True, capture_output=True, text=True).stdout
    assert not set(loaded.split()) & {module for modules in compile.MODULES.values() for module in modules}
