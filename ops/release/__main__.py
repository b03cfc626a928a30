"""`python -m ops.release dist|image|lock`. The first two print the path of the file that they have made."""

from __future__ import annotations

import fcntl
import sys
from pathlib import Path

from ops.release import compiling, conda, image, tarball, tree
from ops.release.places import ARCHITECTURE, PACKAGES, TREE, WORK, BuildError

_ARCHIVES, _IMAGES = "kvorum-*.tar.gz", "kvorum-*.oci.tar"


def _name() -> str:
    return f"kvorum-{tree.description()['version']}-linux-{ARCHITECTURE}"


def _dist() -> Path:
    """Unchanged sources keep their archive, so that the playbook finds nothing to upgrade."""
    stamp, sources = WORK / "built-from", compiling.checksum()
    if not stamp.exists() or stamp.read_text() != sources:
        print("kvorum: building the release, which takes a few minutes", file=sys.stderr)
        for path in (stamp, *PACKAGES.glob(_ARCHIVES), *PACKAGES.glob(_IMAGES)):
            path.unlink(missing_ok=True)
        tree.build()
        stamp.write_text(sources)
    target = PACKAGES / f"{_name()}.tar.gz"
    if not target.exists():
        tarball.write(TREE, target, _name())
    return target


def _image() -> Path:
    _dist()
    target = PACKAGES / f"{_name()}.oci.tar"
    if not target.exists():
        image.write(target)
    return target


def _lock() -> Path:
    conda.write_lock()
    return conda.LOCK


def main(what: str) -> None:
    for directory in (WORK, PACKAGES):
        directory.mkdir(parents=True, exist_ok=True)
    with (WORK / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            print({"dist": _dist, "image": _image, "lock": _lock}[what]())
        except BuildError as error:
            sys.exit(f"kvorum: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
