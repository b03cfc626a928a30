"""Runs a program, and finds out what it has used."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from ops.bench.systems import ROOT

SECONDS_MAX, POLL_SECONDS = 300.0, 0.05
_NOT_INHERITED = ("TEST_KVORUM_", "PYTHONUNBUFFERED")
"""The beginnings of the variables that a user's shell lacks."""
_INTERRUPTED = (0, 5, 130, 256 - signal.SIGINT)
"""The exit codes of the tools after Ctrl-C. The last is that of usage.py for a tool that the signal has killed."""


class Usage(NamedTuple):
    cpu_seconds: float
    memory_mb: float
    """The peak of the resident memory. Of several processes, the largest counts."""


@dataclass
class Program:
    words: list[str]
    process: subprocess.Popen[bytes]
    output: Path

    def has_printed(self, text: str) -> bool:
        """Whether the text is near the end of the output."""
        with self.output.open("rb") as file:
            file.seek(max(0, self.output.stat().st_size - 4096))
            return text.encode() in file.read()

    def wait_until(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + SECONDS_MAX
        while not is_done():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise self._failure("has not done its work")
            time.sleep(POLL_SECONDS)

    def interrupt(self) -> Usage:
        os.killpg(self.process.pid, signal.SIGINT)
        return self.finish(_INTERRUPTED)

    def finish(self, codes: tuple[int, ...] = (0,), text: str = "") -> Usage:
        """Wait for the end. The program must exit with one of the codes, and must have printed the text."""
        if self.process.wait(SECONDS_MAX) not in codes:
            raise self._failure(f"exited with {self.process.returncode}")
        if not self.has_printed(text):
            raise self._failure(f"has not printed {text!r}")
        return Usage(*map(float, self.output.with_suffix(".usage").read_text().split()))

    def _failure(self, what: str) -> RuntimeError:
        return RuntimeError(f"{' '.join(self.words)} {what}:\n{self.output.read_text(errors='replace')[-2000:]}")


@contextlib.contextmanager
def started(words: list[str], output: Path, input: Path = Path(os.devnull)) -> Iterator[Program]:
    """Start a program that imports from this clone, and keeps its state and temporary files beside `output`."""
    command = [sys.executable, "-IS", str(Path(__file__).with_name("usage.py")), str(output.with_suffix(".usage"))]
    folders = dict.fromkeys(("XDG_STATE_HOME", "TMPDIR"), str(output.parent))
    inherited = {name: text for name, text in os.environ.items() if not name.startswith(_NOT_INHERITED)}
    environment = {**inherited, **folders, "PYTHONPATH": str(ROOT), "EDITOR": "sed -i 2s/name/Name/"}
    with input.open("rb") as source, output.open("wb") as out:
        process = subprocess.Popen(
            [*command, *words], cwd=ROOT, env=environment, stdin=source, stdout=out, stderr=out, start_new_session=True
        )
    try:
        yield Program(words, process, output)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
