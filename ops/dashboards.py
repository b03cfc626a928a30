"""`make dashboards`: Prometheus and the dashboards of ops/grafana/ over the local cluster of `make up`.

    three nodes ──every 2 s──▶ Prometheus, with the rules of ops/prometheus/ ──▶ Grafana, if it is installed
                                                                             └──▶ pictures (panels/preview.py), if not

    .kvorum/dashboards/     settings, data, logs and pictures

`up` starts what isn't running, and makes some calls for the panels to show. `down` stops Prometheus and Grafana.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import kvorum
from cluster.cli import local
from ops import up as local_cluster
from ops.panels import preview

STATE = Path(".kvorum/dashboards")
SOURCES = Path("ops/grafana")
JOB = "kvorum-etcd"
SCRAPE_SECONDS, RATE_SECONDS = 2, 10
LOAD_SECONDS = 20.0
READY_SECONDS_MAX = 60.0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m ops.dashboards", description=__doc__, allow_abbrev=False)
    parser.add_argument("act", choices=["up", "down"])
    parser.add_argument("--base-port", type=int, help="of the cluster, if it isn't running")
    arguments = parser.parse_args()
    os.chdir(Path(__file__).resolve().parents[1])
    local_cluster.bypass_proxy()
    return up(arguments.base_port) if arguments.act == "up" else down()


def up(base_port: int | None) -> int:
    if not local_cluster.cluster() and local_cluster.up(base_port):
        return 1
    found = local_cluster.cluster()
    assert found
    nodes = local.layout(local_cluster.NODES, str(local_cluster.STATE / "data"), found["base_port"])
    STATE.mkdir(parents=True, exist_ok=True)
    prometheus = _prometheus(nodes)
    if not prometheus:
        return 1
    grafana = _grafana(prometheus)
    print(f"making calls for {LOAD_SECONDS:.0f} seconds, so that the panels have something to show")
    make_calls(nodes, LOAD_SECONDS)
    print(f"\nPrometheus   {prometheus}/api/v1/query?query=etcd_server_has_leader")
    if grafana:
        print(f"Grafana      {grafana}/d/kvorum-overview")
    else:
        try:
            for picture in draw(prometheus, nodes[0].name):
                print(f"picture      {picture}")
        except preview.PreviewError as error:
            print(f"\nno pictures: {error}\nmake dashboards-down stops Prometheus")
            return 1
        print("\nThe pictures are a preview. For live panels, install Grafana and run this again")
    print("make dashboards-down stops it; the cluster goes on until make down")
    return 0


def down() -> int:
    for name in ("grafana", "prometheus"):
        running = _running(name)
        if running:
            os.kill(running["pid"], signal.SIGTERM)
            _await(lambda pid=running["pid"]: not local_cluster.alive(pid), f"the end of {name}")
            print(f"stopped {name}")
        (STATE / f"{name}.json").unlink(missing_ok=True)
    return 0


def make_calls(nodes: list[local.LocalNode], seconds: float) -> None:
    """Some of everything that the panels show, by kvorum's client and by etcd's JSON API. Leaves no keys."""
    client = kvorum.client(nodes[0].url(local.STEP_NATIVE))
    readers = [kvorum.client(node.url(local.STEP_NATIVE), discover=False) for node in nodes]
    gateways = [f"http://127.0.0.1:{node.port + local.STEP_GATEWAY}/v3" for node in nodes]
    deadline, prefix, i = time.monotonic() + seconds, "dashboards/", 0
    _, stop_watching = client.watch_prefix(prefix)
    with client.lease(10) as lease:
        while time.monotonic() < deadline:
            i += 1
            key = f"{prefix}{i % 100}"
            client.put(key, "x" * 200, lease=lease)
            readers[i % 3].get(key)
            body = {"key": base64.b64encode(key.encode()).decode()}
            _post(f"{gateways[i % 3]}/kv/range", body)
            if i % 50 == 0:
                with suppress(kvorum.Refused):  # a future revision, for the panel of failed requests
                    client.get(key, revision=1 << 60)
            if i % 3 == 0:
                _post(f"{gateways[i % 3]}/kv/put", {**body, "value": "eA=="})
            time.sleep(0.01)
    stop_watching()
    client.delete_prefix(prefix)
    for each in (client, *readers):
        each.close()


def _post(url: str, body: Mapping[str, str]) -> None:
    with urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode()), timeout=10) as answer:
        answer.read()


def draw(prometheus: str, node: str) -> list[Path]:
    """Draw all dashboards. Returns the pictures."""
    pictures = []
    period = {"end": time.time(), "minutes": 2 * LOAD_SECONDS / 60, "rate_seconds": RATE_SECONDS}
    for source in sorted(SOURCES.glob("*.json")):
        pictures.append(STATE / f"{source.stem}.png")
        preview.draw(source, prometheus, pictures[-1], cluster=JOB, node=node, **period)
    return pictures


# ---- the two servers


def _prometheus(nodes: list[local.LocalNode]) -> str:
    """Start Prometheus if it isn't running. Returns its URL, or "" if that failed."""
    binary = shutil.which("prometheus") or str(Path(".venv/prometheus/usr/bin/prometheus").resolve())
    if not os.access(binary, os.X_OK):
        print("Prometheus is missing, and this machine has no apt-get to fetch it: install it by hand")
        return ""
    targets = [
        {"targets": [f"127.0.0.1:{node.port + local.STEP_METRICS}"], "labels": {"instance": node.name}}
        for node in nodes
    ]
    settings = {
        "global": {"scrape_interval": f"{SCRAPE_SECONDS}s", "evaluation_interval": f"{SCRAPE_SECONDS}s"},
        "rule_files": [str(Path("ops/prometheus/rules.yml").resolve())],
        "scrape_configs": [{"job_name": JOB, "static_configs": targets}],
    }
    (STATE / "prometheus.yml").write_text(json.dumps(settings, indent=2))  # JSON is YAML
    running = _running("prometheus")
    if running:
        os.kill(running["pid"], signal.SIGHUP)  # it reads the settings again
        return f"http://127.0.0.1:{running['port']}"
    port = _free_port(9090)
    paths = [f"--config.file={STATE / 'prometheus.yml'}", f"--storage.tsdb.path={STATE / 'prometheus'}"]
    command = [binary, *paths, f"--web.listen-address=127.0.0.1:{port}", "--log.level=warn"]
    return _start("prometheus", command, port, "/-/ready")


