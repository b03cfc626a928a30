"""kvorumctl and etcdctl side by side: the same commands, on kvorum and on a real etcd, print the same.

Both stores are new, so even the revisions must be equal. Only ids and terms are replaced. tests/kvorum/ctl/scripts/ has
the cases in which kvorumctl intentionally prints more (usage errors, half a transaction).
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support import etcds
from tests.support.children import Child
from tests.support.ctl import argument
from tests.system.client.ctl_sessions import SESSION, USERS
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.harness.commands import (
    Printed,
    etcdctl,
    etcdctl_command,
    kvorumctl,
    kvorumctl_command,
    kvorumctl_process,
    normalized,
)
from tests.timing import HANG_SECONDS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("ctl"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint of a single etcd."""
    with etcds.etcd(tmp_path_factory.mktemp("etcd"), ["one"]) as running:
        yield running.endpoints[0]


@pytest.mark.soak(except_for=["keys"])
@pytest.mark.parametrize("session", [SESSION, USERS], ids=["keys", "users"])
def test_the_same_commands_print_the_same_and_exit_alike(
    cluster: Cluster, etcd: str, session: list[str | tuple[str, bytes]]
) -> None:
    """Every command of a session, in order, on two new stores."""
    differences = []
    for step in session:
        command, stdin = step if isinstance(step, tuple) else (step, b"")
        words = [argument(word) for word in shlex.split(command.replace("\\", "\\\\"))]
        if "watch" in command and "table" in command:
            theirs = Printed(
                4, "", "Error: table not supported as output format\n"
            )  # it reports this at the first event
        elif "\0" in "".join(words):
            continue  # too long for an argument of a process
        else:
            theirs = etcdctl(etcd, *words, stdin=stdin)
        ours = kvorumctl(cluster.endpoint(0), *words, stdin=stdin)
        if command.endswith("protobuf"):  # the header's ids are in the bytes
            theirs, ours = (printed._replace(out=str("\x01" in printed.out)) for printed in (theirs, ours))
        if ours != theirs:
            differences.append((command, theirs, ours))
    assert differences == [], "\n".join(map(str, differences))


def watch(command: list[str], change: Callable[[], None], expected_lines: int) -> str:
    """The first `expected_lines` lines that a watching process prints. It must print something at once. This
    shows that its watch has begun, and then the changes are made."""
    with Child(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=ROOT) as process:
        guard = threading.Timer(HANG_SECONDS, process.kill)
        guard.start()
        assert process.stdout is not None
        out = process.stdout.readline()
        change()
        out += b"".join(process.stdout.readline() for _ in range(expected_lines - 1))
        guard.cancel()
        process.send_signal(signal.SIGINT)
    return normalized(out)


@pytest.mark.soak(except_every=4)
@pytest.mark.parametrize(
    ("flags", "lines"),
    [("--prefix", 12), ("--prefix --prev-kv", 16), ("--prefix --hex", 12), ("--prefix -w fields --prev-kv", 56)],
)
def test_watch_prints_what_etcdctl_prints(cluster: Cluster, etcd: str, flags: str, lines: int) -> None:
    name = f"w{abs(hash(flags)) % 1000}/"
    changes = [["put", f"{name}k", "1"], ["put", f"{name}k", "2"], ["del", f"{name}k"]]

    def both(run: Callable[..., Printed], program: Callable[..., list[str]], endpoint: str) -> str:
        def change() -> None:
            for words in changes:
                assert run(endpoint, *words).code == 0

        assert run(endpoint, "put", f"{name}first", "0").code == 0
        begin = f"--rev={revision_of(run, endpoint)}"
        printed = watch(program(endpoint, "watch", name, begin, *flags.split()), change, lines)
        return re.sub(r'((?:Revision)" : )\d+', r"\1R", printed)

    theirs = both(etcdctl, etcdctl_command, etcd)
    ours = both(kvorumctl, kvorumctl_command, cluster.endpoint(0))
    assert ours == theirs


class Typed(NamedTuple):
    """A line to type, and the number of lines that are printed for it."""

    line: str
    lines: int = 0


