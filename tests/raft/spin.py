"""Runs Spin on a model in this folder."""

import re
import shutil
import subprocess
from pathlib import Path

from tests.skips import program


def search(directory, model, parameters, *switches):
    """Search all states of `model`, and return the report. `parameters` is a named tuple of the model's constants."""
    shutil.copy(Path(__file__).with_name(model), directory)
    definitions = [f"-D{name.upper()}={value}" for name, value in parameters._asdict().items()]
    for command in (
        [program("spin"), *definitions, *switches, "-a", model],
        ["cc", "-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=4000", "-o", "pan", "pan.c"],
    ):
        subprocess.run(command, cwd=directory, check=True)
    return subprocess.run(["./pan", "-n"], cwd=directory, check=True, capture_output=True, text=True).stdout


def assert_holds(report):
    assert "errors: 0" in report
    assert not re.search("not completed|too small|MEMLIM", report)


def assert_violated(report):
    assert "assertion violated" in report
    assert "invalid array index" not in report
