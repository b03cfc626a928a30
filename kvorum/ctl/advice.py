"""Commands that kvorumctl prints for the user to run. They reach the same cluster, and contain no secret."""

from __future__ import annotations

import re
import shlex
import sys

import click

from kvorum._shared.printable import printable
from kvorum.ctl.options import given_flags

_CONNECTION = (
    "endpoints", "user", "password_file", "cacert", "cert", "key", "insecure_transport", "insecure_skip_tls_verify",
    "curve_server_key", "curve_client_key", "auth_jwt_token",
)  # fmt: skip


def command(*words: str | bytes) -> str:
    """The command line for a shell. Settings from the environment still apply there, so they are not repeated."""
    program = sys.argv[0] if sys.argv[0].endswith("kvorumctl") else "kvorumctl"
    return " ".join(map(quoted, [program, *_connection_flags(), *words]))


def _connection_flags() -> list[str]:
    given = given_flags(click.get_current_context())
    flags = []
    for name in _CONNECTION:
        if name not in given:
            continue
        value = given[name]
        if name == "endpoints":
            value = ",".join(value)
        elif name == "user" and "password" not in given:
            value = value.partition(":")[0]
        elif name == "auth_jwt_token":
            value = "TOKEN"
        elif isinstance(value, bool):
            value = str(value).lower()
        flags.append(f"--{name.replace('_', '-')}={value}")
    return flags


def quoted(word: str | bytes) -> str:
    """Control characters and invalid UTF-8 get the form $'...', which bash and zsh understand."""
    raw = word if isinstance(word, bytes) else word.encode(errors="surrogateescape")
    text = raw.decode(errors="surrogateescape")
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + re.sub("'", r"\\'", printable(raw)) + "'"
