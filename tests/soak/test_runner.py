"""The runner of `make soak`, on a small repository of its own."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.soak import inputs, results, runner
from tests.soak.__main__ import main
from tests.soak.parts import Part
from tests.soak.runner import Runner
from tests.timing import eventually

HEAD = """
import signal, time, pathlib, pytest
pytestmark = pytest.mark.soak
def ran(name):
    with open("build/ran", "a") as file:
        print(name, file=file)
"""
FILE_A = Path("tests", "test_a.py")
FIRST, SECOND = BOTH = Part("first", ("",)), Part("second", ("b/",), reads_manual=False)


class Project:
    def __init__(self, root: Path) -> None:
        self.root = root
        (root / "tests/b").mkdir(parents=True)
        (root / ".gitignore").write_text("build/\n__pycache__/\n.pytest_cache/\n")
        (root / "pytest.ini").write_text("[pytest]\nmarkers =\n soak\n alone\n machine\n")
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

    def has_passed(self, part: Part, seconds: float = 0.0) -> None:
        result = results.Result(inputs.checksums(BOTH, self.root)[part], "abc", passed=1, test_seconds=seconds)
        result.save(Runner(self.root, BOTH).folder / f"{part.name}.json")

    def run(self, *chosen: Part, **options: bool) -> tuple[bool, list[str]]:
        """Whether they have passed, and the tests that ran."""
        parts = {part.name: part for part in (*BOTH, *chosen)}
        soak, ran = Runner(self.root, list(parts.values())), self.root / "build/ran"
        ran.write_text("")
        return soak.run(chosen, **options), ran.read_text().split()


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr(runner, "PYTEST", [*runner.PYTEST, "-p", "pytest_timeout"])
    monkeypatch.setattr(runner, "_parallel_options", lambda stage: [])
    return Project(tmp_path)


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
        "@pytest.mark.machine\n"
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


@pytest.mark.soak
def test_a_result_outlasts_commits_until_an_input_changes(project: Project, capsys) -> None:
    commit = results.version(project.root)
    assert project.run(SECOND) == (True, ["b"])
    project.write("test_a", "# of another part")
    project.commit()
    assert project.run(SECOND) == (True, [])
    assert capsys.readouterr().out.splitlines()[-2].endswith(commit)

    project.write("helper", "# shared")
    project.run()
    second, total = capsys.readouterr().out.splitlines()[-2:]
    assert second.split()[:2] == ["second", "outdated"]
    assert "0 of 2" in total
    assert project.run(SECOND) == (True, ["b"])


@pytest.mark.parametrize(
    ("folder", "name", "affected"),
    [
        ("", "unknown", "first second"),
        ("product", "test_mode.py", "first second"),
        ("product", "help.md", "first second"),
        ("product", "icon.svg", "first second"),
        ("docs", "program.py", "first second"),
        ("tests", "b/helper.py", "first second"),
        ("tests", "b/test_data.json", "first second"),
        ("tests", "b/test_borrowed.py", "first second"),
        ("tests", "b/test_new.py", "second"),
        ("tests", "test_new.py", "first"),
        ("docs", "page.md", "first"),
        ("", "README.md", "first"),
        ("build", "output", ""),
    ],
)
def test_each_change_of_a_file_affects_these_parts(project: Project, folder: str, name: str, affected: str) -> None:
    parts = (FIRST._replace(also_runs=("b/test_borrowed",)), SECOND)
    path = project.root / folder / name
    path.parent.mkdir(exist_ok=True)
    before = inputs.checksums(parts, project.root)
    for change in (path.touch, lambda: path.write_text("edited"), lambda: path.chmod(0o755), path.unlink):
        change()
        after = inputs.checksums(parts, project.root)
        assert [part.name for part in parts if before[part] != after[part]] == affected.split()
        before = after


@pytest.mark.parametrize(
    "name", ["CHANGELOG.md", "ops/bench/runs.jsonl", "docs/start/console.png", "docs/reference/noisy.svg"]
)
def test_a_record_affects_only_the_parts_that_read_it(project: Project, name: str) -> None:
    parts = (FIRST, SECOND._replace(reads_records=True))
    before = inputs.checksums(parts, project.root)
    (project.root / name).parent.mkdir(parents=True, exist_ok=True)
    (project.root / name).touch()
    after = inputs.checksums(parts, project.root)
    assert [part.name for part in parts if before[part] != after[part]] == ["second"]


def test_no_result_is_valid_for_another_interpreter_or_without_git(project: Project, monkeypatch) -> None:
    before = inputs.checksums(BOTH, project.root)
    monkeypatch.setattr(sys, "version", "another")
    assert inputs.checksums(BOTH, project.root)[SECOND] != before[SECOND]
    (project.root / ".git").rename(project.root / "history")
    assert inputs.checksums(BOTH, project.root)[SECOND] != inputs.checksums(BOTH, project.root)[SECOND]


def test_the_packages_outlast_a_change_of_the_tests_but_no_other(project: Project) -> None:
    before = inputs.of_packages(project.root)
    project.write("helpers", "")
    project.commit()
    assert inputs.of_packages(project.root) == before
    (project.root / "README.md").touch()
    assert inputs.of_packages(project.root) != before


def test_the_table_adds_up_the_parts(project: Project, capsys) -> None:
    project.has_passed(FIRST, seconds=61)
    project.has_passed(SECOND, seconds=120)
    assert project.run(*BOTH) == (True, [])
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[-3:]] == [
        "first passed 1 0 0 0:00 1:01 abc",
        "second passed 1 0 0 0:00 2:00 abc",
        "all 2 of 2 2 0 0 0:00 3:01",
    ]


def test_only_the_timed_cases_of_idle_files_run_together(project: Project, monkeypatch) -> None:
    timed = []

    def execute(_: Runner, command: list[str], log: Path):
        if runner.STAGES["alone"] in command:
            timed.append(("-n" in command, [Path(word).stem for word in command if word.endswith(".py")]))
        return 0

    monkeypatch.undo()  # the real options for workers
    monkeypatch.setattr(Runner, "_execute", execute)
    for name in ("test_a", "test_c"):
        project.write(name, "")
    project.run(FIRST._replace(idle=("test_c",)))
    assert timed == [(True, ["test_c"]), (False, ["test_a"])]


def test_an_interrupt_stops_the_running_step(project: Project, monkeypatch) -> None:
    monkeypatch.setattr(runner, "PYTEST", ["sh", "-c", "echo $$ > build/ran; exec sleep 600"])
    pid_file = project.root / "build/ran"
    wait = subprocess.Popen.wait

    def interrupted_wait(process: subprocess.Popen, timeout: float | None = None) -> int:
        if timeout == runner.STEP_SECONDS_MAX:
            eventually(pid_file.read_text)
            raise KeyboardInterrupt
        return wait(process, timeout)

    monkeypatch.setattr(subprocess.Popen, "wait", interrupted_wait)
    with pytest.raises(KeyboardInterrupt):
        project.run(SECOND)
    assert not Path("/proc", pid_file.read_text().strip()).exists()
    assert not list(project.root.glob("build/soak/*.json"))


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


@pytest.mark.soak(except_for=["skip"])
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

    project.has_passed(SECOND)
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
    assert "there is no part 'fault'; the parts are units, models" in capsys.readouterr().err
