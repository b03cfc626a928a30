"""The setuptools script that native/compile.py runs in a subprocess, in the root of the sources.

    python -P native/mypyc_setup.py GROUPS WORK_DIR SETUPTOOLS_ARGUMENTS...

GROUPS is JSON: [[library name, [source paths]], ...]. WORK_DIR holds the intermediate files. -P keeps native/
off the import path, where its modules could shadow others.

The build uses neither strict typing nor -Werror: strictness is for development, and a newer library or C compiler must
not make an installation fail.
"""

from __future__ import annotations

import gc
import json
import os
import shlex
import sys
from pathlib import Path

from mypyc.build import mypycify
from setuptools import setup

MYPY_OPTIONS = ("--config-file=", "--ignore-missing-imports", "--follow-imports=silent")
PYTHON_FLAGS = ("-fwrapv", "-DNDEBUG")
"""Those of Python's own C flags that change the meaning of the code. setuptools drops them if $CFLAGS is set."""
LIBRARY_FLAGS = ("-fvisibility=hidden", "-fno-plt", "-Wno-misleading-indentation")
"""The C flags for the library of each group. The first two make calls direct. The third turns off a check that is slow
in GCC for such long files."""
COLD_FUNCTIONS = (
    "CPy_AddTraceback",
    "CPy_AttributeError",
    "CPy_TypeError",
    "CPy_TypeErrorTraceback",
    "PyErr_SetString",
)
"""The error-handling functions that are declared cold. Most of the generated C handles errors, and the compiler then
moves that code away from the rest, so that a request touches fewer pages of code."""


def write_cold_header(path: Path) -> None:
    declarations = "".join(f"__attribute__((cold)) __typeof__({name}) {name};\n" for name in COLD_FUNCTIONS)
    path.write_text(f"#include <CPy.h>\n{declarations}", encoding="utf-8")


def main() -> None:
    gc.disable()  # mypyc keeps nearly all its objects
    groups, work_dir, *arguments = sys.argv[1:]
    libraries = [(paths, name) for name, paths in json.loads(groups)]
    sources = [path for paths, _ in libraries for path in paths]
    extensions = mypycify(
        [*MYPY_OPTIONS, f"--cache-dir={work_dir}/cache", *sources],
        opt_level="1",
        debug_level="0",
        separate=libraries,
        target_dir=f"{work_dir}/c",
    )
    cold_header = Path(work_dir, "cold.h")
    write_cold_header(cold_header)
    for extension in extensions:
        flags = [*PYTHON_FLAGS, *(flag for flag in extension.extra_compile_args if flag != "-Werror")]
        if extension.name.endswith("__mypyc"):
            flags += ["-include", str(cold_header), *LIBRARY_FLAGS]
        # $CFLAGS comes last, so that CFLAGS=-O0 gives a quick build, and -O2 that of packages and benchmarks.
        extension.extra_compile_args = [*flags, *shlex.split(os.environ.get("CFLAGS", ""))]
    extensions.sort(key=lambda each: -sum(map(os.path.getsize, each.sources)))  # so that all cores end together
    setup(name="compiled", packages=[], ext_modules=extensions, script_args=arguments)


if __name__ == "__main__":
    main()
