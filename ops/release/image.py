"""Makes an OCI image of one layer from the release tree and the glibc that it was compiled against.

The image has no entry point, like etcd's, so a command such as `etcd --name a` replaces the default. The file is an OCI
layout that also has Docker's manifest.json, so both `podman load` and `docker load` read it.

The working directory is the volume. etcd's commands change to /, and a node finds data in both
(cluster/datadir/places.py).
"""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import shutil
import time
from pathlib import Path
from typing import Any

from ops.release import binaries, components, conda, tarball, tree
from ops.release.places import ARCHITECTURE, ENVIRONMENT, MACHINE, TREE, WORK

_HOME, _DATA = "opt/kvorum", "var/lib/kvorum"
_SYSROOT = ENVIRONMENT / f"{MACHINE}-conda-linux-gnu/sysroot"
_NAME_SERVICES = ("libnss_files.so.2", "libnss_dns.so.2")
_COMMANDS = ("kvorum", "kvorumctl", "etcd", "etcdctl", "etcdutl")
_PROGRAMS = {
    **{name: f"{name}.py" for name in ("etcd", "standalone", "healthcheck")},
    **dict.fromkeys(("etcdctl", "etcdutl"), "etcd_tools.py"),
}
"""Only the image has these. On a host, they would shadow etcd's programs."""
_BITNAMI = {
    "scripts/etcd/run.sh": "standalone",
    "scripts/etcd/healthcheck.sh": "healthcheck",
    **{f"etcd/bin/{name}": name for name in ("etcd", "etcdctl", "etcdutl")},
}
"""The programs that Compose files for Bitnami's image name by their paths in /opt/bitnami."""
_TEXTS = {
    "etc/passwd": f"root:x:0:0::/{_DATA}:/sbin/nologin\nnonroot:x:65532:65532::/{_DATA}:/sbin/nologin\n",
    "etc/group": "root:x:0:\nnonroot:x:65532:\n",
    "etc/host.conf": "multi on\n",  # otherwise a name has only the address of its first line in /etc/hosts
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
}
_MEDIA = "application/vnd.oci.image"


def write(target: Path) -> None:
    root, layout = WORK / "image/root", WORK / "image/layout"
    shutil.rmtree(root.parent, ignore_errors=True)
    _assemble(root)
    (layout / "blobs/sha256").mkdir(parents=True)
    packed, version = root.with_name("layer.tar.gz"), tree.description()["version"]
    tarball.write(root, packed, shared=("tmp", _DATA))
    with gzip.open(packed) as file:
        unpacked = hashlib.file_digest(file, "sha256").hexdigest()
    layer = _blob(layout, "layer.v1.tar+gzip", packed.read_bytes())
    config = _blob(layout, "config.v1+json", _json(_config(version, unpacked)))
    parts = {"schemaVersion": 2, "mediaType": f"{_MEDIA}.manifest.v1+json", "config": config, "layers": [layer]}
    manifest = _blob(layout, "manifest.v1+json", _json(parts))
    tags = [f"localhost/kvorum:{tag}" for tag in (version, "latest")]
    config_path, layer_path = (f"blobs/{one['digest'].replace(':', '/')}" for one in (config, layer))
    for name, content in {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [manifest | {"annotations": _names(tag)} for tag in tags]},
        "manifest.json": [{"Config": config_path, "RepoTags": tags, "Layers": [layer_path]}],
    }.items():
        (layout / name).write_bytes(_json(content))
    tarball.write(layout, target)
    shutil.rmtree(root.parent)


def _assemble(root: Path) -> None:
    home = root / _HOME
    shutil.copytree(TREE, home, symlinks=True)
    for name, script in _PROGRAMS.items():
        tree.add_program(home, name, script)
    for name in ("etc/ssl/certs", "lib64", "tmp", "usr/local/bin", _DATA):
        (root / name).mkdir(parents=True)
    for name, text in _TEXTS.items():
        (root / name).write_text(text)
    for name in _COMMANDS:
        (root / "usr/local/bin" / name).symlink_to(f"/{_HOME}/bin/{name}")
    for name, program in _BITNAMI.items():
        link = root / "opt/bitnami" / name
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(f"/{_HOME}/bin/{program}")
    (root / "lib").symlink_to("lib64")
    for path in (_SYSROOT / "lib64").iterdir():
        if binaries.OF_GLIBC.fullmatch(path.name) or path.name in _NAME_SERVICES:
            shutil.copy(path, root / "lib64")
    shutil.copy(ENVIRONMENT / "ssl/cacert.pem", root / "etc/ssl/certs/ca-certificates.crt")
    added = [one for one in conda.installed(ENVIRONMENT) if one.name.startswith(("sysroot", "ca-certificates"))]
    with (home / "COMPONENTS.txt").open("a") as file:
        file.writelines(components.row(home, one) for one in added)


def _config(version: str, layer: str) -> dict[str, Any]:
    """The default user is root, as in etcd's image: kubeadm's directories and keys belong to root."""
    labels = {"title": "kvorum", "version": version, "licenses": "Apache-2.0"}
    return {
        "created": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))),
        "architecture": ARCHITECTURE,
        "os": "linux",
        "config": {
            "Cmd": [f"/{_HOME}/bin/standalone"],
            "Env": ["PATH=/usr/local/bin"],
            "WorkingDir": f"/{_DATA}",
            "Volumes": {f"/{_DATA}": {}},
            "ExposedPorts": {f"{port}/tcp": {} for port in (2379, 2380, 2381)},
            "Labels": {f"org.opencontainers.image.{name}": value for name, value in labels.items()},
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{layer}"]},
    }


def _names(tag: str) -> dict[str, str]:
    return {"io.containerd.image.name": tag, "org.opencontainers.image.ref.name": tag.rpartition(":")[2]}


def _json(content: object) -> bytes:
    return json.dumps(content, sort_keys=True).encode()


def _blob(layout: Path, kind: str, content: bytes) -> dict[str, Any]:
    """Store the content, and return its descriptor."""
    digest = hashlib.sha256(content).hexdigest()
    (layout / "blobs/sha256" / digest).write_bytes(content)
    return {"mediaType": f"{_MEDIA}.{kind}", "digest": f"sha256:{digest}", "size": len(content)}
