"""Starts etcd 3.7 and kvorum with each configuration of a table, and compares whether they serve."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests import etcd_build
from tests.config import etcd_configurations
from tests.config.etcd_configurations import ROWS, Row, prepare, write_keys
from tests.conftest import PortBlock, environment
from tests.timing import HANG_SECONDS, upper_bound

ROOT = Path(__file__).parents[3]
KVORUM = [sys.executable, "-m", "cluster.cli.main", "node"]

pytestmark = pytest.mark.soak


def serves(program: list[str], row: Row, directory: Path, port: int) -> bool:
    """True if a put succeeds, False if the program ends by itself. Neither is a failure."""
    directory.mkdir()
    write_keys(directory)
    start = prepare(row, directory, port)
    own_ports = {
        f"KVORUM_LISTEN_{name}_URL": f"tcp://127.0.0.1:{port + offset}"
        for offset, name in enumerate(("NATIVE", "WATCH", "BROADCAST"), 3)
    }
    if "listen-metrics-urls" not in row.flags + row.file:
        own_ports["KVORUM_LISTEN_METRICS_URLS"] = f"http://127.0.0.1:{port + 6}"
    inherited = {name: text for name, text in environment(PYTHONPATH=str(ROOT)).items() if not name.startswith("ETCD")}
    put = [etcd_build.program("etcdctl"), f"--endpoints={start.endpoint}", "--dial-timeout=1s", "--command-timeout=1s"]
    if start.endpoint.startswith("https"):
        put += ["--cacert=ca.crt", "--cert=tls.crt", "--key=tls.key"]
    with (directory / "output").open("wb") as output:
        process = subprocess.Popen(
            [*program, *start.arguments],
            env=inherited | own_ports | start.environment,
            cwd=directory,
            stdout=output,
            stderr=output,
        )
    try:
        deadline = time.monotonic() + HANG_SECONDS
        while process.poll() is None:
            done = subprocess.run(
                [*put, "put", "a", "1"], env=inherited, cwd=directory, capture_output=True, check=False
            )
            if done.returncode == 0:
                return True
            assert time.monotonic() < deadline, f"{program} neither serves nor ends: {done.stderr!r}"
        return False
    finally:
        process.terminate()
        try:
            process.wait(upper_bound(30))
        finally:
            process.kill()
            print(f"--- {program}\n{(directory / 'output').read_text(errors='replace')[-3000:]}")


@pytest.mark.parametrize("name", ROWS)
def test_which_programs_serve(name: str, tmp_path_factory: pytest.TempPathFactory, ports: PortBlock) -> None:
    row, directory = ROWS[name], tmp_path_factory.mktemp("row")  # a short path, for Unix sockets
    etcd_serves, kvorum_serves = row.serves.value

    def check_etcd() -> None:
        assert serves([etcd_build.program("etcd")], row, directory / "etcd", ports.base) == etcd_serves

    etcd_build.check_once(f"start {name}", [__file__, etcd_configurations.__file__], check_etcd)
    assert serves(KVORUM, row, directory / "kvorum", ports.base + 10) == kvorum_serves
    assert "Traceback" not in (directory / "kvorum" / "output").read_text(errors="replace")
    shutil.rmtree(directory)  # pytest removes only a tmp_path, and the WALs of a row take 250 MB


@pytest.mark.parametrize("program", ["etcd", "kvorum"])
def test_a_full_log_becomes_a_backup_with_etcds_name(program: str, tmp_path: Path, ports: PortBlock) -> None:
    full = "x" * (1 << 20)
    (tmp_path / "member.log").write_text(full)
    row = Row("""--log-outputs=../member.log --enable-log-rotation --log-rotation-config-json='{"maxsize": 1}'""")
    assert serves([etcd_build.program("etcd")] if program == "etcd" else KVORUM, row, tmp_path / "run", ports.base)
    (backup,) = tmp_path.glob("member-????-??-??T??-??-??.???.log")
    assert backup.read_text().startswith(full)
    assert 0 < (tmp_path / "member.log").stat().st_size < len(full)