def _grafana(prometheus: str) -> str:
    """Start Grafana if it is installed and isn't running. Returns its URL, or ""."""
    running, binary = _running("grafana"), shutil.which("grafana")
    if running:
        return f"http://127.0.0.1:{running['port']}"
    if not binary:
        return ""
    home = next(
        (path for path in (Path("/usr/share/grafana"), Path(binary).resolve().parents[1]) if (path / "conf").is_dir()),
        None,
    )
    if home is None:
        print(f"{binary} is there, but not its directory with conf/")
        return ""
    own = {
        "http://127.0.0.1:9090": prometheus,
        "timeInterval: 15s": f"timeInterval: {SCRAPE_SECONDS}s",
        "/var/lib/grafana/dashboards/kvorum": str(SOURCES.resolve()),
    }
    for source in (SOURCES / "provisioning").glob("*/*.yaml"):
        text = source.read_text(encoding="utf-8")
        for there, here in own.items():
            text = text.replace(there, here)
        copy = STATE / source.relative_to(SOURCES)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(text, encoding="utf-8")
    port, state = _free_port(3000), STATE.resolve()
    settings = {
        "GF_PATHS_DATA": f"{state}/grafana",
        "GF_PATHS_LOGS": f"{state}/grafana",
        "GF_PATHS_PLUGINS": f"{state}/grafana/plugins",
        "GF_PATHS_PROVISIONING": f"{state}/provisioning",
        "GF_SERVER_HTTP_ADDR": "127.0.0.1",
        "GF_SERVER_HTTP_PORT": str(port),
        "GF_AUTH_ANONYMOUS_ENABLED": "true",
        "GF_ANALYTICS_REPORTING_ENABLED": "false",
        "GF_ANALYTICS_CHECK_FOR_UPDATES": "false",
    }
    return _start("grafana", [binary, "server", "--homepath", str(home)], port, "/api/health", settings)


def _start(name: str, command: list[str], port: int, health: str, settings: Mapping[str, str] | None = None) -> str:
    """Start a server in a session of its own, which outlives this terminal. Returns its URL, or "" if it isn't healthy
    in time."""
    with open(STATE / f"{name}.log", "ab") as log:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={**os.environ, **(settings or {})},
        )
    (STATE / f"{name}.json").write_text(json.dumps({"pid": process.pid, "port": port}))
    url = f"http://127.0.0.1:{port}"

    def healthy() -> bool:
        with urllib.request.urlopen(url + health, timeout=5) as answer:
            return bool(answer.status == 200)

    if _await(lambda: process.poll() is not None or healthy(), name) and process.poll() is None:
        return url
    print(f"{name} doesn't run; the last lines of {STATE / name}.log:\n")
    print("\n".join((STATE / f"{name}.log").read_text(errors="replace").splitlines()[-10:]))
    return ""


def _running(name: str) -> dict[str, int] | None:
    """The process and port of a server that `_start` has started, if it still runs."""
    try:
        found: dict[str, int] = json.loads((STATE / f"{name}.json").read_text())
        words = Path(f"/proc/{found['pid']}/cmdline").read_bytes()
        here = Path(f"/proc/{found['pid']}/cwd").resolve()
    except (OSError, ValueError):
        return None
    return found if name.encode() in words and here == Path.cwd() else None


def _free_port(wanted: int) -> int:
    """`wanted`, or the next port that is free."""
    for port in range(wanted, wanted + 100):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise OSError(f"the ports from {wanted} on are taken")


def _await(attempt: Callable[[], bool], what: str) -> bool:
    deadline = time.monotonic() + READY_SECONDS_MAX
    while time.monotonic() < deadline:
        try:
            if attempt():
                return True
        except OSError:
            pass  # it doesn't listen yet
        time.sleep(0.1)
    print(f"{what}: not within {READY_SECONDS_MAX:.0f} s")
    return False


if __name__ == "__main__":
    sys.exit(main())
