"""kvorumctl: scripts with recorded output, and tests for what a script cannot show.

A script in ctl/ is a list of commands like `$ put a 1`. After each comes its output: stdout as it is, stderr after "!
", and the exit code if it is not 0. Standard input is between `<<` and a line `<<`. `python -m
tests.kvorum.ctl.test_ctl` records the output again. Review the difference.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import __version__, errors
from kvorum import etcd_pb2 as pb
from kvorum.ctl import main
from kvorum.ctl.base import environment, passwords
from kvorum.ctl.cluster import maintenance as cluster
from kvorum.ctl.cluster import member, targets
from kvorum.wire import Method
from tests.kvorum.fake import FakeNode
from tests.support.children import Child
from tests.support.ctl import Start, argument, ctl
from tests.system.harness.cluster import ROOT
from tests.timing import HANG_SECONDS

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))
ENDPOINT = "127.0.0.1:PORT0"


def play(script: str, address: str) -> str:
    """The script with its current output."""
    out: list[str] = []
    lines = iter(script.splitlines())
    for line in lines:
        if line.startswith("#"):
            out.append(line)
        if not line.startswith("$ "):
            continue
        out.append(line)
        stdin: list[str] = []
        command = line[2:]
        if command.endswith("<<"):
            command = command.removesuffix("<<")
            stdin = list(itertools.takewhile(lambda line: line != "<<", lines))
            out += [*stdin, "<<"]
        words = [argument(word) for word in shlex.split(command.replace("\\", "\\\\"))]
        endpoints = [] if "--endpoints" in command else [f"--endpoints={address}"]
        code, stdout, stderr = ctl(*endpoints, *words, stdin="".join(f"{line}\n" for line in stdin).encode())
        out += [
            shown(line, address) for line in stdout.split(b"\n")[: -1 if stdout.endswith(b"\n") else None] if stdout
        ]
        out += [f"! {shown(line, address)}" for line in stderr.splitlines()]
        out += [f"[{code}]"] if code else []
    return "\n".join(out) + "\n"


def shown(line: bytes, address: str) -> str:
    text = line.decode("utf-8", "backslashreplace").replace(address, ENDPOINT)
    text = text.replace(f"kvorumctl version: {__version__}", "kvorumctl version: VERSION")
    return "".join(char if char.isprintable() else f"\\x{ord(char):02x}" for char in text)


@contextlib.contextmanager
def steady_node(path: Path) -> Iterator[str]:
    """The address of a node, at which two alarms stand for the script about them; every health check takes the same
    time."""
    before = cluster.perf_counter_ns, targets.STARTING_SECONDS
    targets.STARTING_SECONDS = 0.0
    cluster.perf_counter_ns = itertools.count(0, 1_677_376).__next__  # type: ignore[assignment]
    try:
        with FakeNode() as node:
            if path.stem == "alarms":
                node.store.alarms = [pb.AlarmMember(memberID=0xA1, alarm=pb.NOSPACE), pb.AlarmMember(alarm=pb.CORRUPT)]
            yield node.address.removeprefix("tcp://")
    finally:
        cluster.perf_counter_ns, targets.STARTING_SECONDS = before


# The commands for port 1 must learn of the refusal before their short timeouts expire.
@pytest.mark.integration(except_for=[path.stem for path in SCRIPTS if "127.0.0.1:1 " not in path.read_text()])
@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_a_script_prints_the_recorded_output(path: Path) -> None:
    script = path.read_text()
    with steady_node(path) as address:
        assert play(script, address) == script


# ---- what a script cannot show


def test_endpoints_come_from_the_environment_and_a_flag_wins(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVORUMCTL_ENDPOINTS", node.address)
    monkeypatch.setenv("KVORUMCTL_WRITE_OUT", "json")
    assert ctl("put", "k", "v")[1].startswith(b'{"header"')
    assert ctl("get", "k", "-w", "simple")[1] == b"k\nv\n"
    assert ctl("--endpoints=127.0.0.1:1", "--dial-timeout=50ms", "get", "k")[0] == 2


def test_the_user_comes_from_flags_variables_or_the_terminal(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong password counts as no connection, as for etcdctl."""
    node.users = {"ada": "p:w"}
    at = f"--endpoints={node.address}"
    denied = "etcdserver: user name is empty"
    assert ctl(at, "put", "k", "v") == (1, b"", f"Error: {denied}\n".encode())
    assert ctl(at, "check", "health") == (1, b"", f"Error: {denied}\n".encode())
    assert ctl(at, "watch", "k")[2].startswith(
        f"watch was canceled (rpc error: code = InvalidArgument desc = {denied})".encode()
    )
    assert ctl(at, "put", "k", "v", "--user=ada:p:w")[1] == b"OK\n"
    assert ctl(at, "--user=ada", "--password=p:w", "get", "k")[1] == b"k\nv\n"
    assert ctl(at, "--user=ada", "endpoint", "health", stdin=b"p:w\n")[1].startswith(b"Password: \n")
    assert ctl(at, "--user=ada:x", "get", "k") == (2, b"", f"Error: {errors.AuthFailed.text}\n".encode())
    monkeypatch.setenv("ETCDCTL_USER", "ada:p:w")
    assert ctl(at, "get", "k")[1] == b"k\nv\n"
    monkeypatch.setenv("KVORUMCTL_USER", "ada:x")
    assert ctl(at, "get", "k")[0] == 2


