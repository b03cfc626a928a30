"""The runner of `make soak`, on a small repository of its own."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.soak import results, runner
from tests.soak.__main__ import ROOT, main
from tests.soak.parts import PARTS, Part, files_of
from tests.soak.runner import Runner

HEAD = """
import signal, time, pathlib, pytest
pytestmark = pytest.mark.soak
def ran(name):
    with open("build/ran", "a") as file:
        print(name, file=file)
"""
FILE_A = Path("tests", "test_a.py")
FIRST, SECOND = BOTH = Part("first", ("",)), Part("second", ("b/",))


class Project:
    def __init__(self, root: Path) -> None:
        self.root = root
        (root / "tests/b").mkdir(parents=True)
        (root / ".gitignore").write_text("build/\n__pycache__/\n.pytest_cache/\n")
        (root / "pytest.ini").write_text("[pytest]\nmarkers =\n soak\n alone\n")
        self.write("b/test_b", "def test_b(): ran('b')")
        self.git("init")
        self.commit()

    def git(self, *arguments: str) -> None:
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *identity, *arguments], cwd=self.root, check=True, capture_output=True)

    def commit(self) -> None:
        self.git("add", ".")
        self.git("commit", "--allow-empty", "-m", "change")

    def write(self, name: str, tests: str) -> None:
        (self.root / f"tests/{name}.py").write_text(HEAD + tests + "\n")

    def run(self, *chosen: Part, again: bool = False) -> tuple[bool, list[str]]:
        """Whether they have passed, and the tests that ran."""
        parts = {part.name: part for part in (*BOTH, *chosen)}
        soak, ran = Runner(self.root, list(parts.values())), self.root / "build/ran"
        ran.write_text("")
        return soak.run(chosen, again=again), ran.read_text().split()


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr(runner, "PYTEST", [*runner.PYTEST, "-p", "pytest_timeout"])
    monkeypatch.setattr(runner, "STAGES", {name: options[:2] for name, options in runner.STAGES.items()})
    return Project(tmp_path)


def test_each_file_is_in_one_part_and_each_prefix_is_used() -> None:
    files = {part: files_of(part, PARTS, ROOT) for part in PARTS}
    everything = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py"))
    assert sorted(file for its in files.values() for file in its) == everything
    for part in PARTS:
        assert all(any(file.startswith(f"tests/{prefix}") for file in files[part]) for prefix in part.prefixes), part


def test_every_test_has_a_timeout(pytestconfig: pytest.Config) -> None:
    assert pytestconfig.pluginmanager.has_plugin("timeout")
    assert 0 < float(pytestconfig.getini("timeout")) < runner.STEP_SECONDS_MAX


def test_a_failure_stops_nothing_else_and_a_second_run_continues(project: Project, capsys) -> None:
    project.write("test_broken", "if not pathlib.Path('build/fixed').exists(): raise ImportError")
    project.write(
        "test_a",
        "@pytest.mark.timeout(0.2, func_only=True)\n"
        "def test_hangs(): pathlib.Path('build/fixed').exists() or time.sleep(60)\n"
        "def test_after(): ran('after')\n"
        "@pytest.mark.alone\n"
        "def test_alone(): ran('alone')",
    )
    assert project.run(*BOTH) == (False, ["after", "alone", "b"])
    output = capsys.readouterr().out
    assert f"first: failed {FILE_A}::test_hangs\n" in output
    rows = [line.split()[:5] for line in output.splitlines()[-3:-1]]
    assert rows == [["first", "FAILED", "2", "2", "0"], ["second", "passed", "1", "0", "0"]]

    (project.root / "build/fixed").touch()
    assert project.run(*BOTH) == (True, ["after", "alone"])
    assert project.run(*BOTH) == (True, [])
    assert project.run(SECOND, again=True) == (True, ["b"])


def test_variables_that_change_what_is_tested_are_removed(project: Project, monkeypatch) -> None:
    monkeypatch.setenv("KVORUM_SEQUENCES", "1:2")
    project.write("test_a", "import os\ndef test_it(): assert 'KVORUM_SEQUENCES' not in os.environ")
    assert project.run(FIRST)[0]


def test_the_version_changes_with_each_commit_edit_and_new_file(project: Project) -> None:
    versions = [results.version(project.root)]
    for change in (
        project.commit,
        lambda: project.write("b/test_b", "# edited"),
        lambda: project.write("new", "# new"),
        lambda: project.write("new", "# edited"),
    ):
        change()
        versions.append(results.version(project.root))
    assert len(set(versions)) == len(versions)
    (project.root / "build").mkdir()
    (project.root / "build/output").touch()
    assert results.version(project.root) == versions[-1]


@pytest.mark.parametrize(
    ("tests", "builds", "told"),
    [
        ("def test_it(): pytest.skip('no root')", (), f"skipped {FILE_A}::test_it: no root"),
        ("pytest.importorskip('nothing')", (), "skipped tests.test_a: collection skipped"),
        ("def test_it(): __import__('os')._exit(0)", (), "pytest (parallel) has ended with exit code 0"),
        ("", (), "no test has run"),
        ("def test_it(): pass", ("os:nothing",), "the build os:nothing has ended with exit code 1"),
        ("def test_it(): signal.raise_signal(9)", (), "pytest (parallel) has ended with exit code -9"),
        ("def test_it(): pathlib.Path('pytest.ini').touch()", (), "the sources have changed"),
    ],
    ids=["skip", "skipped file", "early exit", "empty", "build", "crash", "edit"],
)
def test_a_part_without_a_failed_test_may_still_not_have_passed(project: Project, capsys, tests, builds, told) -> None:
    project.write("test_a", tests)
    assert not project.run(FIRST._replace(builds=builds))[0]
    assert f"first: {told}" in capsys.readouterr().out


def test_a_step_that_ignores_signals_is_killed(project: Project, monkeypatch, capsys) -> None:
    monkeypatch.setattr(runner, "PYTEST", ["sh", "-c", "trap '' INT; sleep 60"])
    monkeypatch.setattr(runner, "STEP_SECONDS_MAX", 0.1)
    monkeypatch.setattr(runner, "CLEAN_UP_SECONDS", 0.1)
    assert project.run(SECOND) == (False, [])
    assert "second: pytest (alone) was stopped" in capsys.readouterr().out


def test_an_interrupted_repetition_leaves_no_result(project: Project, monkeypatch, capsys) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    results.Result(passed=1).save(Runner(project.root, BOTH).folder / "second.json")
    assert project.run(SECOND) == (True, [])
    monkeypatch.setattr(Runner, "_execute", interrupt)
    with pytest.raises(KeyboardInterrupt):
        project.run(SECOND, again=True)
    assert capsys.readouterr().out.splitlines()[-2].split() == ["second", "no", "result"]


@pytest.mark.parametrize("content", ["", "null", "{}", '{"passed": 1, "other": 2}'])
def test_a_damaged_result_has_not_passed(tmp_path: Path, content: str) -> None:
    (tmp_path / "part.json").write_text(content)
    result = results.load(tmp_path / "part.json")
    assert result is None or result.verdict == "FAILED"


def test_an_unknown_part_is_refused_with_the_names(capsys) -> None:
    assert main(["--check", "Faults, members", ""]) == 0
    with pytest.raises(SystemExit):
        main(["fault"])
    assert "there is no part 'fault'; the parts are units, simulation" in capsys.readouterr().err
