"""Lists the components of a tree with their versions and licences."""

from __future__ import annotations

import importlib.metadata
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path

from ops.release.conda import Installed
from ops.release.places import PYTHON, BuildError

_HEAD = """# Components

Paths begin at this file. Some Python packages contain further libraries, such as RocksDB, ZeroMQ and a second OpenSSL,
which their own licence files cover.

| Component | Version | From | Licence | Text |
| --- | --- | --- | --- | --- |
"""


def write(tree: Path, packages: Iterable[Installed]) -> None:
    """Write COMPONENTS.txt. Of `packages`, it lists those that have a file in the tree."""
    used = [one for one in packages if any((tree / name).exists() for name in one.files)]
    rows = [*(row(tree, one) for one in used), *_of_python(tree)]
    (tree / "COMPONENTS.txt").write_text(_HEAD + "".join(rows))


def row(tree: Path, package: Installed) -> str:
    """Also copies the texts of its licences into the tree."""
    place = f"share/licenses/{package.name}"
    for path in package.licences:
        (tree / place).mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, tree / place / path.name)
    return _row(package.name, package.version, "conda-forge", package.licence, place if package.licences else "")


def _of_python(tree: Path) -> Iterator[str]:
    for folder in sorted(tree.glob(f"lib/python{PYTHON}/site-packages/*.dist-info")):
        fields = importlib.metadata.PathDistribution(folder).metadata
        classifiers = [one.rpartition(" :: ")[2] for one in fields.get_all("Classifier", []) if "License ::" in one]
        named = [*fields.get_all("License-Expression", []), *fields.get_all("License", []), " or ".join(classifiers)]
        licence = next((one for one in named if 0 < len(one) < 80), "")  # License may have the whole text
        if not licence and (files := fields.get_all("License-File")):  # it declares only the file
            licence = (folder / "licenses" / files[0]).read_text().strip().splitlines()[0]
        origin = "this release" if fields["Name"] == "kvorum" else "PyPI"
        yield _row(fields["Name"], fields["Version"], origin, licence, str(folder.relative_to(tree)))


def _row(name: str, version: str, origin: str, licence: str, place: str) -> str:
    if not licence:
        raise BuildError(f"{name} {version} declares no licence")
    return f"| {name} | {version} | {origin} | {licence} | {place} |\n"
