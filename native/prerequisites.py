"""Checks for the Python, the C compiler and the headers that the build of a node needs, and says how to get them.

    python -m native.prerequisites            fails with that message if something is missing
    python -m native.prerequisites --debian   prints only the names of the missing Debian packages
    python -m native.prerequisites --python   prints only the kind and version of this Python

setup.py and ops/develop.sh run it before anything is installed, so it uses only the standard library.
It also runs on Pythons that it refuses.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from typing import NamedTuple


class Prerequisite(NamedTuple):
    """A compiler or a header that the build needs, and the Debian and Fedora packages that provide it."""

    name: str
    debian: str
    fedora: str


PYTHON = "3.14"
"""The Python version that runs a node: rocksdict has no package for later ones. ops/python.sh reads this line."""
_VERSION = f"{sys.version_info[0]}.{sys.version_info[1]}"
COMPILER = Prerequisite("a C compiler", "gcc", "gcc")
HEADERS = (
    Prerequisite("stdio.h", "libc6-dev", "glibc-devel"),
    Prerequisite("Python.h", f"python{PYTHON}-dev", f"python{PYTHON}-devel"),
    Prerequisite("nghttp2/nghttp2.h", "libnghttp2-dev", "libnghttp2-devel"),
    Prerequisite("openssl/ssl.h", "libssl-dev", "openssl-devel"),
    Prerequisite("zlib.h", "zlib1g-dev", "zlib-devel"),
)
CLIENT_ALONE = f"""\
The client alone (`import kvorum` and kvorumctl) needs no compiler, and runs on Python {PYTHON} or newer:
    pip install ./ops/client                          in a clone
    pip install "git+URL#subdirectory=ops/client"     from the repository"""


def interpreter() -> str:
    """The kind and version of this Python, such as "Python 3.14".

    Other implementations and free-threaded builds get another name, so that they are refused: they lack CPython's
    stable ABI, which the C parts use.
    """
    if sys.implementation.name != "cpython":
        return f"{sys.implementation.name} {_VERSION}"
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        return f"free-threaded Python {_VERSION}"
    return f"Python {_VERSION}"


def require_python() -> None:
    """Raise SystemExit with instructions unless this Python runs a node."""
    if interpreter() != f"Python {PYTHON}":
        raise SystemExit(
            f"kvorum: a node needs Python {PYTHON}, but this is {interpreter()}.\n"
            f"Install it with your package manager or `uv python install {PYTHON}`, and use its pip:\n"
            f"    python{PYTHON} -m venv ~/kvorum-venv && . ~/kvorum-venv/bin/activate\n"
            f"{CLIENT_ALONE}"
        )


def compiler() -> list[str]:
    """The command of the C compiler that setuptools runs."""
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")


def missing() -> list[Prerequisite]:
    """The prerequisites that this machine lacks. Only a compiler can look for headers, so without one all are
    listed."""
    if shutil.which(compiler()[0]) is None:
        return [COMPILER, *HEADERS]
    flags = shlex.split(f"{os.environ.get('CFLAGS', '')} {os.environ.get('CPPFLAGS', '')}")
    flags += [f"-I{sysconfig.get_path(name)}" for name in ("include", "platinclude")]

    def preprocesses(source: str) -> bool:
        command = [*compiler(), *flags, "-E", "-x", "c", "-"]
        return subprocess.run(command, input=source.encode(), capture_output=True, check=False).returncode == 0

    if not preprocesses(""):
        return [COMPILER, *HEADERS]
    return [header for header in HEADERS if not preprocesses(f"#include <{header.name}>\n")]


def require() -> None:
    """Raise SystemExit with instructions if a node cannot be built on this machine."""
    if not sysconfig.get_platform().startswith("linux"):
        raise SystemExit(f"kvorum: a node runs only on Linux.\n{CLIENT_ALONE}")
    require_python()
    lacking = missing()
    if not lacking:
        return
    if COMPILER in lacking:
        cause = f"the C compiler `{shlex.join(compiler())}` is missing or does not run"
    else:
        cause = f"these headers are missing: {', '.join(one.name for one in lacking)}"
    raise SystemExit(
        f"kvorum: cannot build a node, because {cause}.\n"
        f"    Debian, Ubuntu:  apt-get install {' '.join(one.debian for one in lacking)}\n"
        f"    Fedora, RHEL:    dnf install {' '.join(one.fedora for one in lacking)}\n"
        f"{CLIENT_ALONE}"
    )


if __name__ == "__main__":
    if sys.argv[1:] == ["--debian"]:
        print(*(one.debian for one in missing()))
    elif sys.argv[1:] == ["--python"]:
        print(interpreter())
    else:
        require()
