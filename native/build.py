"""Builds the C parts as cffi modules in API mode: `python -m native.build`, or setup.py through the `_ffi` functions.

A header is read twice: by the compiler, and between its marker comments by cffi's `cdef`. So each function is declared
once, and the compiler checks the declaration that Python uses. The modules are built into native/:
`native._wal`, `native._fast_path`, `native._poller`, `native._edge`.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import shutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from cffi import FFI
from setuptools import Distribution

HERE = Path(__file__).parent
ROOT = HERE.parent
C_FILES = {path.name: path.relative_to(ROOT) for path in sorted(HERE.glob("src/*/*.[ch]"))}
"""The path of each C file below ROOT, by its name. Names are unique, so an #include needs no folder."""
INCLUDE_DIRS = sorted({str(path.parent) for path in C_FILES.values()})
TLS_SOURCES = ("tls_constraints.c", "tls_files.c", "tls_paths.c", "tls_periods.c", "tls_profile.c", "tls_trust.c")
TLS_INSIDE = ("tls_constraints.h", "tls_paths.h", "tls_periods.h", "tls_profile.h", "tls_trust.h")
ZMTP_SOURCES = (
    *TLS_SOURCES,
    *("zmtp.c", "zmtp_chunks.c", "zmtp_curve.c", "zmtp_dial.c", "zmtp_handshake.c", "zmtp_heartbeat.c"),
    *("zmtp_http.c", "zmtp_names.c", "zmtp_origin.c", "zmtp_passing.c", "zmtp_queue.c", "zmtp_read.c", "zmtp_tls.c"),
    "zmtp_write.c",
)
EDGE_SOURCES = (*sorted(path.name for path in HERE.glob("src/edge/edge*.c")), *TLS_SOURCES)
FLAGS = ["-std=gnu2x", "-O2", "-g", "-fwrapv", "-DNDEBUG", "-Wall", "-Wextra", "-fvisibility=hidden", "-pthread"]
"""The flags of the C compiler.

gnu2x is C23, in the spelling that the GCC 12 of Debian 12 accepts too.
They lack -Werror: a newer compiler's warning must not fail an installation. tests/native/test_warnings.py adds it.
-fwrapv and -DNDEBUG are among Python's own flags, which setuptools drops if $CFLAGS is set.
"""


def declarations(header: Path) -> str:
    """The text between the header's marker comments. Raises ValueError if they are missing."""
    found = re.search(r"/\* cdef: begin \*/(.*)/\* cdef: end \*/", header.read_text(encoding="utf-8"), re.DOTALL)
    if found is None:
        raise ValueError(f"{header}: the markers of the cdef part are missing")
    return found[1]


def _module(
    name: str,
    headers: Sequence[str],
    sources: Sequence[str],
    *,
    inside: Sequence[str] = (),
    libraries: Sequence[str] = (),
    more: str = "",
    prelude: str = "",
) -> FFI:
    """The builder of `native._NAME`. Python can use what `headers` declare; the headers `inside` are private to C."""
    ffi = FFI()
    for header in headers:
        ffi.cdef(declarations(ROOT / C_FILES[header]))
    ffi.cdef(more)
    ffi.set_source(
        f"native._{name}",
        prelude + "\n".join(f'#include "{header}"' for header in headers),
        sources=[str(C_FILES[source]) for source in sources],
        include_dirs=INCLUDE_DIRS,
        depends=[str(C_FILES[header]) for header in (*headers, *inside)],
        libraries=list(libraries),
        extra_compile_args=FLAGS,
        extra_link_args=["-pthread"],
    )
    return ffi


def wal_ffi() -> FFI:
    """The builder of `native._wal`: the write-ahead log and its checksum."""
    return _module(
        "wal",
        ["crc32c.h", "wal.h"],
        ["crc32c.c", "wal.c", "wal_append.c", "wal_io.c", "wal_read.c", "wal_writer.c"],
        inside=["wal_format.h", "wal_inside.h", "wal_io.h"],
        more='extern "Python" int wal_hook_python(const struct wal_op *op);',  # for tests that make the disk fail
    )


def fast_path_ffi() -> FFI:
    """The builder of `native._fast_path`: scans a batch, applies its plain puts, and counts its calls."""
    parts = "scanner", "key_cache", "row_encoder", "fast_path", "call_tracker", "call_meter"
    return _module(
        "fast_path",
        [f"{part}.h" for part in parts],
        ["fast_path_python.c", "crc32c.c", *(f"{part}.c" for part in parts)],
        inside=["crc32c.h"],
        prelude="#define PyInit__fast_path fast_path_cffi_module\n",  # fast_path_python.c adds to the module
    )


def poller_ffi() -> FFI:
    """The builder of `native._poller`: a process's ZeroMQ sockets and their poller."""
    return _module(
        "poller",
        ["tls_files.h", "zmtp.h", "poller.h"],
        ["poller.c", "poller_python.c", *ZMTP_SOURCES],
        inside=[
            *TLS_INSIDE,
            *(f"zmtp_{part}.h" for part in ("curve", "dial", "inside", "names", "origin", "queue", "tls")),
        ],
        libraries=["ssl", "crypto", "resolv"],
        prelude="#define PyInit__poller poller_cffi_module\n",  # poller_python.c adds to the module
    )


def edge_ffi() -> FFI:
    """The builder of `native._edge`: HTTP/2, gRPC and TLS, over the system's nghttp2 and OpenSSL."""
    libraries = ["nghttp2", "ssl", "crypto", "resolv", "z"]
    return _module(
        "edge",
        ["tls_files.h", "edge.h", "relay.h", "tls_socket.h"],
        [*EDGE_SOURCES, "relay.c", "tls_socket.c", "zmtp_names.c", "zmtp_origin.c"],
        inside=["edge_inside.h", "poller.h", *TLS_INSIDE, "zmtp_names.h", "zmtp_origin.h"],
        libraries=libraries,
    )


BUILDERS: tuple[Callable[[], FFI], ...] = (wal_ffi, fast_path_ffi, poller_ffi, edge_ffi)


def _output_dir() -> str:
    """The build directory, of which each interpreter has its own. setuptools compares only the times of files, but a
    module also depends on the headers and libraries of the Python that has built it."""
    interpreter = f"{sys.base_prefix} {sys.version}"
    return f"build/lib/{hashlib.sha256(interpreter.encode()).hexdigest()[:16]}"


def main() -> None:
    """Build in place. A new module replaces the old file by a rename, since running processes have the old one
    mapped."""
    with contextlib.chdir(ROOT):
        modules = [builder().distutils_extension("build/cffi") for builder in BUILDERS]
        for module in modules:  # use pip's file name: of two files, Python would load the one without abi3
            module.py_limited_api = True  # type: ignore[attr-defined]
        command = Distribution({"ext_modules": modules}).get_command_obj("build_ext")
        command.build_lib = _output_dir()
        command.build_temp = "build/temp"
        command.ensure_finalized()
        command.run()
        for output in command.get_outputs():
            draft = shutil.copy2(output, HERE / f"{Path(output).name}.new")
            print(Path(draft).replace(HERE / Path(output).name))


if __name__ == "__main__":
    main()
