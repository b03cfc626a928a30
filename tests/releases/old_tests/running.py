"""Runs the tests in a tree of staging.py, and returns the outcome of each by its name."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path
from xml.etree import ElementTree

from tests.conftest import environment
from tests.releases.old_tests.exceptions import FAILING, FAILING_WITH_OLD_CLIENTS, MOVED, STUBBED
from tests.releases.old_tests.selection import omitted_tests
from tests.releases.old_tests.staging import MAVEN
from tests.releases.old_tests.suites import ON_ALL_ROUTES, SAMPLED
from tests.releases.old_tests.verdict import ENDLESS, Outcome

CLEAN_UP_SECONDS = 20


def python(
    tree: Path, files: list[str], release: str, clients: Path | None = None, repeated: Collection[str] = ()
) -> dict[str, Outcome]:
    """Names are pytest's, without tests/. With `clients`, the Python drivers import kvorum from that tree. The
    functions in `repeated` are only collected."""
    assert files, "no file is selected"
    shutil.copy(Path(__file__).with_name("plugin.py"), tree / "release_plugin.py")
    _rename_moved_modules(tree, release)
    exceptions = FAILING_WITH_OLD_CLIENTS if clients else FAILING
    endless = {one.test: ENDLESS for one in exceptions if release in one.releases and one.symptom == ENDLESS}
    plan = {
        "endless": endless,
        "moved": MOVED.get(release, {}),
        "stubbed": STUBBED.get(release, {}),
        "sampled": SAMPLED,
        "on_all_routes": ON_ALL_ROUTES,
        "clients": clients,
        "omitted": [test for file in files for test in omitted_tests(file, tree)],
        "repeated": sorted(repeated),
    }
    (tree / "plan.json").write_text(json.dumps(plan, default=str))
    options = ["-p", "release_plugin", "-m", "", "--tb=short", "--continue-on-collection-errors"]
    command = ["env", f"PYTHONPATH={tree}", sys.executable, "-m", "pytest", *options]
    code, _ = _run([*command, *(f"tests/{file}" for file in files)], tree)
    recorded = json.loads((tree / "outcomes.json").read_text())
    return _complete(code, {name: Outcome(*outcome) for name, outcome in recorded.items()})


def _rename_moved_modules(tree: Path, release: str) -> None:
    """The plugin's aliases reach neither submodules nor the programs that a test starts."""
    for path in tree.glob("tests/**/test_*.py"):
        text = path.read_text()
        for old, new in MOVED.get(release, {}).items():
            text = re.sub(rf"{re.escape(old)}\b", new, text)
        path.write_text(text)


def node(tree: Path) -> dict[str, Outcome]:
    """Names are node::TITLE."""
    code, output = _run(["node", "--test-reporter=tap", "build/test/all.js"], tree / "bindings/node")
    assert re.search(r"^1\.\.\d+$", output, re.M), "the run has ended early"
    outcomes = {}
    for failed, title, skipped, text in re.findall(r"^(not )?ok \d+ - (.*?)( # SKIP.*)?\n((?:  .*\n)*)", output, re.M):
        assert f"node::{title}" not in outcomes, f"two tests have the title {title!r}"
        outcomes[f"node::{title}"] = Outcome("failed" if failed else "skipped" if skipped else "passed", text)
    return _complete(code, outcomes)


def java(tree: Path) -> dict[str, Outcome]:
    """Names are java::CLASS.METHOD."""
    code, output = _run(["mvn", "-B", "-q", "surefire:test"], tree / "bindings/java")
    assert "SurefireBooterForkException" not in output, "the run has ended early"
    outcomes = {}
    for report in tree.glob("bindings/java/target/surefire-reports/TEST-*.xml"):
        for case in ElementTree.parse(report).iter("testcase"):
            tags = {child.tag for child in case}
            state = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
            name = f"java::{case.attrib['classname'].rpartition('.')[2]}.{case.attrib['name']}"
            outcomes[name] = Outcome(state, "".join(case.itertext()))
    return _complete(code, outcomes)


def _complete(code: int, outcomes: dict[str, Outcome]) -> dict[str, Outcome]:
    failed = any(outcome.state == "failed" for outcome in outcomes.values())
    assert code == int(failed), f"the outcomes do not explain exit code {code}"
    return outcomes


def _run(command: list[str], folder: Path) -> tuple[int, str]:
    """Prints the command and its output. An interrupted run gets time to stop its nodes."""
    print(f"cd {folder} && {shlex.join(command)}")
    variables = {name: text for name, text in environment(**MAVEN).items() if not name.startswith("PYTEST_")}
    variables["TEST_KVORUM_SEGMENT_BYTES"] = ""  # their soak tests write entries that need real WAL segments
    log = folder / "run.log"
    with log.open("w") as file:
        process = subprocess.Popen(
            command, cwd=folder, env=variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file
        )
    try:
        process.wait()
    except BaseException as error:
        if not isinstance(error, KeyboardInterrupt):  # which the whole process group receives
            process.send_signal(signal.SIGINT)
        process.wait(CLEAN_UP_SECONDS)
        raise
    finally:
        process.kill()
        print(output := log.read_text(errors="replace"))
    return process.returncode, output
