"""`make up` and `make down`: a local three-node cluster in the background, and a look at it.

    .kvorum/data/     the nodes' data directories; kept when the cluster stops
    .kvorum/log       the log of all processes
    .kvorum/pid       the process of `kvorum local`

`up` starts the cluster if it is not running, waits until every node is healthy, and shows a put on one node, a get on
another and a watch event on the third. `down` stops the cluster and checks that no process is left.
"""

from __future__ import annotations

import argparse
import json
import os
import queue
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

from cluster.cli import local

NODES = 3
HEALTHY_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 60.0

STATE = Path(".kvorum")


def main() -> int:
    parser = argparse.ArgumentParser(prog="up.py", description=__doc__, allow_abbrev=False)
    parser.add_argument("act", choices=["up", "down"])
    parser.add_argument("--base-port", type=int)
    arguments = parser.parse_args()
    os.chdir(Path(__file__).resolve().parents[1])
    if arguments.act == "down":
        return down()
    return up(arguments.base_port)


def up(base_port: int | None) -> int:
    STATE.mkdir(mode=0o700, exist_ok=True)
    running, log_offset = cluster(), log_bytes()
    if running:
        print(f"the cluster is already running (process {running['pid']})")
        if base_port not in (None, running["base_port"]):
            print(f"so --base-port {base_port} has no effect: it keeps its ports (`make down` stops it)")
        base_port = running["base_port"]
    else:
        start(base_port)
    nodes = local.layout(NODES, str(STATE / "data"), base_port)
    for node in nodes:
        if not await_health(node, log_offset):
            print(f"{node.name} isn't healthy; the last lines of {STATE / 'log'}:\n")
            print("\n".join((STATE / "log").read_text(errors="replace").splitlines()[-20:]), "\n")
            if not running:
                down()
            return 1
    print(f"three nodes are healthy; their data is in {STATE / 'data'}/\n")
    show(nodes)
    print(f"\n{local.table(nodes)}\n")
    print(
        NEXT.format(
            gateway=f"127.0.0.1:{nodes[0].port + local.STEP_GATEWAY}",
            native=nodes[0].url(local.STEP_NATIVE),
            metrics=nodes[0].url(local.STEP_METRICS, "http"),
        )
    )
    return 0


NEXT = """Try next:
  .venv/bin/kvorumctl put greeting hello
  .venv/bin/kvorumctl get greeting
  .venv/bin/kvorumctl watch --prefix ''            (in a second terminal)
  .venv/bin/kvorumctl endpoint status -w table --cluster
  etcdctl --endpoints={gateway} get greeting       (or any other client of etcd)
  .venv/bin/python -c 'import kvorum; print(kvorum.client("{native}").get("greeting"))'
  curl {metrics}/health
  make down                                        (stops it; the data stays)"""


def start(base_port: int | None) -> None:
    """Start `kvorum local` in a session of its own, which outlives this terminal."""
    command = [sys.executable, "-m", "cluster.cli.main", "local", f"--nodes={NODES}", f"--data-dir={STATE / 'data'}"]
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

    clients = [kvorum.client(node.url(local.STEP_NATIVE), discover=False) for node in nodes]
    one, two, three = clients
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
    for client in clients:
        client.close()


def down() -> int:
    running = cluster()
    if not running:
        print("no cluster of this clone is running")
        return 0
    pids = [running["pid"], *(pid for node in STATE.glob("data/*/pids.json") for pid in processes(node))]
    os.kill(running["pid"], signal.SIGTERM)
    deadline = time.monotonic() + STOP_SECONDS_MAX
    while left := [pid for pid in pids if pid and alive(pid)]:
        if time.monotonic() > deadline:
            print(f"processes that didn't end in {STOP_SECONDS_MAX:.0f} s: {left}")
            return 1
        time.sleep(0.05)
    (STATE / "pid").unlink()
    print(f"stopped; no process is left. The data stays in {STATE / 'data'}/ (make clean removes it)")
    return 0


def processes(pids_json: Path) -> list[int]:
    return [pid for pid in json.loads(pids_json.read_text()).values() if isinstance(pid, int)]


def alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


if __name__ == "__main__":
    sys.exit(main())
