"""What a process has loaded from TLS files (`tls_survey` in native/src/tls/tls_files.h).

Two extension modules each have a copy of that C code: the edge, which serves etcd's clients, and the poller, which
polls a process's sockets. So the caller passes the `ffi` and `lib` of one of them.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, NamedTuple

Period = tuple[int, int]


class State(NamedTuple):
    """One set of TLS files as it is loaded. "" and None stand for none. A Period is a validity period in Unix seconds.

    certificate, key, ca, crl: the paths of the files.
    chain: the period of the first to expire of the certificate and its signers in the same file.
    anchor: the period of the trusted CA that this chain leads to.
    trusted: the period of the first to expire of the trusted CAs that have not expired yet.
    unusable, error: the file that cannot be loaded now, and the reason.
    """

    certificate: str
    key: str
    ca: str
    crl: str
    chain: Period | None
    anchor: Period | None
    trusted: Period | None
    unusable: str
    error: str


def survey(ffi: Any, lib: Any) -> list[State]:
    """Load the files that have changed, and describe every set of files."""

    def text(pointer: Any) -> str:
        return "" if pointer == ffi.NULL else str(ffi.string(pointer).decode(errors="replace"))

    def period(found: Any) -> Period | None:
        return (found.begins, found.ends) if found.begins or found.ends else None

    states: list[State] = []
    state = ffi.new("struct tls_state *")
    while lib.tls_survey(len(states), state):
        paths = text(state.config.certificate), text(state.config.key), text(state.config.ca), text(state.config.crl)
        periods = period(state.chain), period(state.anchor), period(state.trusted)
        states.append(State(*paths, *periods, text(state.unusable), text(state.error)))
    return states


def spare(ffi: Any, lib: Any, config: Mapping[str, str | int]) -> object:
    """Load TLS files that no socket uses, so that `survey` describes them too.

    They stay loaded for as long as the caller keeps the returned handle.
    """
    kept = fields(ffi, config)
    files = lib.tls_spare_new(ffi.new("struct tls_config *", kept))
    if files == ffi.NULL:
        raise MemoryError
    return ffi.gc(files, lib.tls_spare_free)


def fields(ffi: Any, config: Mapping[str, str | int]) -> dict[str, Any]:
    """Convert `config` to the cffi initializer of a struct tls_config, in which "" becomes NULL.

    The result owns the memory of the strings, so keep it for as long as the struct is used.
    """
    return {
        name: ffi.new("char[]", os.fsencode(value)) if isinstance(value, str) else value
        for name, value in config.items()
        if value
    }
