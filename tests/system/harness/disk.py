"""A cluster whose disks hang or fail when a test says so (by disk.c, compiled here), and small file systems."""

from __future__ import annotations

import contextlib
import errno
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from tests import skips
from tests.system.harness.cluster import REAL_SEGMENTS, Cluster

SHIM = Path(__file__).with_name("disk.c")


def compiled(directory: Path, source: Path = SHIM) -> Path:
    """A shared library in `directory`, for LD_PRELOAD."""
    library = directory / f"{source.stem}.so"
    subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-o", library, source, "-ldl", "-lpthread"], check=True)
    return library


class Disks(Cluster):
    """`block` and `fail` apply to files whose path contains `part`: "/wal/" or "/store/"."""

    library: Path

    def start(self, node: int, **options: object) -> None:  # type: ignore[override]
        self.directory.mkdir(parents=True, exist_ok=True)
        if not hasattr(self, "library"):
            self.library = compiled(self.directory)
        super().start(node, LD_PRELOAD=str(self.library), TEST_DISK=str(self._control_file(node)), **options)  # type: ignore[arg-type]

    def block(self, node: int, part: str) -> None:
        """Let syncs hang until `heal`."""
        self._control(node, f"block {part}")

    def slow(self, node: int, part: str, milliseconds: int) -> None:
        """Delay syncs until `heal`."""
        self._control(node, f"slow {part} {milliseconds}")

    def fail(self, node: int, part: str, nth: int) -> None:
        """Let only the `nth` sync of a process fail, counted from its start."""
        self._control(node, f"fail {part} {nth}")

    def fail_write(self, node: int, part: str, nth: int) -> None:
        """The same for writes. Half of the data is written."""
        self._control(node, f"write {part} {nth}")

    def lack_space(self, node: int, part: str) -> None:
        """Let syncs fail with ENOSPC until `heal`."""
        self._control(node, f"full {part}")

    def heal(self, node: int) -> None:
        self._control(node, "")

    def _control_file(self, node: int) -> Path:
        return self.directory / f"disk.{node}"

    def _control(self, node: int, text: str) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        new = self._control_file(node).with_suffix(".new")
        new.write_text(text)
        new.rename(self._control_file(node))


@contextlib.contextmanager
def small_disk(directory: Path, mebibytes: int, file_system: str = "tmpfs", *options: str) -> Iterator[Path]:
    """Mount a file system of this size at `directory`, with these mount options. Skips the test if that is not
    possible. Nodes that start in the block have WAL segments of the real size."""
    directory.mkdir(parents=True)
    with tempfile.NamedTemporaryFile(dir=directory.parent) as image:  # the loop device keeps it until the unmount
        if file_system == "tmpfs":
            source, options = "none", (f"size={mebibytes}m", *options)
        else:
            source, options = image.name, ("loop", *options)
            image.truncate(mebibytes << 20)
            subprocess.run([skips.program(f"mkfs.{file_system}"), "-q", source], capture_output=True, check=True)
        mount = ["mount", "-t", file_system, "-o", ",".join(options), source, str(directory)]
        if os.geteuid() != 0 or subprocess.run(mount, capture_output=True, check=False).returncode:
            skips.lacking(f"the right to mount {file_system}")
    try:
        directory.chmod(0o700)
        with mock.patch.dict(os.environ, REAL_SEGMENTS):
            yield directory
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


def fill(directory: Path, but: int = 0) -> Path:
    """Fill the file system of `directory`, except `but` bytes. Returns the file."""
    ballast = directory / "ballast"
    with open(ballast, "wb") as file:
        size = 0
        for _ in range(1000):  # in steps, because a node takes some of the space meanwhile
            found = os.statvfs(directory)
            left = found.f_bavail * found.f_frsize - but
            if left <= 0:
                return ballast
            step = max(4096, left // 8192 * 4096)
            try:
                os.posix_fallocate(file.fileno(), size, step)
                size += step
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
    raise AssertionError(f"{directory} does not fill up")