def test_an_error_of_the_cluster_is_printed_with_its_text(start: Start) -> None:
    node = start(lambda _: errors.Compacted())
    code, out, err = ctl(f"--endpoints={node.address}", "get", "k")
    assert (code, out, err) == (1, b"", b"Error: etcdserver: mvcc: required revision has been compacted\n")


@pytest.mark.integration
def test_an_ambiguous_write_has_a_hint_and_a_read_has_none(start: Start) -> None:
    node = start(lambda _: None)
    code, _, err = ctl(f"--endpoints={node.address}", "--command-timeout=50ms", "put", "k", "v")
    assert code == 1
    assert err.startswith(b"Error: context deadline exceeded (the request may have been done")
    code, _, err = ctl(f"--endpoints={node.address}", "--command-timeout=50ms", "get", "k")
    assert (code, err) == (1, b"Error: context deadline exceeded\n")


def test_an_unhealthy_endpoint_is_reported(node: FakeNode, start: Start) -> None:
    sick = start(lambda _: errors.NoSpace())
    header = pb.AlarmResponse(header=pb.ResponseHeader(revision=1)).SerializeToString()
    forbidden = errors.Refused("etcdserver: permission denied", errors.Code.PERMISSION_DENIED)
    denied = start(lambda record: header if record.method == Method.ALARM else forbidden)
    all = f"--endpoints={node.address},{sick.address},{denied.address}"
    code, out, err = ctl(all, "endpoint", "health")
    assert code == 1
    assert out.count(b" is healthy: ") == 2
    unhealthy = f"{sick.address} is unhealthy: failed to commit proposal: etcdserver: mvcc: database space exceeded"
    assert err.decode().splitlines() == [unhealthy, "Error: unhealthy cluster"]


def test_every_command_has_help() -> None:
    for words in ([], ["member", "add"], *([name] for name in main.cli.commands)):
        code, out, err = ctl(*words, "-h")
        assert (code, err) == (0, b"")
        assert out.startswith(" ".join(["Usage: kvorumctl", *words]).encode())
        assert ctl("help", *words) == (code, out, err)
    code, _, err = ctl("help", "nonsense")
    assert code != 0
    assert b"nonsense" in err


def test_the_version_is_a_command_and_a_flag() -> None:
    assert (
        ctl("--version") == ctl("version") == (0, f"kvorumctl version: {__version__}\nAPI version: 3.7\n".encode(), b"")
    )


