"""A repository for pip to install from, and the checks of an installation."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

from cluster.cli import local
from kvorum import __version__
from tests.conftest import PortBlock, environment
from tests.system.harness.cluster import ROOT
from tests.timing import eventually


def run(*command: str | Path, cwd: Path = Path("/"), **variables: str) -> str:
    done = subprocess.run(command, cwd=cwd, env=environment(**variables), capture_output=True, text=True, timeout=3600)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
    return done.stdout


def make_clone(clone: Path) -> Path:
    """A repository with the files of this one. Its compiled modules are there too, but not committed."""
    built = shutil.ignore_patterns(".*", "build", "bin", "node_modules", "*.egg-info", "__pycache__")
    shutil.copytree(ROOT, clone, ignore=built)
    shutil.copy(ROOT / ".gitignore", clone)
    run("git", "init", cwd=clone)
    run("git", "add", ".", cwd=clone)
    run("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-m", "all", cwd=clone)
    return clone


def check_node(commands: Path, *, editable: bool = False) -> None:
    """`kvorum local` serves a put and a get, and nothing warns."""
    assert run(commands / "kvorum", "--version") == f"kvorum {__version__}\n"
    data, log = commands.parent / "data", commands.parent / "log"
    ports = PortBlock(200)
    endpoint = f"127.0.0.1:{ports.base + local.STEP_NATIVE}"
    command = [commands / "kvorum", "local", "--nodes=1", f"--data-dir={data}", f"--base-port={ports.base}"]
    patient = environment(KVORUM_WARNING_UNARY_REQUEST_DURATION="1h")  # the first put waits for the election
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd="/", env=patient, stdout=output, stderr=output)
    try:
        put = [commands / "kvorumctl", f"--endpoints={endpoint}", "put", "greeting", "hello"]
        eventually(lambda: subprocess.run(put, capture_output=True, check=False).returncode == 0, what="a put")
        program = f"import kvorum; print(kvorum.client({endpoint!r}).get('greeting')[0])"
        assert run(commands / "python", "-c", program) == "b'hello'\n"
        apply = json.loads((data / "node1/pids.json").read_text())["apply"]
        assert editable or "kvorum_server/native/compiled/" in Path(f"/proc/{apply}/maps").read_text()
    finally:
        process.terminate()
        code = process.wait(60)
        ports.release()
    assert code == 0, log.read_text()
    assert not re.search("warn|traceback", log.read_text(), re.I), log.read_text()
    if not editable:
        program = "from importlib.util import find_spec; print(*map(find_spec, ('cluster', 'storage', 'native')))"
        assert run(commands / "python", "-c", program) == "None None None\n"
        check_manual(commands)


def check_manual(commands: Path) -> None:
    runbook = run(commands / "python", "-c", "from kvorum._shared.manual import RUNBOOK; print(RUNBOOK)").strip()
    assert runbook == str(commands.parent / "share/doc/kvorum/docs/operations.md")
