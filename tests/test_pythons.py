"""Which Python `make` uses (ops/python.sh), on a machine whose Pythons are stand-ins."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from native.prerequisites import PYTHON

ROOT = Path(__file__).parents[1]
TOO_OLD = "3.11"
TOO_NEW = "3.99"
REQUIREMENT = f"a node needs Python {PYTHON}"
TOOLS = "basename cat cksum cp dirname grep ln ls mkdir mktemp mv readlink rm sed touch"
STAND_IN = """
case $* in
    *--python | --version) echo "Python $version" ;;
    *base_prefix* | *_base_executable*) readlink -f "$0" ;;
    "-m ops.up down") echo "stopped by $version" >&2 ;;
    "-c import pip") [ -d "${0%/bin/*}/lib/$version" ] ;;
    "-m venv --clear "*) rm -rf "$4"; mkdir -p "$4/bin" "$4/lib/$version"; ln -s "$0" "$4/bin/python"
        ln -s /bin/sh "$4/bin/pip" ;;
    "-m venv .venv") ln -s /bin/sh .venv/bin/pip ;;
    *"sys.version_info < (3, 14)"*) [ "${version#3.}" -ge 14 ] ;;
    *py-rattler) [ -z "$OFFLINE" ] ;;
    "-m pip install "*) [ -z "$OFFLINE" ] && ln -sf /bin/sh .venv/bin/kvorum ;;
    "-m ops.release.fetch "*) mkdir -p "$3/bin"; cp conda-forge "$3/bin/python3" && [ -z "$INTERRUPTED" ] ;;
esac
"""


class Machine:
    """A clone that is also the home directory. Its bin/ stands for /usr/bin, and has no apt-get."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for folder in ("bin", "ops"):
            (root / folder).mkdir()
        for tool in TOOLS.split():
            (root / "bin" / tool).symlink_to(shutil.which(tool))
        for name in ("ops/develop.sh", "ops/python.sh", "ops/locked.sh", "ops/binding_tools.sh"):
            (root / name).write_text((ROOT / name).read_text().replace("/usr/bin/python3", "bin/python3"))
        for name in ("native", "kvorum", "setup.py", "pyproject.toml", "ops/constraints.txt"):
            (root / name).symlink_to(ROOT / name)

    def install(self, version: str, place: str = "bin/python3") -> str:
        path = self.root / place
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/sh\nversion={version}{STAND_IN}")
        path.chmod(0o755)
        return str(path)

    def develop(self, what: str = "run", *, fails: bool = False, **variables: str) -> str:
        variables |= {"HOME": str(self.root), "PATH": str(self.root / "bin")}
        command = ["/bin/sh", self.root / "ops/develop.sh", *what.split()]
        done = subprocess.run(command, env=variables, capture_output=True, text=True)
        assert done.returncode == int(fails), done.stderr
        return done.stderr

    def python_of(self, environment: str = ".venv") -> str:
        return str((self.root / environment / "bin/python").resolve())


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize(
    "place", [f"bin/python{PYTHON}", ".pyenv/versions/x/bin/python3", ".local/share/uv/python/x/bin/python3"]
)
def test_a_supported_python_is_found_if_the_systems_is_too_new(machine: Machine, place: str) -> None:
    machine.install(TOO_NEW)
    supported = machine.install(PYTHON, place)
    machine.develop()
    assert machine.python_of() == supported


@pytest.mark.parametrize("what", ["check", "run", "deploy", "test"])
def test_if_no_python_can_be_fetched_the_error_says_how_to_get_one(machine: Machine, what: str) -> None:
    machine.install(TOO_NEW)
    error = machine.develop(what, fails=True, OFFLINE="yes")
    assert f"{REQUIREMENT}, but python3 is Python {TOO_NEW}" in error
    assert f"uv python install {PYTHON}" in error
    assert not (machine.root / ".venv").exists()