@pytest.mark.parametrize("group", ["snapshot", "backup"])
def test_restore_names_the_command_of_the_server(group: str) -> None:
    code, _, err = ctl(group, "restore", "snapshot.db", "--data-dir", "new")
    assert code == 1
    assert b"`kvorum snapshot restore`" in err


@contextlib.contextmanager
def run(*args: str, **more: object) -> Iterator[subprocess.Popen[bytes]]:
    """Run kvorumctl in a process that ends with the block."""
    command = [sys.executable, "-m", "kvorum.ctl.main", *args]
    with Child(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **more) as process:  # type: ignore[call-overload]
        try:
            yield process
        finally:
            process.kill()


def created(node: FakeNode, count: int = 1) -> None:
    deadline = time.monotonic() + 60
    while sum(request.HasField("create_request") for request in node.watch_requests) < count:
        assert time.monotonic() < deadline, "no watch came"
        time.sleep(0.01)


def put(node: FakeNode, *pairs: str) -> None:
    for pair in pairs:
        assert ctl(f"--endpoints={node.address}", "put", *pair.split("="))[0] == 0


def lines(process: subprocess.Popen[bytes], count: int) -> list[str]:
    assert process.stdout is not None
    return [process.stdout.readline().decode().rstrip("\n") for _ in range(count)]


def test_watch_prints_events_as_they_come_until_it_is_interrupted(node: FakeNode) -> None:
    """etcdctl's format: type, key, value; the state before in front of it with --prev-kv."""
    with run(f"--endpoints={node.address}", "watch", "w", "--prefix", "--prev-kv") as process:
        created(node)
        put(node, "w1=a", "x=-", "w1=b")
        assert lines(process, 8) == ["PUT", "w1", "a", "PUT", "w1", "a", "w1", "b"]
        ctl(f"--endpoints={node.address}", "del", "w1")
        assert lines(process, 5) == ["DELETE", "w1", "b", "w1", ""]
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_SECONDS) == 130
        assert process.stderr is not None
        assert process.stderr.read() == b""


def test_watch_in_json_and_from_a_revision(node: FakeNode) -> None:
    put(node, "k=1", "k=2")
    with run(f"--endpoints={node.address}", "watch", "k", "--rev=3", "-w", "json") as process:
        (line,) = lines(process, 1)
        assert re.sub(r"\d+", "N", line.replace("Mg==", "V")) == (
            '{"Header":{"cluster_id":N,"member_id":N,"revision":N,"raft_term":N},'
            '"Events":[{"kv":{"key":"aw==","create_revision":N,"mod_revision":N,"version":N,"value":"V"}}],'
            '"CompactRevision":N,"Canceled":false,"Created":false,"CancelReason":""}'
        ).replace('"CompactRevision":N', '"CompactRevision":N')
        process.kill()


def test_watch_runs_a_command_for_each_event(node: FakeNode) -> None:
    script = "echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"
    with run(f"--endpoints={node.address}", "watch", "k", "--", "sh", "-c", script) as process:
        created(node)
        put(node, "k=v")
        assert lines(process, 4) == ["PUT", "k", "v", '2 "PUT" "k" "v"']
        process.kill()
    with run(f"--endpoints={node.address}", "watch", "k", "--rev=2", "--", "false") as process:
        assert process.wait(HANG_SECONDS) == 1
        assert process.stderr is not None
        assert b"exit status 1" in process.stderr.read()


def test_watch_takes_its_key_from_the_environment(node: FakeNode) -> None:
    put(node, "k=v")
    environment = {**os.environ, "KVORUMCTL_WATCH_KEY": "a", "KVORUMCTL_WATCH_RANGE_END": "z"}
    with run(f"--endpoints={node.address}", "watch", "--rev=2", env=environment) as process:
        assert lines(process, 3) == ["PUT", "k", "v"]
        process.kill()


def test_watch_below_the_compaction_ends_with_code_5(node: FakeNode) -> None:
    put(node, "k=1", "k=2", "k=3")
    ctl(f"--endpoints={node.address}", "compaction", "3")
    code, out, err = ctl(f"--endpoints={node.address}", "watch", "k", "--rev=1")
    assert (code, out) == (5, b"")
    assert err.decode().splitlines() == [
        "watch was canceled (etcdserver: mvcc: required revision has been compacted)",
        "Error: watch is canceled by the server",
    ]


