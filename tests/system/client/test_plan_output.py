"""What import and undo reveal, leave behind and report, on a real node."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import pty
import shlex
import signal
import subprocess
import sys
import threading
import time
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

import kvorum
from tests.conftest import environment
from tests.support import manual
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import kvorumctl, kvorumctl_command
from tests.timing import HANG_SECONDS

HIDDEN = "Values are hidden. --diff shows them."


@pytest.fixture(autouse=True)
def state_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state" / "kvorum"


@pytest.fixture(autouse=True)
def children_receive_sighup():
    """Under nohup, children would inherit that SIGHUP is ignored. They do not inherit a handler."""
    previous = signal.getsignal(signal.SIGHUP)
    if previous is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda number, frame: None)
    yield
    signal.signal(signal.SIGHUP, previous)


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("plans"), nodes=1, settings={"bcrypt-cost": "4"}, shared=True) as cluster:
        yield cluster.endpoint(0)


@pytest.fixture
def client(endpoint):
    with kvorum.client(endpoint, timeout=30) as client:
        client.delete_prefix(b"")
        yield client


@pytest.fixture
def ctl(endpoint):
    return lambda line, stdin="": kvorumctl(endpoint, "--command-timeout=30s", *shlex.split(line), stdin=stdin.encode())


def read_terminal(keyboard, text):
    shown = b""
    while text not in shown:
        shown += os.read(keyboard, 1000)
    return shown.decode()


@contextlib.contextmanager
def at_terminal(endpoint, line):
    """Yields the process, and a function that reads its terminal up to a text."""
    keyboard, terminal = pty.openpty()
    command = kvorumctl_command(endpoint, *shlex.split(line))
    with Child(command, cwd=ROOT, stdin=terminal, stdout=terminal, stderr=terminal) as process:
        os.close(terminal)
        yield process, partial(read_terminal, keyboard)
        process.wait(HANG_SECONDS)
    os.close(keyboard)


@pytest.mark.parametrize("command", ["import", "undo"])
def test_a_log_gets_sizes_in_place_of_values(ctl, client, command):
    lease = client.lease_grant(600).ID
    client.put("p/gone", "secret", lease)
    target = client.put("p/key", "secret-new").header.revision
    client.revoke_lease(lease)
    client.put("p/key", "secret")
    line = {"import": "import --prefix p/", "undo": f"undo --prefix p/ --to-revision {target} --ended-leases detach"}
    run = partial(ctl, stdin="{gone: secret, key: secret-new}")
    assert "    - secret\n    + secret-new\n" in run(f"{line[command]} --dry-run --diff").out
    for flags in ("--dry-run", "", "--yes"):
        _, out, err = run(f"{line[command]} {flags}")
        assert ("secret" in out + err, out.count(HIDDEN)) == (False, 1)
        assert "  create p/gone (6 bytes)" in out
        assert "  update p/key (6 -> 10 bytes)\n" in out


@pytest.mark.parametrize(("flags", "is_shown"), [("--dry-run", True), ("--yes", False)])
def test_a_terminal_gets_values_unless_nobody_is_asked(endpoint, client, flags, is_shown):
    target = client.put("key", "secret").header.revision
    client.delete("key")
    with at_terminal(endpoint, f"undo key --to-revision {target} {flags}") as (_, read_until):
        shown = read_until(b"in one transaction")
    assert ("secret" in shown, HIDDEN in shown) == (is_shown, not is_shown)


@pytest.mark.parametrize(
    "file",
    [
        '{"a": secret}',
        '{"a": "b" secret}',
        '{"a": {"$base64": "secret?"}}',
        "a: !!binary secret?",
        "a: !secret",
        "a: *secret",
        "a: {secret}",
    ],
)
def test_an_error_quotes_a_value_only_on_request(ctl, file):
    hidden, shown = ctl("import --dry-run", file), ctl("import --dry-run --diff", file)
    assert (hidden.code, "secret" in hidden.err, "line 1: " in hidden.err, "--diff" in hidden.err) == (
        3,
        False,
        True,
        True,
    )
    assert (shown.code, "secret" in shown.err) == (3, True)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_plan_that_is_not_confirmed_is_private_and_does_not_outlast_a_signal(endpoint, client, state_home, number):
    target = client.put("key", "secret").header.revision
    client.delete("key")
    with at_terminal(endpoint, f"undo key --to-revision {target}") as (process, read_until):
        read_until(b"[y/N]")
        assert {one.stat().st_mode & 0o777 for one in state_home.iterdir()} == {0o600}
        process.send_signal(number)
    assert (process.returncode, list(state_home.iterdir())) == (-number, [])


def test_a_plan_does_not_outlast_its_terminal(endpoint, client, state_home):
    """The read of the answer fails, and SIGHUP follows at any time during the clean-up."""
    target = client.put("key", "secret").header.revision
    client.delete("key")
    keyboard, terminal = pty.openpty()
    command = kvorumctl_command(endpoint, "undo", "key", "--to-revision", str(target))
    with Child(command, cwd=ROOT, stdin=terminal, stdout=terminal, stderr=terminal) as process:
        os.close(terminal)
        read_terminal(keyboard, b"[y/N]")
        os.close(keyboard)
        while process.poll() is None:
            time.sleep(0.0001)
            process.send_signal(signal.SIGHUP)
    assert list(state_home.iterdir()) == []


def test_a_repeated_signal_ends_a_clean_up_that_hangs():
    program = """if True:
        import signal, time
        from kvorum._shared.cli.interruption import signals_as_interrupts
        with signals_as_interrupts():
            try:
                signal.raise_signal(signal.SIGTERM)
            finally:
                signal.raise_signal(signal.SIGHUP)
                print("cleaning up", flush=True)
                time.sleep(3600)
    """
    with Child([sys.executable, "-c", program], cwd=ROOT, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"cleaning up\n"
        eventually(lambda: process.terminate() or process.poll() == -signal.SIGTERM, what="the end of the process")


def test_revisions_that_wrote_no_selected_key_fail_and_a_repetition_succeeds(ctl, client, state_home):
    revision = client.put("app/key", "v").header.revision
    for keys in ("--prefix ap/", "app/", "--prefix ap/ --dry-run", "--prefix ap/ -w json"):
        code, out, err = ctl(f"undo --revision {revision} {keys} --yes")
        assert (code, out, f"revision {revision} wrote no key" in err) == (1, "", True)
        assert ctl("history " + err.rpartition(" history ")[2]).code == 0
    assert [ctl(f"undo --revision {revision} --prefix app/ --yes")[::2] for _ in range(2)] == [(0, "")] * 2
    assert ctl(f"undo --revision {revision}-{revision + 1} --prefix app/ --yes").code == 0, "they cancel each other"
    assert list(state_home.iterdir()) == []


def test_an_undo_to_a_moment_fails_only_if_it_selects_no_key(ctl, client, state_home):
    revision = client.put("app/key", "v").header.revision
    for moment in f"--to-revision {revision}", "--to-time now":
        for keys in ("--prefix ap/", "app/", "--prefix ap/ --dry-run", "--prefix ap/ -w json"):
            code, out, err = ctl(f"undo {moment} {keys} --yes")
            assert (code, out, "there is no key" in err) == (1, "", True)
    assert [ctl(f"undo --to-revision {revision} {keys} --yes").code for keys in ("--prefix app/", "app/key")] == [0, 0]
    assert list(state_home.iterdir()) == []


@pytest.mark.parametrize("variable", ["ETCDCTL_WRITE_OUT", "KVORUMCTL_WRITE_OUT"])
@pytest.mark.parametrize("command", ["import", "undo"])
def test_a_format_from_the_environment_reveals_no_value(ctl, client, monkeypatch, command, variable):
    lease = client.lease_grant(600).ID
    target = client.put("p/key", "secret", lease).header.revision
    client.revoke_lease(lease)
    line = {"import": "import --prefix p/", "undo": f"undo --prefix p/ --to-revision {target} --ended-leases detach"}
    monkeypatch.setenv(variable, "json")
    for flags, is_shown in ("--dry-run -w json", True), ("--dry-run --diff", True), ("--dry-run", False), ("-y", False):
        code, out, _ = ctl(f"{line[command]} {flags}", "key: secret")
        assert (code, json.loads(out.splitlines()[0])["action"]) == (0, "create")
        assert (base64.b64encode(b"secret").decode() in out) == is_shown


@pytest.mark.parametrize(
    ("before", "after", "left"),
    [
        ("u: [{name: alice, admin: true}, {name: bob}]", "u: [{name: bob}]", ["u/0/admin", "u/1/name"]),
        ("{u: [a], v: x, w: [b]}", "{u: [], w: []}", ["u/0", "w/0"]),
        ("u: [{tags: [a, b]}]", "u: [{tags: [a]}]", ["u/0/tags/1"]),
        ("u: {alice: a}", "u: [b]", ["u/alice"]),
        ("[a, b]", "[a]", ["1"]),
        ("{u: [a], u2: x, map: {a: 1, b: 2}}", "{u: [b, c], map: {a: 1}}", []),
    ],
)
def test_keys_that_would_stay_inside_a_list_are_refused(ctl, client, before, after, left):
    assert ctl("import --prefix p/ --yes", before)[::2] == (0, "")
    revision = client.get_response("p/").header.revision
    code, _, err = ctl("import --prefix p/ --yes", after)
    assert (code, err.splitlines()[1:-2]) == (128 if left else 0, [f'  "p/{key}"' for key in left])
    if left:
        assert client.get_response("p/").header.revision == revision
        remedy = err.splitlines()[-2].rpartition(" add ")[2].removesuffix(".")
        assert ctl(f"import --prefix p/ --yes {remedy}", after)[::2] == (0, "")
        assert all(client.get(f"p/{key}")[0] is None for key in left)


def test_force_keeps_the_keys_inside_a_list(ctl, client):
    client.put("p/u/0/weight", "2")
    assert ctl("import --prefix p/ --yes --force", "u: [{url: a}]")[::2] == (0, "")
    assert [value for value, _ in client.get_prefix("p/")] == [b"a", b"2"]


def test_a_leased_key_in_a_list_is_named_only_if_a_prune_would_delete_it(ctl, client):
    client.put("p/u/9", "registered", lease=client.lease(600))
    assert ctl("import --prefix p/ --yes", "u: [a]")[::2] == (0, "")
    assert '  "p/u/9"\n' in ctl("import --prefix p/ --live-leases overwrite --yes", "u: [a]").err


def test_lists_need_no_further_permission(ctl, client):
    assert ctl("import --yes", "{a: [x, y], b: [x, y]}").code == 0
    for line in (
        *("user add root:r", "user grant-role root root", "user add ada:p", "role add app", "user grant-role ada app"),
        *("role grant-permission app readwrite a/0", "role grant-permission app readwrite b/ --prefix", "auth enable"),
    ):
        assert ctl(line).code == 0
    try:
        code, _, err = ctl("--user ada:p import --yes", "{a: [y], b: [y]}")
    finally:
        assert ctl("--user root:r auth disable").code == 0
    assert (code, err.splitlines()[1:-1]) == (128, ['  "b/1"'])


@pytest.fixture
def from_manual(endpoint, tmp_path):
    """Runs the shell block of a section, and returns its exit code."""
    program = tmp_path / "kvorumctl"
    program.write_text(f'#!/bin/sh\nexec {shlex.join(kvorumctl_command(endpoint))} "$@"\n')
    program.chmod(0o700)

    def run(title, **variables):
        (block,) = manual.blocks(manual.section(title), "sh")
        variables |= {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), "no_proxy": "*"}
        done = subprocess.run(["sh", "-c", block], cwd=tmp_path, env=environment() | variables)
        return done.returncode

    return run


def test_the_manuals_download_imports_no_error_page(client, from_manual, tmp_path):
    client.put("prod/kept", "v")
    client.put("prod/old", "v")
    (tmp_path / "served.yaml").write_text("kept: v\nnew: v\n")
    (tmp_path / "moved.yaml").mkdir()  # the server redirects to moved.yaml/
    (tmp_path / "moved.yaml" / "index.html").write_text("login: required\n")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            for name, key in {"missing": b"prod/old", "moved": b"prod/old", "served": b"prod/new"}.items():
                code = from_manual("Import a download", URL=f"http://127.0.0.1:{server.server_port}/{name}.yaml")
                keys = [meta.key for _, meta in client.get_prefix("prod/")]
                assert (code == 0, keys) == (name == "served", [b"prod/kept", key])
        finally:
            server.shutdown()


def test_the_manuals_drift_job_notices_a_surplus_key(client, from_manual, tmp_path):
    assert from_manual("Detect drift") == 6, "there is no file"
    (tmp_path / "app.yaml").write_text("a: 1\n")
    client.put("prod/a", "1")
    assert from_manual("Detect drift") == 0
    client.put("prod/surplus", "1")
    assert (from_manual("Detect drift"), client.get("prod/surplus")[0]) == (10, b"1")
