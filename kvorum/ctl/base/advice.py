"""Commands that kvorumctl prints for the user to run. They reach the same cluster, and contain no secret."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import click

from kvorum._shared.printable import printable
from kvorum.core.client_urls import TLS_SCHEMES
from kvorum.ctl.base.options import Settings, given_flags

_CONNECTION = (
    "endpoints", "user", "password_file", "cacert", "cert", "key", "insecure_transport", "insecure_skip_tls_verify",
    "curve_server_key", "curve_client_key", "auth_jwt_token",
)  # fmt: skip


def command(*words: str | bytes) -> str:
    """A kvorumctl command line for a shell: `words`, after the connection flags of the running command.

    Settings from the environment still apply in that shell, so they are not repeated.
    """
    return " ".join(map(quoted, [_program(), *_connection_flags(), *words]))


def standalone(settings: Settings) -> str:
    """The beginning of a kvorumctl command line that reaches the connected cluster from any shell and directory.

    Unlike command(), it also has the settings from the environment, and absolute paths. The command asks for a
    password, unless that comes from a file. Other secrets have placeholders.
    """
    protocols = settings.protocols
    program = _program()
    endpoints = ",".join(map(protocols.shown, settings.endpoints))
    words = [os.path.abspath(program) if os.sep in program else program, f"--endpoints={endpoints}"]
    files = {"curve-server-key": settings.curve_server_key, "curve-client-key": settings.curve_client_key}
    # As flags, TLS settings would rule out a native port, which they do not as variables.
    if protocols.requires_tls or any(protocols._address(one).startswith(TLS_SCHEMES) for one in settings.endpoints):
        tls = protocols.options.tls
        files |= {"cacert": tls.ca_file, "cert": tls.cert_file, "key": tls.key_file}
        if not tls.verify:
            words.append("--insecure-skip-tls-verify")
        elif protocols.has_tls and not (tls.ca_file or tls.cert_file):
            words.append("--insecure-transport=false")
    words += [f"--{flag}={os.path.abspath(path)}" for flag, path in files.items() if path]
    return " ".join(map(quoted, [*words, *_login_flags(settings)]))


def _login_flags(settings: Settings) -> list[str]:
    if settings.auth_jwt_token:
        return ["--auth-jwt-token=TOKEN"]
    name = settings.user if settings.password else settings.user.partition(":")[0]
    if not name:
        return []
    if ":" in name:  # only with --password is a colon part of the name
        return [f"--user={name}", "--password=PASSWORD"]
    if name == settings.user and not settings.password and os.path.isfile(settings.password_file):
        return [f"--user={name}", f"--password-file={os.path.abspath(settings.password_file)}"]
    return [f"--user={name}"]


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
    return "$'" + "".join(map(_escaped, text)) + "'"


def _escaped(char: str) -> str:
    r"""A character for $'...'. It avoids the form \uNNNN, which a shell reads only in a UTF-8 locale."""
    if char == "'":
        return r"\'"
    raw = char.encode(errors="surrogateescape")
    return printable(raw) if char.isascii() or char.isprintable() else "".join(f"\\x{byte:02x}" for byte in raw)
