"""Whether the node runs in kvorum's image, and which of its paths are on volumes."""

from __future__ import annotations

import os
import re
from pathlib import Path

from kvorum._shared.filesystem import exists

IMAGE_MARK = Path("/opt/kvorum/bin/standalone")
"""A program that exists only in kvorum's image (ops/release/image.py), and so identifies it."""
ETCD_HOME = Path("/")
KVORUM_HOME = Path("/var/lib/kvorum")


def in_image() -> bool:
    return exists(IMAGE_MARK)


def is_on_volume(path: Path) -> bool:
    return any(path.resolve().is_relative_to(point) for point in mount_points() if point != ETCD_HOME)


def mount_points() -> list[Path]:
    """The mount points that this process sees. Unlike a comparison of devices, they also show a bind mount from the
    same file system."""
    escaped = (line.split()[4] for line in Path("/proc/self/mountinfo").read_bytes().splitlines())
    points = (re.sub(rb"\\([0-7]{3})", lambda octal: bytes([int(octal[1], 8)]), field) for field in escaped)
    return [Path(os.fsdecode(point)) for point in points]
