"""Compiles kvorum and the launcher in the build environment, and fetches the wheels of the libraries."""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

from ops.release import conda
from ops.release.places import COMPILER, ENVIRONMENT, GLIBC, HERE, MACHINE, PYTHON, ROOT, WORK, BuildError

STRIP = COMPILER.with_name(COMPILER.name.replace("gcc", "strip"))
_COPY = WORK / "sources"
_SOURCES = (
    *("kvorum", "cluster", "storage", "native", "docs", "ops", "bindings/minimal"),
    *("setup.py", "pyproject.toml", "LICENSE", "*.md"),
)
_OTHER_FOLDERS = {"__pycache__", "ansible", "bench", "build_san", "compiled", "preview"}
_HARDENING = "-fstack-protector-strong -D_FORTIFY_SOURCE=2"
_LINKING = "-s -Wl,--as-needed,-z,relro,-z,now"


def sources() -> Iterator[Path]:
    """The files of the clone that a release depends on, relative to its root."""
    for top in sorted(path for pattern in _SOURCES for path in ROOT.glob(pattern)):
        if top.is_file():
            yield top.relative_to(ROOT)
        for directory, folders, names in os.walk(top):
            folders[:] = sorted(set(folders) - _OTHER_FOLDERS)
            paths = (Path(directory, name).relative_to(ROOT) for name in sorted(names))
            yield from (path for path in paths if path.suffix not in (".so", ".o") and not path.match("native/_*.c"))


def checksum() -> str:
    found = hashlib.sha256(os.environ.get("CFLAGS", "").encode())
    for path in sources():
        found.update(bytes(path) + hashlib.sha256((ROOT / path).read_bytes()).digest())
    return found.hexdigest()


def python(*arguments: str | Path) -> None:
    """Run the build environment's Python in the copy of the sources, with that environment's compiler alone."""
    compiler, libraries = shlex.quote(str(COMPILER)), shlex.quote(f"-L{ENVIRONMENT}/lib")
    unwanted = ("PYTHON", "LD_", "LDFLAGS", "CPATH", "C_INCLUDE_PATH", "LIBRARY_PATH", "KVORUM")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(unwanted)} | {
        "CC": compiler,
        "CFLAGS": f"-O2 {_HARDENING} {os.environ.get('CFLAGS', '')}",
        "CPPFLAGS": shlex.join([f"-isystem{ENVIRONMENT}/include", f"-ffile-prefix-map={WORK}=."]),
        "LDSHARED": f"{compiler} -shared {libraries} {_LINKING}",
        "PIP_ROOT_USER_ACTION": "ignore",
        "PYTHONHASHSEED": "0",
        "PYTHONNOUSERSITE": "1",
    }
    command = [ENVIRONMENT / "bin/python", *arguments]
    if subprocess.run(command, cwd=_COPY, env=environment, stdout=subprocess.DEVNULL, check=False).returncode:
        raise BuildError(f"`python {shlex.join(map(str, arguments))}` has failed")


def wheels() -> list[Path]:
    """Those of kvorum, and of all that it needs."""
    _copy_sources()
    _prepare_environment()
    folder = WORK / "wheels"
    shutil.rmtree(folder, ignore_errors=True)
    python("-m", "native.compile")  # keeps its intermediate files; setup.py takes over the result
    python("-m", "pip", "wheel", "--quiet", "--no-build-isolation", "--no-deps", "--wheel-dir", folder, ".")
    (own,) = folder.iterdir()
    tags = ["linux", "manylinux2014", *(f"manylinux_2_{minor}" for minor in range(5, GLIBC[1] + 1))]
    platforms = [f"--platform={tag}_{MACHINE}" for tag in tags]
    options = ["--quiet", "--only-binary=:all:", f"--python-version={PYTHON}", *platforms, "--dest", str(folder)]
    python("-m", "pip", "download", *options, f"{own}[age,s3]")
    return sorted(folder.iterdir())


def launcher(target: Path) -> None:
    flags = ["-std=gnu23", "-O2", "-Wall", "-Wextra", "-fPIE", "-pie", *_HARDENING.split(), *_LINKING.split()]
    subprocess.run([COMPILER, *flags, HERE / "launcher.c", "-o", target], check=True)


def _copy_sources() -> None:
    """The clone's own build is for another Python, and a node may be using it."""
    wanted = set(sources())
    for path in [path.relative_to(_COPY) for path in _COPY.rglob("*") if path.is_file()]:
        if path not in wanted and path.parts[0] != "build" and path.parts[:2] != ("native", "compiled"):
            (_COPY / path).unlink()
    for path in wanted:
        (_COPY / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / path, _COPY / path)


def _prepare_environment() -> None:
    stamp = ENVIRONMENT / "inputs"
    inputs = (conda.LOCK, ROOT / "ops/constraints.txt", ROOT / "pyproject.toml")
    wanted = str(ENVIRONMENT) + "".join(path.read_text() for path in inputs if path.exists())
    if stamp.exists() and stamp.read_text() == wanted:
        return
    conda.install(ENVIRONMENT, ("runtime", "build"))
    python("-m", "ensurepip")
    needs = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    python("-m", "pip", "install", "--quiet", "--upgrade", "pip", *needs)
    stamp.write_text(wanted)
