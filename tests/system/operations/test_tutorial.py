"""docs/start/tutorial.md works as written, and prints what it shows. It runs with BASE_PORT, and without the
installation."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from ops import up
from tests.conftest import environment
from tests.support.children import Child
from tests.system.harness.cluster import ROOT

STEP = re.compile(r"(.*?)```sh\n(.*?)```\n(?:\n```text\n(.*?)```\n)?", re.S)
"""The text before a block of commands, the commands, and their output if the page shows it."""


def script(page, base):
    """The commands for one shell, and the outputs by the names of their files. The second terminal is a job."""
    lines, outputs = [f'make() {{ .venv/bin/python ops/up.py "$1" --base-port={base}; }}'], {}
    for number, (text, commands, output) in enumerate(STEP.findall(page)):
        commands = commands.strip()
        if "stop the watch with Ctrl-C" in text:
            lines.append("kill $second")
        if commands.startswith("export "):  # the reader copies this line from the output of `make up`
            lines.append("""eval "$(grep '^ *export ' 0.out)" """)
        elif commands.startswith("kvorum local"):
            lines.append(f"{commands} > node.log 2>&1 & second=$!")
            lines.append("until grep -q 'ready to serve client requests' node.log; do kill -0 $second; sleep 0.1; done")
        elif "**second terminal**" in text:
            lines.append(f"{commands} > watch.out & second=$!; disown")
        else:
            lines.append(f"{{ {commands}\n}} > {number}.out")
        if output:
            outputs[f"{number}.out"] = output
    return "\n".join([*lines, "kill -INT $second; wait $second"]), outputs


def test_the_page_shows_the_export_line_of_the_default_ports():
    assert f"```sh\n{up.export_line(None)}\n```" in (ROOT / "docs/start/tutorial.md").read_text()


@pytest.mark.soak
def test_the_tutorial(tmp_path, ports):
    (tmp_path / "ops").mkdir()
    shutil.copy(ROOT / "ops/up.py", tmp_path / "ops/up.py")
    (tmp_path / ".venv").symlink_to(sys.prefix)
    commands, outputs = script((ROOT / "docs/start/tutorial.md").read_text(), ports.base)
    variables = environment(PYTHONPATH=str(ROOT))
    with Child(["bash", "-exc", commands], cwd=tmp_path, env=variables, start_new_session=True) as shell:
        try:
            assert shell.wait(300) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            subprocess.run([sys.executable, "ops/up.py", "down"], cwd=tmp_path, env=variables, check=True)
    assert len(outputs) == 6
    assert "is ignored" not in (tmp_path / "node.log").read_text(), "the restore has the member's name and address"
    assert {name: (tmp_path / name).read_text() for name in outputs} == outputs
    assert (tmp_path / "watch.out").read_text().split() == [
        *("PUT", "shop/color", "blue", "PUT", "shop/size", "3", "PUT", "shop/worker", "ada", "DELETE", "shop/worker"),
        *("PUT", "shop/color", "green", "DELETE", "shop/color", "DELETE", "shop/size"),
        *("PUT", "shop/color", "green", "PUT", "shop/size", "3"),
    ]