@pytest.mark.parametrize(("what", "environment"), [("run", ".venv"), ("package-tools", "build/package-tools")])
def test_a_python_is_fetched_once_if_none_is_installed(machine: Machine, what: str, environment: str) -> None:
    machine.install(TOO_OLD)
    machine.install(PYTHON, "conda-forge")
    assert f"fetching Python {PYTHON}" in machine.develop(what)
    assert machine.python_of(environment) == str(machine.root / "build/tools/python/bin/python3")
    shutil.rmtree(machine.root / environment)
    assert "fetching" not in machine.develop(what)


def test_an_interrupted_fetch_is_repeated(machine: Machine) -> None:
    machine.install(TOO_OLD)
    machine.install(PYTHON, "conda-forge")
    machine.develop(fails=True, INTERRUPTED="yes")
    assert f"fetching Python {PYTHON}" in machine.develop()


def test_a_wrong_choice_is_refused_even_after_an_installation(machine: Machine) -> None:
    supported = machine.install(PYTHON)
    machine.develop()
    for wrong, description in ((machine.install(TOO_NEW, "new"), f"Python {TOO_NEW}"), ("/nowhere", "missing")):
        error = machine.develop(fails=True, KVORUM_PYTHON=wrong)
        assert f"{REQUIREMENT}, but KVORUM_PYTHON={wrong} is {description}" in error
        assert error.endswith(f"with KVORUM_PYTHON={supported}\n")


def test_a_choice_may_begin_with_a_tilde(machine: Machine) -> None:
    chosen = machine.install(PYTHON, "other")
    machine.develop(KVORUM_PYTHON="~/other")
    assert machine.python_of() == chosen


def test_an_installation_keeps_its_python_and_refuses_another(machine: Machine) -> None:
    of_system = machine.install(PYTHON)
    chosen = machine.install(PYTHON, "my python")
    machine.develop(KVORUM_PYTHON=chosen)
    assert machine.develop(KVORUM_PYTHON=chosen) == machine.develop() == ""
    assert "make down && rm -rf .venv" in machine.develop(fails=True, KVORUM_PYTHON=of_system)
    assert machine.python_of() == chosen


@pytest.mark.parametrize("choice", ["", "python3"])
def test_a_failed_installation_does_not_decide_the_next(machine: Machine, choice: str) -> None:
    of_system = machine.install(PYTHON)
    machine.develop(fails=True, KVORUM_PYTHON=machine.install(PYTHON, "other"), OFFLINE="yes")
    machine.develop(KVORUM_PYTHON=choice)
    assert machine.python_of() == of_system


def test_an_upgrade_of_the_system_moves_the_environment_aside(machine: Machine) -> None:
    machine.install(PYTHON)
    other = machine.install(PYTHON, f"bin/python{PYTHON}")
    machine.develop()
    machine.install(TOO_NEW)
    assert "installing kvorum" in machine.develop()
    assert machine.python_of() == other
    assert list(machine.root.glob(f"build/old-venv.*/.venv/lib/{PYTHON}"))


def test_a_cluster_can_be_stopped_although_its_python_is_too_old(machine: Machine) -> None:
    machine.install(TOO_OLD, ".venv/bin/python")
    machine.install(PYTHON)
    assert machine.develop("down up") == f"stopped by {PYTHON}\n"


def test_an_environment_without_pip_keeps_its_packages(machine: Machine) -> None:
    machine.install(PYTHON)
    machine.develop()
    (machine.root / ".venv/.kvorum-run").unlink()
    (machine.root / ".venv/bin/pip").unlink()
    (machine.root / ".venv/own").touch()
    machine.develop()
    assert (machine.root / ".venv/bin/pip").exists()
    assert (machine.root / ".venv/own").exists()


def test_the_tools_for_packages_take_a_later_python_and_follow_the_choice(machine: Machine) -> None:
    of_system = machine.install(TOO_NEW)
    machine.develop("package-tools")
    assert machine.python_of("build/package-tools") == of_system
    chosen = machine.install(PYTHON, "other")
    machine.develop(KVORUM_PYTHON=chosen)
    machine.develop("package-tools")
    assert machine.python_of("build/package-tools") == chosen, "`make wheel` downloads wheels for this Python"
