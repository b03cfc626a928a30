"""Builds etcd 3.7's programs from source into build/, once for all runs of the tests. Only soak tests may use this.

    subprocess.run([etcd_build.program("etcdctl"), "version"])

etcd_module/go.mod pins the versions. The first build downloads them and takes minutes. Without Go the test is skipped.
Change them with `go get`, not `go mod tidy`: no source file imports the test suite, so tidy would remove it.
For the older etcd that the other tests use, see tests/support/etcds.py.
"""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal
from urllib.parse import quote

from tests.support import installs
from tests.system.realclients import go_programs

MODULE = Path(__file__).parent / "etcd_module"
PACKAGES = {
    "etcd": "go.etcd.io/etcd/server/v3",
    "etcdctl": "go.etcd.io/etcd/etcdctl/v3",
    "etcdutl": "go.etcd.io/etcd/etcdutl/v3",
}
COMMON_TESTS = "go.etcd.io/etcd/tests/v3/common"


def program(name: Literal["etcd", "etcdctl", "etcdutl"]) -> str:
    """The path of one of etcd's programs."""
    return _built(name, ["build", PACKAGES[name]])


def programs() -> None:
    for name in PACKAGES:
        program(name)


def check_once(name: str, inputs: Sequence[str], check: Callable[[], None]) -> None:
    """Run a check of etcd's own behaviour, unless it has passed in this clone with the same version of etcd and the
    same content of the files `inputs`."""
    digest = hashlib.sha256(b"".join(Path(path).read_bytes() for path in (MODULE / "go.mod", *inputs))).hexdigest()
    installs.kept(f"etcd-3.7/checks/{quote(name, safe='')}", digest, lambda _: check())


def common_tests() -> tuple[str, Path]:
    """The program with etcd's package `tests/common`, built to start real processes, and the folder to run it in."""
    find = [go_programs.compiler(), "list", "-f", "{{.Dir}}", COMMON_TESTS]
    source = subprocess.run(find, cwd=MODULE, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    return _built("common.test", ["test", "-c", "-tags", "e2e", COMMON_TESTS]), Path(source)


def _built(name: str, command: list[str]) -> str:
    """The path of the output of `go command`. It is built again when the command or a pinned version changes."""
    go = go_programs.compiler()
    verb, *arguments = command
    pins = hashlib.sha256((MODULE / "go.mod").read_bytes()).hexdigest()

    def install(home: Path) -> None:
        subprocess.run([go, verb, "-o", home / name, *arguments], cwd=MODULE, check=True)

    return str(installs.kept(f"etcd-3.7/{name}", repr((command, pins)), install) / name)
