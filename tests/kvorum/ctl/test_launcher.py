"""The installed kvorumctl: what `get` may import, and that its shortcuts at the start and the exit lose nothing."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl
from tests.timing import HANG_SECONDS

ROOT = Path(__file__).parents[3]
LIBRARIES = """click google zmq cython_runtime
    annotationlib ast atexit binascii bisect collections contextlib copy copyreg dataclasses datetime dis enum functools
    gc gettext heapq importlib inspect io ipaddress itertools keyword linecache locale math opcode operator pickle
    platform queue random re reprlib select signal socket struct threading token tokenize types typing uuid warnings
    weakref"""
"""The top-level modules that `get` may import, besides private ones. Each new one slows down every command."""
OWN = {
    "kvorum": "errors etcd_pb2 keys results txn wire",
    "kvorum._client": """base callbacks connection_state interfaces iterators keeper namespace pairs renewer wakeup
        workers""",
    "kvorum._connections": "call_transport etcd3 lookup resolver sockets transport waiting",
    "kvorum._shared": "durations go_syntax host_port key_paths key_text printable spelling varint window",
    "kvorum._shared.cli": "interruption progress",
    "kvorum._shared.overview": "addresses",
    "kvorum.core": """api auth backlog backoff browse call callers changes channel chunks client_urls connection dial
        dialer discovery ending endpoints health hello ignored_arguments lease login namespace prefix_watch probe
        protocols publications range_columns range_stream read_ahead recovery remainder retry route route_steps sender
        session snapshot stream_calls timelines watch watch_outages""",
    "kvorum.ctl": "launcher main",
    "kvorum.ctl.base": """empty_arguments environment errors flag_syntax go_format long_calls options parameter_types
        passwords printer protocols streams unsupported_flags""",
    "kvorum.ctl.kv": "commands",
    "kvorum.sync": "browse client engine idle_engines lease methods namespace pending pipeline pipeline_methods "
    "snapshot watch",
}
"""The packages of kvorum that `get` may import, with their modules."""

LISTING = """
import atexit, gc, sys
before = set(sys.modules)

@atexit.register
def report():
    assert gc.isenabled()
    assert all(type(module).__name__ != "_Deferred" for module in sys.modules.values())
    print(*sys.modules.keys() - before, file=sys.stderr)
"""
LEFTOVERS = {
    "handler": "import atexit; atexit.register(print, 'done', end='')",
    "thread": "from threading import *; Thread(target=lambda: print(main_thread().join() or 'done')).start()",
    "garbage": """
import click
class Cycle:
    def __del__(self): print('done')
def leave(*_):
    cycle = Cycle()
    cycle.itself = cycle
click.Context.__exit__ = leave
""",
}
"""Code that leaves work for the exit, which prints "done"."""


def run(prelude: str, *words: str, **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Run the prelude and then kvorumctl in a new process, with buffered output."""
    program = f"{prelude}\nimport sys\nfrom kvorum.ctl.launcher import launch\nsys.exit(launch())"
    env = os.environ | {"PYTHONUNBUFFERED": ""} | options.pop("env", {})
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
    command = [sys.executable, "-c", program, *words]
    return subprocess.run(command, env=env, timeout=HANG_SECONDS, check=False, **options)


def launch(node: FakeNode, *words: str, **variables: str) -> tuple[bytes, set[str]]:
    """Run a command in a new process. Returns its output, and the modules that it has imported."""
    done = run(LISTING, f"--endpoints={node.address}", f"--dial-timeout={HANG_SECONDS}s", *words, env=variables)
    assert done.returncode == 0, done.stderr
    return done.stdout, set(done.stderr.decode().split())


def test_get_imports_only_the_listed_modules(node: FakeNode) -> None:
    ctl(f"--endpoints={node.address}", "put", "a", "1")
    output, imported = launch(node, "get", "a")
    assert output == b"a\n1\n"
    own = {f"{package}.{name}" for package, names in OWN.items() for name in names.split()}
    assert {name for name in imported if name.startswith("kvorum")} - own - OWN.keys() == set()
    libraries = {name.partition(".")[0] for name in imported if not name.startswith(("_", "kvorum"))}
    assert libraries - set(LIBRARIES.split()) == set()
    assert "google.protobuf.internal.python_message" not in imported


@pytest.mark.parametrize("protobuf", ["upb", "python"])
def test_a_deferred_module_is_imported_when_it_is_needed(node: FakeNode, protobuf: str) -> None:
    """The output needs json while the command runs. Protobuf in pure Python needs python_message at the start."""
    ctl(f"--endpoints={node.address}", "put", "a", "1")
    output, imported = launch(node, "get", "a", "-w", "json", PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=protobuf)
    assert json.loads(output)["kvs"][0]["value"] == "MQ=="
    assert "json" in imported


@pytest.mark.parametrize("leftover", LEFTOVERS)
def test_the_exit_does_the_remaining_work_and_keeps_the_exit_code(leftover: str) -> None:
    done = run(LEFTOVERS[leftover], "--endpoints=127.0.0.1:1", "get")
    assert done.returncode == 128
    assert done.stderr.startswith(b"Error: get command needs one argument")
    assert b"done" in done.stdout


def test_output_that_is_lost_at_the_exit_is_an_error() -> None:
    with open("/dev/full", "wb") as full:
        done = run(LEFTOVERS["handler"], "--endpoints=127.0.0.1:1", "get", stdout=full)
    assert done.returncode == 120  # Python's code for this
    assert b"No space left on device" in done.stderr


@pytest.mark.parametrize(("script", "name"), [("ctl.py", "kvorumctl"), ("etcd_tools.py", "etcdctl")])
def test_the_programs_of_a_release_use_the_launcher(script: str, name: str) -> None:
    """The tarball, the Debian package and the image do not have the wheel's entry point."""
    program = f"""
import atexit, sys
atexit.register(lambda: print('kvorum.ctl.launcher' in sys.modules))
sys.path.append({str(ROOT / "ops")!r})
sys.argv[0] = {name!r}
exec(open({str(ROOT / "ops/release/programs" / script)!r}).read())
"""
    command = [sys.executable, "-c", program, "version"]
    output = subprocess.check_output(command, text=True, timeout=HANG_SECONDS)
    assert output.startswith("kvorumctl version: ")
    assert output.endswith("True\n")
