"""The recorded data of the releases: tests/releases/COMMIT/NAME.tar.xz, which record_data.py writes.

A WAL segment is stored without the zeros at its end, and `unpack` can add them again.
"""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
FIRST = "03e358d"
RELEASES = sorted(path.parent.name for path in HERE.glob("*/data.json"))
BEFORE_SESSIONS = (FIRST, "89e0005")
WITH_SESSIONS = [release for release in RELEASES if release not in BEFORE_SESSIONS]
"""The releases from 0.2.0 (c5716aa) on. They also have store format 5, backup archives, and Node and Java clients."""
WITH_PLAYBOOK = [release for release in WITH_SESSIONS if release != "c5716aa"]
"""The releases from 0.3.0 (0f06326) on."""
LEFT_OUT = ("LOG", "LOG.old.*", "pids.json", "*.spare", "spare.tmp", "reserve", "high-water")
"""They name paths, processes or the boot of the machine, or are large and have no content."""
_CAPACITY = slice(12, 16)


def pack(directory: Path, archive: Path, forbidden: list[bytes]) -> None:
    """`forbidden`: texts that no file may contain."""
    with tarfile.open(archive, "w:xz", preset=9) as tar:
        for path in sorted(directory.rglob("*")):
            if path.is_file() and path.parent != directory and not any(map(path.match, LEFT_OUT)):
                content = path.read_bytes()
                if path.suffix == ".wal":
                    content = content[: len(content.rstrip(b"\0")) + 512]  # the last record may end with zeros
                assert not any(text in content for text in forbidden), f"{path} names this machine"
                member = tarfile.TarInfo(str(path.relative_to(directory)))
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))


def unpack(release: str, name: str, directory: Path, *, whole_segments: bool = True) -> None:
    with tarfile.open(HERE / release / f"{name}.tar.xz") as tar:
        for member in tar:
            path, content = directory / member.name, tar.extractfile(member).read()
            path.parent.mkdir(0o700, parents=True, exist_ok=True)
            with open(path, "wb") as file:
                file.write(content)
                if path.suffix == ".wal" and whole_segments:
                    file.truncate(int.from_bytes(content[_CAPACITY], "little"))


def expected(release: str, name: str) -> Any:
    """What the release itself has reported about the archive."""
    return json.loads((HERE / release / "data.json").read_text())[name]


def files(directory: Path) -> dict[str, bytes]:
    """The content of all files below a directory, without the zeros at the ends of segments."""
    found = {str(path.relative_to(directory)): path for path in directory.rglob("*") if path.is_file()}
    return {name: path.read_bytes().rstrip(b"\0" if path.suffix == ".wal" else b"") for name, path in found.items()}
