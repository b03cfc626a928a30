"""Where the bindings are, and how their programs are run. `make integration` builds them (ops/bindings.sh)."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import environment as clean_environment
from tests.timing import slowness

ROOT = Path(__file__).parents[2]
NODE, JAVA = ROOT / "bindings" / "node", ROOT / "bindings" / "java"

_CLASSPATH = os.pathsep.join(str(JAVA / "target" / name) for name in ("classes", "test-classes", "lib/*"))
QUICK_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
DRIVERS = {
    "python": [sys.executable, "-m", "tests.bindings.python_driver"],
    "sync": [sys.executable, "-m", "tests.bindings.sync_driver"],
    "node": ["node", str(NODE / "build" / "driver" / "driver.js")],
    "java": ["java", *QUICK_JVM, "-cp", _CLASSPATH, "io.kvorum.driver.Driver"],
}
"""`python` is the asyncio client."""
LANGUAGES = tuple(DRIVERS)
EXTERNAL = shlex.split(os.environ.get("TEST_KVORUM_DRIVER", ""))
"""The command of a driver from elsewhere (docs/develop/write-a-client.md). The suite then tests that driver, with the
asyncio client as its counterpart in the tests that mix languages."""
if EXTERNAL:
    DRIVERS["external"] = EXTERNAL
    LANGUAGES = ("python", "external")
_NEEDS = {
    "node": ("Node 26 and npm", ("node", "npm"), NODE / "build" / "driver" / "driver.js"),
    "java": ("JDK 25 and Maven 3.10", ("java", "javac", "javap"), JAVA / "target" / "kvorum.jar"),
}


def require(language: str) -> None:
    """Skip the test unless the language's tools are installed and its client is built."""
    if language in _NEEDS:
        tools, programs, built = _NEEDS[language]
        if not (all(map(shutil.which, programs)) and built.exists()):
            pytest.skip(f"the {language.title()} client needs {tools}, and `make bindings`")


def run(command: list[str], cwd: Path, seconds: float = 120, **environment: str) -> str:
    """Run a command that must succeed, and return its standard output."""
    done = subprocess.run(
        command,
        cwd=cwd,
        env=clean_environment(**environment),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=seconds * slowness(),
    )
    assert done.returncode == 0, f"{' '.join(command)} exited with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    return done.stdout
