"""`make up` and `make down`: a local three-node cluster in the background, and a look at it.

    .kvorum/data/       the nodes' data directories; kept when the cluster stops
    .kvorum/data-PORT/  those of a later cluster on other ports, because the data records the members' addresses
    .kvorum/log         the log of all processes
    .kvorum/pid         the process of `kvorum local`

`check` fails if the ports are taken. It runs before the installation, so it needs only the standard library.
`up` starts the cluster if it is not running, waits until every node is healthy, and shows a put on one node, a get on
another and a watch event on the third. `down` stops the cluster and checks that no process is left. `restart` restarts
a running cluster, so that it uses a new build.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import queue
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.cli import local
from cluster.config.settings import ConfigError

if TYPE_CHECKING:
    from kvorum import Client

NODES = 3
HEALTHY_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 60.0

STATE = Path(".kvorum")


def main() -> int:
    parser = argparse.ArgumentParser(prog="up.py", description=__doc__, allow_abbrev=False)
    parser.add_argument("act", choices=["check", "up", "restart", "down"])
    parser.add_argument("--base-port", type=int)
    arguments = parser.parse_args()
    os.chdir(Path(__file__).resolve().parents[1])
    bypass_proxy()
    if arguments.act == "down":
        return down()
    if arguments.act == "restart":
        return restart()
    return check(arguments.base_port) if arguments.act == "check" else up(arguments.base_port)


def bypass_proxy() -> None:
    """All requests of this process go to loopback, which a proxy cannot reach."""
    urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))


def check(base_port: int | None) -> int:
    try:
        problem = "" if cluster() else port_problem(base_port)
    except ConfigError as error:
        problem = str(error).replace("--base-port ", "BASE_PORT=")
    if not problem:
        return 0
    print(f"kvorum: {problem}", file=sys.stderr)
    if free := next((port for port in range(25_000, 32_000, 100) if not port_problem(port)), None):
        print(f"To use other ports, run:\n  make up BASE_PORT={free}", file=sys.stderr)
    return 1


def port_problem(base_port: int | None) -> str:
    """Why the cluster cannot listen on its ports, or "". Raises ConfigError if they do not exist."""
    return local.port_problem(local.layout(NODES, "", base_port))


def data_dir(base_port: int | None) -> Path:
    """The directory of the cluster with these ports."""
    first, other = STATE / "data", STATE / f"data-{base_port or 'default'}"
    nodes = local.layout(NODES, str(first), base_port)
    try:
        members = json.loads(Path(nodes[0].data_dir, "member.json").read_text())["members"]
    except (OSError, ValueError, KeyError):  # a node reports a damaged file itself
        members = []
    ours = [[node.name, node.url(local.STEP_PEER)] for node in nodes]
    return other if other.exists() or any(member[1:] not in ours for member in members) else first


def restart() -> int:
    running = cluster()
    if not running:
        print("the compiled modules are ready; `make up` uses them")
        return 0
    return down() or up(running["base_port"])


def up(base_port: int | None) -> int:
    if check(base_port):
        return 1
    STATE.mkdir(mode=0o700, exist_ok=True)
    running, log_offset = cluster(), log_bytes()
    if running:
        print(f"the cluster is already running (process {running['pid']})")
        if base_port not in (None, running["base_port"]):
            print(f"so BASE_PORT={base_port} has no effect: it keeps its ports (`make down` stops it)")
        base_port = running["base_port"]
    else:
        start(base_port)
    nodes = local.layout(NODES, str(data_dir(base_port)), base_port)
    for node in nodes:
        if not await_health(node, log_offset):
            print(f"{node.name} isn't healthy; the last lines of {STATE / 'log'}:\n")
            print("\n".join((STATE / "log").read_text(errors="replace").splitlines()[-20:]), "\n")
            if not running:
                down()
            return 1
    print(f"three nodes are healthy; their data is in {data_dir(base_port)}/\n")
    show(nodes)
    print(f"\n{addresses(nodes)}\n")
    print("To make kvorumctl use all three nodes, as the tutorial does, run this in each terminal:")
    print(f"  {export_line(base_port)}")
    print("Try next:", *suggestions(nodes[0]), sep="\n  ")
    print("To follow all changes, in a second terminal:")
    print(f"  .venv/bin/kvorumctl --endpoints={nodes[0].url(local.STEP_NATIVE)} watch --prefix ''")
    print("To see the keys, their history and the cluster in your browser:")
    print(f"  .venv/bin/kvorumctl --endpoints={endpoints(base_port)} ui")
    print("To stop the cluster and keep its data:\n  make down")
    if not is_compiled(nodes[0]):
        print("The nodes run interpreted. For full speed, compile them once (about 7 minutes of CPU time):")
        print("  make compile")
    return 0


def addresses(nodes: list[local.LocalNode]) -> str:
    """A table of the addresses that a user connects to."""
    rows = [("node", "etcd port", "native port", "status page")]
    for node in nodes:
        etcd = f"127.0.0.1:{node.port + local.STEP_GATEWAY}"
        rows.append((node.name, etcd, node.url(local.STEP_NATIVE), f"{node.url(local.STEP_METRICS, 'http')}/"))
    return "\n".join(f"{name:7}{etcd:17}{native:23}{page}" for name, etcd, native, page in rows)


def endpoints(base_port: int | None) -> str:
    return ",".join(f"127.0.0.1:{node.port + local.STEP_NATIVE}" for node in local.layout(NODES, "", base_port))


def export_line(base_port: int | None) -> str:
    """The shell command that sets the tutorial's variables."""
    ports = "" if base_port is None else f" BASE_PORT={base_port}"
    return f"export KVORUMCTL_ENDPOINTS={endpoints(base_port)}{ports}"


