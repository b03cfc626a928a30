"""Reads what the programs and libraries of a tree need, and checks that a host with glibc alone can run them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from elftools.elf.dynamic import DynamicSection
from elftools.elf.elffile import ELFFile
from elftools.elf.gnuversions import GNUVerNeedSection

from ops.release.places import GLIBC

OF_GLIBC = re.compile(r"ld-linux[\w-]*\.so\.\d|lib(c|dl|m|pthread|resolv|rt|util)\.so\.\d")


@dataclass(frozen=True)
class Binary:
    """`glibc` is the newest version that its symbols ask for, and `search` its own path for libraries."""

    path: Path
    libraries: tuple[str, ...]
    glibc: tuple[int, ...]
    search: tuple[str, ...]


def below(root: Path) -> Iterator[Binary]:
    for path in sorted(root.rglob("*")):
        if path.is_file() and not path.is_symlink() and (binary := read(path)):
            yield binary


def read(path: Path) -> Binary | None:
    """None unless it is an ELF file."""
    with path.open("rb") as file:
        if file.read(4) != b"\x7fELF":
            return None
        sections = list(ELFFile(file).iter_sections())
        tags: list[Any] = [tag for one in sections if isinstance(one, DynamicSection) for tag in one.iter_tags()]
        needs = (need for one in sections if isinstance(one, GNUVerNeedSection) for need in one.iter_versions())
        names = [version.name for _, versions in needs for version in versions]
    searches = [getattr(tag, name) for tag in tags for name in ("rpath", "runpath") if hasattr(tag, name)]
    return Binary(
        path,
        tuple(tag.needed for tag in tags if hasattr(tag, "needed")),
        max((_version(name) for name in names if name.startswith("GLIBC_")), default=()),
        tuple(entry for search in searches for entry in search.split(":") if entry),
    )


def _version(name: str) -> tuple[int, ...]:
    """A name without a number, such as GLIBC_ABI_DT_RELR, stands for a feature of a recent version."""
    return tuple(map(int, re.findall(r"[0-9]+", name))) or (99,)


def problems(binaries: Iterable[Binary], shipped: set[str]) -> Iterator[str]:
    """`shipped` has the names of the tree's files."""
    for one in binaries:
        if one.glibc[:2] > GLIBC:
            yield f"{one.path} needs glibc {'.'.join(map(str, one.glibc))}"
        for name in one.libraries:
            if name not in shipped and not OF_GLIBC.fullmatch(name):
                yield f"{one.path} needs {name} from the host"
        for entry in one.search:
            if not entry.startswith("$ORIGIN"):
                yield f"{one.path} looks for libraries in {entry}"
