"""Nodes whose own ports have numbers that nobody chose."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import Client, aio
from tests import skips
from tests.conftest import PortBlock, environment
from tests.system.harness.cluster import ROOT, eventually

READY = "ready to serve client requests"


@contextlib.contextmanager
def node(directory: Path, name: str, client: int, peer: int, *flags: str) -> Iterator[Path]:
    """Starts a node, and yields its log."""
    log = directory / f"{name}.log"
    command = [sys.executable, "-m", "cluster.cli.main", "node", f"--name={name}", f"--data-dir={directory / name}"]
    command += [f"--listen-client-urls=http://127.0.0.1:{client}", f"--listen-peer-urls=http://127.0.0.1:{peer}"]
    with (
        log.open("w") as file,
        subprocess.Popen([*command, *flags], stderr=file, env=environment(), cwd=ROOT) as process,
    ):
        try:
            yield log
        finally:
            process.terminate()


def ready(log: Path) -> None:
    eventually(lambda: READY in log.read_text(), what=f"the start in {log}")


def test_clients_at_etcds_port_follow_a_node_to_other_numbers(tmp_path: Path, ports: PortBlock) -> None:
    flags = [f"--listen-{name}=http://127.0.0.1:0" for name in ("native-url", "watch-url", "broadcast-url")]
    flags += ["--listen-metrics-urls=http://127.0.0.1:0", "--enable-grpc-gateway=false"]
    endpoint, seen = f"127.0.0.1:{ports.base}", []

    async def put() -> None:
        async with aio.Client(endpoint, timeout=60) as other:
            await other.put("k", "v")

    with Client(endpoint, timeout=60) as client:
        with node(tmp_path, "a", ports.base, 0, *flags) as log:
            ready(log)
            assert [member.name for member in client.members] == ["a"]
            client.add_watch_callback("k", seen.append)
        with node(tmp_path, "a", ports.base, 0, *flags) as log:
            ready(log)
            asyncio.run(put())
            eventually(lambda: any(response.events for response in seen), what="the event")
            assert client.get("k")[0] == b"v"


@pytest.mark.soak
@pytest.mark.parametrize("order", ["ab", "ba", "together"])
def test_etcds_ports_of_one_member_are_the_defaults_of_another(order: str, tmp_path: Path) -> None:
    """In a network namespace, because the numbers are fixed."""
    skips.program("ip")
    unshare = [skips.program("unshare"), "-n", *(["-r"] if os.geteuid() else [])]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        skips.lacking("network namespaces")
    inside = ["sh", "-c", 'ip link set lo up && exec "$@"', "-", sys.executable, "-m", __spec__.name]
    subprocess.run([*unshare, *inside, order, tmp_path], check=True, cwd=ROOT, env=environment())


def two_members(order: str, directory: Path) -> None:
    places = {"a": (2379, 2380), "b": (2381, 2382)}
    with contextlib.ExitStack() as stack:
        logs = []
        for name in places if order == "together" else order:
            logs.append(stack.enter_context(node(directory, name, *places[name])))
            if order != "together":
                ready(logs[-1])
        for log in logs:
            ready(log)
        for name, (port, _) in places.items():
            with Client(f"127.0.0.1:{port}", timeout=60) as client:
                assert client.hello().name == name
                events, cancel = client.watch("k")
                client.put("k", name)
                assert next(events).value == name.encode()
                cancel()
        assert "port 2381, the default of --listen-native-url" in (directory / "a.log").read_text()


if __name__ == "__main__":
    two_members(sys.argv[1], Path(sys.argv[2]))
