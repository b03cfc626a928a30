"""Installs the programs of a Kubernetes cluster from conda-forge below build/, and makes the image of a sandbox."""

from __future__ import annotations

import hashlib
import io
import json
import shutil
import subprocess
import tarfile
from pathlib import Path

from ops.release.places import ARCHITECTURE
from tests import skips
from tests.support import conda, installs
from tests.system.harness.packages import built

PACKAGES = (
    *(f"kubernetes-{part}=1.34.3" for part in ("server", "node", "client")),
    "kubernetes-helm=4",
    "coredns",
    "etcd",
)
SANDBOX_IMAGE = "localhost/pause:1"
PAUSE = """
#include <signal.h>
#include <unistd.h>
int main(void) { signal(SIGTERM, _exit); for (;;) pause(); }
"""


def installed() -> Path:
    """A folder with env/bin/ and sandbox.tar. Skips the test if they cannot be had."""

    def install(home: Path) -> None:
        if not conda.available():
            skips.lacking("micromamba, which installs Kubernetes")
        shutil.rmtree(home / "env", ignore_errors=True)
        try:
            conda.create(home / "env", *PACKAGES)
        except conda.Unavailable as failure:
            skips.lacking(f"Kubernetes from conda-forge: {failure}")
        subprocess.run(["cc", "-static", "-s", "-xc", "-", "-o", home / "pause"], input=PAUSE, text=True, check=True)
        (home / "sandbox.tar").write_bytes(_sandbox_image((home / "pause").read_bytes()))

    return installs.kept("kubernetes", repr((PACKAGES, PAUSE)), install)


def image() -> Path:
    """That of `make image`."""
    path: Path = built("image")
    return path


def _sandbox_image(program: bytes) -> bytes:
    """In the format of `docker save`."""
    layer = _archive({"pause": program})
    config = {
        "architecture": ARCHITECTURE,
        "os": "linux",
        "config": {"Entrypoint": ["/pause"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [SANDBOX_IMAGE], "Layers": ["layer.tar"]}]
    texts = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    return _archive({"layer.tar": layer, **texts})


def _archive(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(content), 0o755
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()
