"""The commands that kvorumctl prints work as printed."""

import subprocess
import sys

import pytest

from kvorum.ctl.base import advice


@pytest.mark.parametrize(
    ("started", "printed"),
    [
        (".venv/bin/kvorumctl", ".venv/bin/kvorumctl"),
        ("/opt/kvorum/1/libexec/kvorumctl", "/opt/kvorum/1/bin/kvorumctl"),
        ("/src/kvorum/ctl/main.py", "kvorumctl"),
    ],
)
def test_the_program_is_one_that_can_be_run(monkeypatch, started, printed):
    monkeypatch.setattr(sys, "argv", [started])
    assert advice._program() == printed


@pytest.mark.parametrize("word", [b"", b"a b", b"it's $(id) `id` \\", b"\xff'\n\x1b\\"])
def test_a_shell_reads_a_word_back(word):
    assert subprocess.check_output(["bash", "-c", f"printf %s {advice.quoted(word)}"]) == word