INTERACTIVE = [
    Typed("watch i/a --rev=1", 6),
    Typed("progress", 1),
    Typed("exit"),
    Typed(""),
    Typed("  "),
    Typed("watch"),
    Typed("watch i/a i/z --prefix"),
    Typed("watch i/b i/a"),
    Typed("WATCH i/a"),
    Typed("watch --rev 1 --prefix --prev-kv i/a", 8),
    Typed('watch --rev=1 "i/with space" i/x -- echo it was', 4),
    Typed("watch -i --rev 1 i/a -- true", 6),
]


def typed(command: list[str | Path], steps: list[Typed], **more: str) -> Printed:
    """Type lines into a process and close its input. Returns its output, where the order of lines may differ."""
    pipe, environment = subprocess.PIPE, {**os.environ, **more}
    with Child(command, stdin=pipe, stdout=pipe, stderr=pipe, cwd=ROOT, env=environment) as process:
        guard = threading.Timer(60, process.kill)
        guard.start()
        assert process.stdin is not None
        assert process.stdout is not None
        out = b""
        for line, lines in steps:
            process.stdin.write(line.encode() + b"\n")
            process.stdin.flush()
            out += b"".join(process.stdout.readline() for _ in range(lines))
        rest, err = process.communicate()
        guard.cancel()
    result = "\n".join(sorted(normalized(err).splitlines()))  # the watches of etcdctl print in any order
    return Printed(process.returncode, re.sub(r"notify: \d+", "notify: R", normalized(out + rest)), result)


@pytest.mark.soak(except_every=4)
@pytest.mark.parametrize("flags", ["", "--hex", "-w fields", "-w json"])
def test_watches_that_are_typed_print_what_etcdctl_prints(cluster: Cluster, etcd: str, flags: str) -> None:
    """watch -i: its grammar, its errors, and its end."""
    steps = INTERACTIVE if not flags or flags == "--hex" else [Typed(INTERACTIVE[0].line, 1), Typed("progress", 2)]
    if flags == "-w json":
        steps.append(Typed("watch b a", 1))
    printed = []
    for run, endpoint, program in (
        (kvorumctl, cluster.endpoint(0), kvorumctl_command),
        (etcdctl, etcd, etcdctl_command),
    ):
        assert run(endpoint, "del", "i/", "--prefix").code == 0
        start = f"--rev={1 + revision_of(run, endpoint)}"
        for change in ("put i/a 1", "put i/a 2", "del i/nothing", 'put "i/with space" x'):
            assert run(endpoint, *shlex.split(change)).code == 0
        if flags == "-w fields":
            steps = [Typed(INTERACTIVE[0].line, 18), Typed("progress", 5), Typed("watch b a", 3 + (run is etcdctl))]
        since = [Typed(re.sub("--rev[= ]1", start, line), lines) for line, lines in steps]
        done = typed(program(endpoint, "watch", "-i", *flags.split()), since)
        done = as_in_3_7(done) if run is etcdctl else done
        printed.append(done._replace(out=re.sub(r'(evision"? ?: ?)\d+', r"\1R", done.out)))
    assert printed[0] == printed[1]


def as_in_3_7(printed: Printed) -> Printed:
    """The output of the tests' etcdctl 3.5, as 3.7 and kvorumctl print it.

    In the format `fields`, they omit a revision of 0. In JSON, they add a watch's CancelReason.
    """
    out = printed.out.replace('"Revision" : 0\n', "")
    return printed._replace(out=out.replace('"Created":false}', '"Created":false,"CancelReason":""}'))


def revision_of(run: Callable[..., Printed], endpoint: str) -> int:
    found = re.search(r'"revision":(\d+)', run(endpoint, "get", "revision", "-w", "json").out)
    assert found is not None
    return int(found[1])