def test_a_closed_pipe_ends_the_command_quietly(node: FakeNode) -> None:
    """`kvorumctl watch | head`."""
    with run(f"--endpoints={node.address}", "watch", "k") as process:
        created(node)
        assert process.stdout is not None
        process.stdout.close()
        deadline = time.monotonic() + 60
        while process.poll() is None:  # a connection that was lost on a slow machine watches from then on
            assert time.monotonic() < deadline, "it doesn't notice"
            put(node, "k=1")
        assert process.returncode == 6
        assert process.stderr is not None
        assert process.stderr.read() == b""


if __name__ == "__main__":
    for path in SCRIPTS:
        with steady_node(path) as address:
            path.write_text(play(path.read_text(), address))


def test_a_new_member_can_start_with_the_printed_settings_whatever_the_others_are_called() -> None:
    """One has not started and has no name, and another one has the name of the new member."""
    members = [
        pb.Member(ID=id, name=name, peerURLs=[f"http://h{id}:1"]) for id, name in ((10, "n1"), (11, ""), (12, ""))
    ]
    printed = member._settings_for("n1", 12, members)
    assert printed[1:3] == [
        'KVORUM_NAME="n1"',
        'KVORUM_INITIAL_CLUSTER="a=http://h10:1,b=http://h11:1,n1=http://h12:1"',
    ]


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("--user ada:secret get a:b", "--user ada:*** get a:b"),
        ("--user=ada:se=cret:x get a", "--user=ada:*** get a"),
        ("--user ada --password secret get ada", "--user ada --password *** get ada"),
        ("--password=secret user add ada:secret", "--password=*** user add ada:***"),
        ("user add --new-user-password secret ada", "user add --new-user-password *** ada"),
        ("user add --no-interactive ada:secret", "user add --no-interactive ada:***"),
        (
            "make-mirror --dest-user=ada:se --dest-password=cret x",
            "make-mirror --dest-user=ada:*** --dest-password=*** x",
        ),
        ("--user ada put user add", "--user ada put user add"),
    ],
)
def test_passwords_are_hidden_from_the_list_of_processes(words: str, shown: str) -> None:
    assert passwords.without_passwords(words.split()) == shown.split()


def test_the_list_of_processes_shows_no_password() -> None:
    command = [sys.executable, "-m", "kvorum.ctl.main", "--endpoints=127.0.0.1:1", "--user=ada:secret", "watch", "x"]
    with Child(command, cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as running:
        line, until = Path(f"/proc/{running.pid}/cmdline"), time.monotonic() + 60
        try:
            while b"ada:***" not in line.read_bytes():
                assert running.poll() is None
                assert time.monotonic() < until
                time.sleep(0.01)
            assert b"secret" not in line.read_bytes()
        finally:
            running.kill()


def test_the_file_of_a_member_applies_only_without_endpoints(node: FakeNode, tmp_path, monkeypatch) -> None:
    file = tmp_path / "kvorumctl.env"
    monkeypatch.setattr(environment, "MEMBER_FILE", str(file))
    monkeypatch.delenv("KVORUMCTL_ENDPOINTS", raising=False)
    file.write_bytes(f"\ufeff# a member\r\nexport KVORUMCTL_ENDPOINTS='{node.address}'\r\n".encode())
    assert main.main(["put", "a", "1"]) == 0
    file.write_text(f"KVORUMCTL_ENDPOINTS={node.address}\nKVORUMCTL_CURVE_SERVER_KEY=/missing.key\n")
    assert main.main(["put", "a", "1"]) == 128
    assert main.main(["put", "a", "1", f"--endpoints={node.address}"]) == 0
    monkeypatch.setenv("KVORUMCTL_ENDPOINTS", node.address)
    assert main.main(["put", "a", "1"]) == 0