def suggestions(node: local.LocalNode) -> list[str]:
    """Commands that reach this node, with the programs that this machine has."""
    native = node.url(local.STEP_NATIVE)
    commands = [
        f".venv/bin/kvorumctl --endpoints={native} put greeting hello",
        f".venv/bin/kvorumctl --endpoints={native} get greeting",
        f".venv/bin/kvorumctl --endpoints={native} endpoint status -w table --cluster",
        f""".venv/bin/python -c 'import kvorum; print(kvorum.client("{native}").get("greeting"))'""",
        f"etcdctl --endpoints=127.0.0.1:{node.port + local.STEP_GATEWAY} get greeting",
        f"curl --noproxy 127.0.0.1 {node.url(local.STEP_METRICS, 'http')}/health",
    ]
    return [command for command in commands if shutil.which(command.split()[0])]


def is_compiled(node: local.LocalNode) -> bool:
    with urllib.request.urlopen(f"{node.url(local.STEP_METRICS, 'http')}/metrics", timeout=30) as response:
        return b"\nkvorum_compiled 1" in response.read()


def start(base_port: int | None) -> None:
    """Start `kvorum local` in a session of its own, which outlives this terminal."""
    command = [sys.executable, "-m", "cluster.cli.main", "local", f"--nodes={NODES}"]
    command.append(f"--data-dir={data_dir(base_port)}")
    os.environ.setdefault("KVORUM_AUTO_RECLAIM", "true")
    if base_port is not None:
        command.append(f"--base-port={base_port}")
    with open(STATE / "log", "ab") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    (STATE / "pid").write_text(json.dumps({"pid": process.pid, "base_port": base_port}))
    while process.poll() is None and not cluster():  # /proc shows the new command line a moment after the start
        time.sleep(0.01)
    print(f"started a three-node cluster (process {process.pid}, log in {STATE / 'log'})")


def cluster() -> dict[str, int | None] | None:
    """The running cluster of this clone, if any. Another process may have reused the pid, so its command is checked."""
    try:
        found: dict[str, int | None] = json.loads((STATE / "pid").read_text())
        words = Path(f"/proc/{found['pid']}/cmdline").read_bytes().split(b"\0")
        here = Path(f"/proc/{found['pid']}/cwd").resolve()
    except (OSError, ValueError, KeyError):
        return None
    return found if b"local" in words and here == Path.cwd() else None


def log_bytes() -> int:
    return (STATE / "log").stat().st_size if (STATE / "log").exists() else 0


def await_health(node: local.LocalNode, log_offset: int) -> bool:
    """Wait until the node is healthy. False after HEALTHY_SECONDS_MAX, or if the cluster ends or gives the node up."""
    deadline = time.monotonic() + HEALTHY_SECONDS_MAX
    while time.monotonic() < deadline and cluster():
        try:
            with urllib.request.urlopen(f"{node.url(local.STEP_METRICS, 'http')}/health", timeout=6) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            time.sleep(0.1)
        text = (STATE / "log").read_bytes()[log_offset:].decode(errors="replace")
        if any(f" {node.name} " in line and line.endswith("stays down") for line in text.splitlines()):
            return False
    return False


def show(nodes: list[local.LocalNode]) -> None:
    """Show a put, a get and an event, each on another node."""
    import kvorum

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(kvorum.client(node.url(local.STEP_NATIVE), discover=False)) for node in nodes]
        try:
            demonstrate(nodes, *clients)
        except kvorum.errors.UserEmpty:
            print("  authentication is enabled, so there is no demonstration; the commands below need a user")


def demonstrate(nodes: list[local.LocalNode], one: Client, two: Client, three: Client) -> None:
    import kvorum

    key, value = "greeting", time.strftime("hello at %H:%M:%S")
    seen: queue.SimpleQueue[object] = queue.SimpleQueue()
    three.add_watch_callback(key, seen.put)
    revision = one.put(key, value).header.revision
    print(f"  put on {nodes[0].name}      {key} = {value!r}, revision {revision}")
    got, meta = two.get(key)
    assert got is not None
    assert meta is not None
    print(f"  get on {nodes[1].name}      {key} = {got.decode()!r}, revision {meta.mod_revision}")
    answer = seen.get(timeout=10)
    assert isinstance(answer, kvorum.results.WatchResponse), answer
    for event in answer.events:
        print(f"  event on {nodes[2].name}    {type(event).__name__} {event.key.decode()} = {event.value.decode()!r}")


def down() -> int:
    running = cluster()
    if not running:
        print("no cluster of this clone is running")
        return 0
    data = data_dir(running["base_port"])
    pids = [running["pid"], *(pid for node in data.glob("*/pids.json") for pid in processes(node))]
    os.kill(running["pid"], signal.SIGTERM)
    deadline = time.monotonic() + STOP_SECONDS_MAX
    while left := [pid for pid in pids if pid and alive(pid)]:
        if time.monotonic() > deadline:
            print(f"processes that didn't end in {STOP_SECONDS_MAX:.0f} s: {left}")
            return 1
        time.sleep(0.05)
    (STATE / "pid").unlink()
    print(f"stopped; no process is left. The data stays in {data}/ (make clean removes it)")
    return 0


def processes(pids_json: Path) -> list[int]:
    return [pid for pid in json.loads(pids_json.read_text()).values() if isinstance(pid, int)]


def alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


if __name__ == "__main__":
    try:
        status = main()
        sys.stdout.flush()
    except BrokenPipeError:  # as in `make up | head`; the flush at the exit would fail too
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        status = 128 + signal.SIGPIPE
    sys.exit(status)
