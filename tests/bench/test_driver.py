"""What the benchmark's driver records, and what it leaves behind."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from native import compile
from ops.bench import __main__ as driver
from ops.bench import busy, page, runs, section
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import ROOT

QUIET, BUSY = busy.Usage({}, 60), busy.Usage({"cc1 (pid 7)": 60}, 60)
NAMES = ("first", "second")


class Machine:
    """Stands in for the busy check and the sections. Each list has an element for each section."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.before, self.during, self.fails = [QUIET, QUIET], [QUIET, QUIET], [False, False]

    def start(self) -> None:
        pass

    def stop(self) -> tuple[busy.Usage, float]:
        return self.during.pop(0), 0.04

    def section(self, module: str, options: Options) -> list[Table]:
        if self.fails.pop(0):
            raise section.Failed("exit status 1")
        return [Table("table", "", [Row(module, "ms", [1], [2], goal=Goal(1))])]

    def run(self, quick: bool = False) -> tuple[int, list[str]]:
        """The exit status, and the sections that were recorded."""
        status = driver.run(NAMES, Options(self.directory, quick))
        on_page = [name for name in NAMES if f"ops.bench.{name}" in page.PAGE.read_text()]
        assert sorted(path.stem for path in self.directory.glob("*.json")) == on_page
        return status, on_page


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    made, path = Machine(tmp_path), tmp_path / "page.md"
    path.write_text("".join(f"<!-- begin {name} -->\n<!-- end {name} -->\n" for name in ("setup", *NAMES)))
    monkeypatch.setattr(page, "PAGE", path)
    monkeypatch.setattr(page, "RUNS", tmp_path / "runs.jsonl")
    page.RUNS.touch()
    monkeypatch.setattr(driver, "sync_us", lambda _: 100)
    monkeypatch.setattr(driver, "REPORTS", tmp_path)
    monkeypatch.setattr(driver, "describe_setup", lambda _: "Two CPUs.")
    monkeypatch.setattr(driver, "describe_commit", lambda: "abc")
    monkeypatch.setattr(busy, "wait_for_quiet", lambda _: made.before.pop(0))
    monkeypatch.setattr(busy, "Monitor", lambda: made)
    monkeypatch.setattr(section, "run", made.section)
    return made


def test_a_goal_is_printed_and_not_published(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    assert machine.run() == (0, ["first", "second"])
    assert "Goal in first: table, ops.bench.first: ratio ≤ 1: MISSED" in capsys.readouterr().out
    for text in "Two CPUs.", "at abc; steal time 4 %.", "| ops.bench.first | 1 ms | 2 ms | **2.00** |\n":
        assert text in page.PAGE.read_text()
    assert json.loads((machine.directory / "first.json").read_text())["tables"][0]["rows"][0]["kvorum"] == [2]


def test_a_better_run_joins_the_latest_comparable_runs(machine: Machine) -> None:
    def record(ms: float, setup: str = "Two CPUs.") -> str:
        driver.record("first", [Table("table", "", [Row("a", "ms", [10], [ms])])], "abc", setup, 100, 0)
        return page.PAGE.read_text()

    record(20)
    record(8)
    assert "| a | 10 ms | 8 ms | 0.50 to **2.00** |" in record(5)
    for _ in range(runs.RUNS_MAX - 3):
        assert "0.50 to **2.00**" in record(5)
    assert "| a | 10 ms | 5 ms | 0.50 to 0.80 |" in record(5)
    assert "| a | 10 ms | 3 ms | 0.30 |" in record(3, "Four CPUs.")


def test_a_failed_section_does_not_lose_the_others(machine: Machine) -> None:
    machine.fails[0] = True
    assert machine.run() == (1, ["second"])


def test_a_disturbed_section_is_not_recorded(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    machine.during[0] = BUSY
    assert machine.run() == (1, ["second"])
    assert "cc1 (pid 7)" in capsys.readouterr().err


def test_a_machine_that_stays_busy_ends_the_run(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    machine.before[1] = BUSY
    assert machine.run() == (1, ["first"])
    assert "Not run: second" in capsys.readouterr().err


@pytest.mark.parametrize("usage", [QUIET, BUSY])
def test_quick_runs_anywhere_and_records_nothing(machine: Machine, usage: busy.Usage) -> None:
    machine.before, machine.during = [usage, usage], [usage, usage]
    assert machine.run(quick=True) == (0, [])
    assert not machine.fails


@pytest.mark.parametrize(("build", "interpret"), [("outdated", ""), ("current", "1"), ("current", "")])
def test_only_a_compiled_kvorum_is_measured(tmp_path, monkeypatch, capsys, build, interpret):
    (tmp_path / build).mkdir()
    monkeypatch.setattr(compile, "BUILDS", tmp_path)
    monkeypatch.setattr(compile, "checksum", lambda: "current")
    monkeypatch.setenv(compile.INTERPRETED, interpret)
    monkeypatch.setattr(sys, "argv", ["bench", "--dir", str(tmp_path)])
    monkeypatch.setattr(section, "interrupt_on_signals", lambda: None)
    monkeypatch.setattr(driver, "run", lambda *_: "measured")
    if build == "current" and not interpret:
        assert driver.main() == "measured"
    else:
        with pytest.raises(SystemExit, match="2"):
            driver.main()
        assert "`make compile`" in capsys.readouterr().err


def run_section(directory: Path, name: str, **variables: str) -> subprocess.CompletedProcess[str]:
    (directory / "data").mkdir()
    program = f"import sys; from ops.bench.section import *; run('{name}', Options(Path(sys.argv[1])))"
    environment = os.environ | {"PYTHONPATH": f"{ROOT}:{directory}", **variables}
    command = [sys.executable, "-c", program, directory / "data"]
    return subprocess.run(command, env=environment, capture_output=True, text=True)


LOCAL_CALLS = """
import concurrent.futures, http.server, threading, grpc
from ops.bench import systems

class Health(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

def run(options):
    web = http.server.HTTPServer(("127.0.0.1", 0), Health)
    threading.Thread(target=web.handle_request, daemon=True).start()
    assert systems._healthy(f"127.0.0.1:{web.server_port}")
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(1))
    member = systems.Member("etcd", options.directory, server.add_insecure_port("127.0.0.1:0"), {})
    server.start()
    try:
        member.get(b"key", 30)
    except grpc.RpcError as error:
        print(error.code().name)
    server.stop(0).wait()
"""


def test_a_section_reaches_its_members_without_the_proxy(tmp_path: Path) -> None:
    (tmp_path / "local_calls.py").write_text(LOCAL_CALLS)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        proxy = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        done = run_section(tmp_path, "local_calls", http_proxy=proxy, no_proxy="", NO_PROXY="")
    assert (done.returncode, done.stdout) == (0, "UNIMPLEMENTED\n"), done.stderr


def test_a_failed_section_leaves_no_process_and_no_data(tmp_path: Path) -> None:
    (tmp_path / "untidy.py").write_text(
        "import subprocess\n"
        "def run(options):\n"
        "    (options.directory / 'data').touch()\n"
        "    quiet = dict(stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)\n"
        "    print(subprocess.Popen(['sleep', '60'], start_new_session=True, **quiet).pid)\n"
        "    raise RuntimeError('a write is lost')\n"
    )
    done = run_section(tmp_path, "untidy")
    assert "a write is lost" in done.stderr
    assert "Failed: exit status 1" in done.stderr
    assert not Path("/proc", str(int(done.stdout))).exists()
    assert not list((tmp_path / "data").iterdir())
