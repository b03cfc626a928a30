"""Runs a release from the repository's history: for the rolling upgrade, and to record its data."""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import sys
from pathlib import Path

from tests import skips
from tests.system.harness.cluster import ROOT, Cluster

NEWEST = "99a9b62319f68460150249684fc9435302494447"
"""The newest release, 0.8.0."""
BEFORE_NEWEST = "84e5083ff4e26b7da0912501199352ff64cca978"
"""Release 0.7.0, the last one from which a rolling upgrade cannot start."""
BEFORE_OFFERS = "8bf6f1f22d3846c2a983229b39c1e37e76ad432d"
"""Release 0.6.0, the last one whose members send each other no offers, reconnection notices or identity."""
BEFORE_COMPRESSION = "ccb17c05987bc38311eae86ef650ad58283848b5"
"""Release 0.5.0, the last one without store format 7 and the summed HashKV."""
BEFORE_RETURN_PATHS = "d3921b8707c985b21a9ff41f0f94a75463d34556"
"""Release 0.4.0, the last one whose members have one connection to each peer, and only send on it."""
BEFORE_ARCHIVE = "0f063264dcc412579808615984d03754deb42706"
"""Release 0.3.0, the last one whose packages use the host's Python and libraries."""
BEFORE_FORMAT_6 = "c5716aa75f048b0c939b3d10b935dc2af08311a5"
"""Release 0.2.0, the last one whose references to large values have no metadata."""
BEFORE_SESSIONS = "89e00058a2d1ab50b08ad6b61ac1be733382187d"
"""The last release without client sessions, the journal and store format 5."""
FIRST = "03e358de4a363df8192f7312fe55af709e5f7ce6"
"""Early 0.1.0, which speaks another peer protocol, and whose data needs a migration."""
VERSIONS = {NEWEST: "0.8.0"}
"""The release whose packages, chart and clients the tests upgrade."""

BUILD = """
from native import build
build.FLAGS[:] = [flag for flag in build.FLAGS if flag != "-Werror"] + ["-O0", "-g0"]
build.main()
"""
"""A newer compiler may warn about old code. Without optimization the build takes a fraction of the time."""
PIDFD_OPEN = """
import ctypes, os

def pidfd_open(pid):
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return descriptor

vars(os).setdefault("pidfd_open", pidfd_open)
"""
"""The sitecustomize.py of BEFORE_SESSIONS. That release needs os.pidfd_open, which conda-forge's Python lacks."""


def _is_in_history(commit: str) -> bool:
    """False in a shallow clone, in an unpacked archive, and without git."""
    command = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
    return bool(shutil.which("git")) and not subprocess.run(command, cwd=ROOT, capture_output=True).returncode


def _require(commit: str) -> None:
    if not _is_in_history(commit):
        skips.lacking(f"commit {commit[:7]} in its copy of the repository: `git fetch --unshallow`")


def extract(commit: str, tree: Path, *paths: str) -> None:
    """Write the commit's files into `tree`: all, or those of git's pathspecs. Skips the test if it is missing."""
    _require(commit)
    tree.mkdir(exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit, *paths], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=tree, check=True, input=archive)


def built(commit: str) -> Path:
    """The sources of the commit with their C modules, without mypyc. They are built once, and kept in build/releases/.
    Skips the test if the commit is missing."""
    _require(commit)
    tree = ROOT / "build" / "releases" / f"{commit[:7]}-{sys.implementation.cache_tag}"
    tree.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{tree}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not tree.exists():
            draft = Path(f"{tree}.draft")
            shutil.rmtree(draft, ignore_errors=True)
            extract(commit, draft, ":!tests")
            done = subprocess.run([sys.executable, "-c", BUILD], cwd=draft, capture_output=True, text=True)
            assert not done.returncode, f"cannot build {commit}:\n{done.stderr[-3000:]}"
            if commit == BEFORE_SESSIONS:
                (draft / "sitecustomize.py").write_text(PIDFD_OPEN)
            draft.rename(tree)
    return tree


def python(tree: Path) -> list[str]:
    """The command for a Python that imports kvorum from `tree`."""
    return ["env", f"PYTHONPATH={tree}", sys.executable, "-P"]


class Versions(Cluster):
    """Nodes start from the sources in `source`."""

    source = ROOT

    def command(self, node: int, arguments: list[str]) -> list[str]:
        module = "cluster.cli" if (self.source / "cluster" / "cli.py").exists() else "cluster.cli.main"
        return [*python(self.source), "-m", module, *arguments]