@pytest.mark.soak(except_every=8)
@pytest.mark.parametrize(
    ("words", "stdin"),
    [
        ("watch -i", b""),
        ("watch -i", b"watch a -- \n"),
        ("watch -i", b"watch --rev 1\n"),
        ("watch -i", b"watch not-ended"),
        ("watch b a", b""),
        ("watch a --", b""),
        ("watch -- echo", b""),
        ("watch a b --prefix", b""),
        ("watch gone --rev 1", b""),
        ("watch gone --rev 1 -w json", b""),
        ("watch gone --rev 1 -w fields", b""),
        ("watch b a -w json", b""),
        ("watch b a -w fields", b""),
        ("watch b a -w protobuf", b""),
        ("watch i/a b c --rev 1 -- false", b""),
        ("watch i/a b c --prefix --rev 1 -- false", b""),
        ("watch -i", b"watch gone b c d\n"),
        ("watch i/a --rev 1 -- false", b""),
    ],
)
def test_watches_end_as_those_of_etcdctl(cluster: Cluster, etcd: str, words: str, stdin: bytes) -> None:
    ends = []
    for run, process, endpoint in (
        (kvorumctl, kvorumctl_process, cluster.endpoint(0)),
        (etcdctl, etcdctl, etcd),
    ):
        start = 1 + revision_of(run, endpoint)
        if "gone" in words:
            run(endpoint, "compaction", str(start - 1))
        for change in ("put i/a 1", "put i/a 2"):
            assert run(endpoint, *change.split()).code == 0
        these = words if "gone" in words else words.replace("--rev 1", f"--rev {start}")
        end = process(endpoint, *these.split(), stdin=stdin)
        ends.append(end._replace(out=re.sub(r'(CompactRevision"):\d+', r"\1:R", end.out)))
    assert ends[0] == as_in_3_7(ends[1])


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize(
    ("environment", "words"),
    [
        ({"KEY": "i/a"}, "--rev {rev}"),
        ({"KEY": "i/a", "RANGE_END": "i/b"}, "--rev {rev}"),
        ({"KEY": "i/a"}, "--rev {rev} -- false"),
        ({"KEY": "i/a"}, "other"),
        ({"RANGE_END": "i/b"}, "i/a"),
    ],
)
def test_the_environment_names_the_key_as_for_etcdctl(
    cluster: Cluster, etcd: str, environment: dict[str, str], words: str
) -> None:
    printed = []
    for run, endpoint, program, prefix in (
        (kvorumctl, cluster.endpoint(0), kvorumctl_command, "KVORUMCTL_WATCH_"),
        (etcdctl, etcd, etcdctl_command, "ETCDCTL_WATCH_"),
    ):
        start = 1 + revision_of(run, endpoint)
        assert run(endpoint, "put", "i/a", "1").code == 0
        named = {prefix + name: value for name, value in environment.items()}
        command = program(endpoint, "watch", *words.format(rev=start).split())
        if "false" in words or "rev" not in words:
            done = typed(command, [], **named)
            printed.append(done._replace(err=done.err.replace(prefix, "")))
            continue
        with Child(command, stdout=subprocess.PIPE, cwd=ROOT, env={**os.environ, **named}) as process:
            guard = threading.Timer(60, process.kill)
            guard.start()
            assert process.stdout is not None
            lines = b"".join(process.stdout.readline() for _ in range(3))
            guard.cancel()
            process.kill()
        printed.append(Printed(0, lines.decode(), ""))
    assert printed[0] == printed[1]


LEASES = [
    "lease timetolive {id}",
    "put leased/a 1 --lease={id}",
    "lease timetolive {id} --keys",
    "lease timetolive {id} -w json",
    "lease timetolive {id} --keys -w json",
    "lease timetolive {id} --keys -w fields",
    "lease keep-alive {id} --once",
    "lease keep-alive {id} --once -w json",
    "lease keep-alive {id} --once -w fields",
    "lease list",
    "lease list -w json",
    "lease list -w fields",
    "get leased/ --prefix -w json",
    "put leased/a 2 --ignore-lease",
    "lease revoke {id}",
    "get leased/ --prefix",
    "lease revoke {id}",
    "lease timetolive {id}",
    "lease timetolive {id} -w json",
    "lease keep-alive {id} --once",
    "lease keep-alive {id}",
    "lease grant 9000000001",
    "lease revoke xyz",
    "lease timetolive xyz",
    "lease keep-alive xyz",
    "lease grant abc",
    "lease grant 1e3",
    "lease grant 99999999999999999999",
    "lease grant 10 20",
    "lease revoke 0x10",
    "lease revoke ffffffffffffffff",
    "lease revoke 1 2",
    "lease revoke 0",
    "lease revoke -- -5",
    "lease timetolive -- -5",
    "lease timetolive 1f -w table",
    "lease keep-alive 1f",
    "lease keep-alive 1f -w json",
    "lease keep-alive 1f 2f",
    "lease list -w table",
    "lease grant",
    "lease revoke",
    "lease timetolive",
    "lease keep-alive",
    "lease grant 60 -w json",
    "lease grant 60 -w fields",
]


