"""Commands that kvorumctl prints for the user to run. They reach the same cluster, and contain no secret."""

from __future__ import annotations

import re
import shlex
import sys
from pathlib import Path

import click

from kvorum._shared.printable import printable
from kvorum.ctl.base.options import given_flags

_CONNECTION = (
    "endpoints", "user", "password_file", "cacert", "cert", "key", "insecure_transport", "insecure_skip_tls_verify",
    "curve_server_key", "curve_client_key", "auth_jwt_token",
)  # fmt: skip


def command(*words: str | bytes) -> str:
    """A kvorumctl command line for a shell: `words`, after the connection flags of the running command.

    Settings from the environment still apply in that shell, so they are not repeated.
    """
    return " ".join(map(quoted, [_program(), *_connection_flags(), *words]))


def _program() -> str:
    """The name or path by which the user can run kvorumctl, which may not be in PATH.

    In a package, the launcher bin/kvorumctl runs the script libexec/kvorumctl.
    """
    script = Path(sys.argv[0])
    if script.name != "kvorumctl":
        return "kvorumctl"
    if script.parent.name == "libexec":
        return str(script.parents[1] / "bin/kvorumctl")
    return sys.argv[0]


def _connection_flags() -> list[str]:
    """The connection flags on the running command's command line, without passwords and tokens."""
    given = given_flags(click.get_current_context())
    flags = []
    for name in _CONNECTION:
        if name not in given:
            continue
        value = given[name]
        if name == "endpoints":
            value = ",".join(value)
        elif name == "user" and "password" not in given:  # with --password, a colon is part of the name
            value = value.partition(":")[0]
        elif name == "auth_jwt_token":
            value = "TOKEN"
        elif isinstance(value, bool):
            value = str(value).lower()
        flags.append(f"--{name.replace('_', '-')}={value}")
    return flags


def quoted(word: str | bytes) -> str:
    """Quote a word for a shell. Control characters and invalid UTF-8 get the form $'...' of bash and zsh."""
    raw = word if isinstance(word, bytes) else word.encode(errors="surrogateescape")
    text = raw.decode(errors="surrogateescape")
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + re.sub("'", r"\\'", printable(raw)) + "'"
