"""The commands that kvorumctl prints work as printed."""

import subprocess
import sys

import pytest

from kvorum.ctl.base import advice, options
from kvorum.ctl.base.flag_syntax import GoFlags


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


@pytest.mark.parametrize("word", [b"", b"a b", b"it's $(id) `id` \\", b"\xff'\n\x1b\\", "é\u202e1".encode()])
def test_a_shell_reads_a_word_back(word):
    command = ["env", "LC_ALL=C", "bash", "-c", f"printf %s {advice.quoted(word)}"]
    assert subprocess.check_output(command) == word


@pytest.mark.parametrize(
    ("flags", "variables", "expected"),
    [
        ([], {"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_USER": "ada:secret"}, "--endpoints=http://h:1 --user=ada"),
        (["--user=a:b", "--password=secret"], {}, "--endpoints=h:2381 --user=a:b --password=PASSWORD"),
        (["--user=ada", "--password-file=file"], {}, "--endpoints=h:2381 --user=ada --password-file=CWD/file"),
        (["--user=ada", "--password-file=secret"], {}, "--endpoints=h:2381 --user=ada"),
        (["--auth-jwt-token=secret"], {}, "--endpoints=h:2381 --auth-jwt-token=TOKEN"),
        (["--cert=c", "--key=k"], {}, "--endpoints=h:2381 --cert=CWD/c --key=CWD/k"),
        (["--insecure-transport=false"], {}, "--endpoints=h:2381 --insecure-transport=false"),
        ([], {"ETCDCTL_CACERT": "ca"}, "--endpoints=h:2381"),
    ],
)
def test_a_standalone_command_needs_no_variable_or_directory(monkeypatch, tmp_path, flags, variables, expected):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["bin/kvorumctl"])
    (tmp_path / "file").write_text("secret")
    if "ETCDCTL_ENDPOINTS" not in variables:
        variables = variables | {"KVORUMCTL_ENDPOINTS": "h:2381"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with GoFlags("kvorumctl", params=options.global_options(top=True)).make_context("kvorumctl", flags) as ctx:
        command = advice.standalone(options.settings(ctx))
    assert command.replace(str(tmp_path), "CWD") == f"CWD/bin/kvorumctl {expected}"