def test_lease_commands_print_the_same_and_exit_alike(cluster: Cluster, etcd: str) -> None:
    def session(run: Callable[..., Printed], endpoint: str) -> list[tuple[str, Printed]]:
        granted = run(endpoint, "lease", "grant", "60")
        found = re.search(r"lease ([0-9a-f]{16}) granted with TTL\(60s\)", granted.out)
        assert found is not None, granted
        id = found[1]
        received = []
        for command in LEASES:
            printed = run(endpoint, *shlex.split(command.format(id=id)))
            received.append((command, Printed(printed.code, unnamed(printed.out, id), unnamed(printed.err, id))))
        return received

    def unnamed(out: str, id: str) -> str:
        out = out.replace(id, "ID").replace(str(int(id, 16)), "ID")
        out = re.sub(r"remaining\(\d+s\)", "remaining(Ns)", out)
        out = re.sub(r'("ttl":|"TTL" : )5\d', r"\g<1>60", out)
        return re.sub(r'("ID":|"ID" : |lease )(\d{5,}|[0-9a-f]{16})', r"\g<1>ID", out)

    theirs, ours = session(etcdctl, etcd), session(kvorumctl, cluster.endpoint(0))
    differences = [(one, other) for one, other in zip(theirs, ours, strict=True) if one != other]
    assert differences == [], "\n".join(map(str, differences))


LOCKS = [
    "lock",
    "lock m true",
    "lock m -- sh -c 'echo $ETCD_LOCK_KEY; exit 7'",
    "lock m sh -- -c 'kill -9 $$'",
    "lock m/ -- sh -c 'echo $ETCD_LOCK_KEY'",
    "lock m no-such-command",
    "lock m ./no-such-command",
    "lock m --ttl 0 true",
    "lock m --ttl 9999999999 true",
    "elect",
    "elect m",
    "elect m a b",
    "elect -l m a",
]


def test_locks_and_elections_print_the_same_and_exit_alike(cluster: Cluster, etcd: str) -> None:
    differences = []
    for command in LOCKS:
        words = shlex.split(command)
        run = kvorumctl_process if "echo" in command else kvorumctl  # a child writes to the real stdout
        theirs, ours = (
            printed._replace(out=re.sub(r"/[0-9a-f]+\n", "/LEASE\n", printed.out))
            for printed in (etcdctl(etcd, *words), run(cluster.endpoint(0), *words))
        )
        if ours != theirs:
            differences.append((command, theirs, ours))
    assert differences == [], "\n".join(map(str, differences))


HELD = [
    ("lock h", 2),
    ("lock h --hex", 2),
    ("lock h -w json", 1),
    ("lock h -w fields", 12),
    ("elect h ada", 2),
    ("elect h ada -w json", 1),
    ("elect h ada -w fields", 12),
]


@pytest.mark.soak(except_for=["lock h-2", "elect h ada -w json-1"])
@pytest.mark.parametrize(("command", "lines"), HELD)
def test_what_is_held_is_shown_as_etcdctl_shows_it(cluster: Cluster, etcd: str, command: str, lines: int) -> None:
    shown = []
    for endpoint, program in (
        (cluster.endpoint(0), kvorumctl_command),
        (etcd, etcdctl_command),
    ):
        words = program(endpoint, *command.split())
        with Child(words, stdout=subprocess.PIPE, cwd=ROOT) as process:
            guard = threading.Timer(60, process.kill)
            guard.start()
            assert process.stdout is not None
            out = normalized(b"".join(process.stdout.readline() for _ in range(lines)))
            process.send_signal(signal.SIGINT)
            assert process.wait() == 0
            guard.cancel()
        out = re.sub(r'(evision"? ?: ?|"[Ll]ease" ?: ?|"Version" : )\d+', r"\1N", out)
        out = re.sub(r'("key":")[\w+/=]+', r"\1KEY", out)
        out = re.sub(r"h/[0-9a-f]+|(\\x[0-9a-f]{2})+", "KEY", out)
        # kvorumctl proclaims its value again, which makes one more version.
        shown.append(re.sub(r'"version":\d+', '"version":N', out))
    assert shown[0] == shown[1]
