"""Reads --root-password-file. The supervisor reads it once at a start, and passes the hash on
(cluster/apply/auth/root_password.py). No message shows any part of the file, or a path that names no file: it may be
the password."""

from __future__ import annotations

import base64
import os
from typing import BinaryIO

from cluster.config.settings import ConfigError
from kvorum._shared.bounded_read import read_text

BYTES_MAX = 72
"""The maximum length of a password. bcrypt would ignore further bytes."""
FILE_BYTES_MAX = 1 << 16
_DESCRIPTORS = ("/proc/", "/dev/fd/", "/dev/stdin")


def file_text(path: str, label: str) -> str:
    """The text of a file that holds one value, without a byte order mark and final line breaks. `label` names the
    setting. Raises ConfigError."""
    try:
        with open(path, "rb") as file:
            return _text(file, f"{label} {path}")
    except OSError as error:
        shown = path if os.path.lexists(path) else "(not shown, because it could be a password)"
        raise ConfigError(f"{label} {shown}: {error.strerror}") from error


def _text(file: BinaryIO, label: str) -> str:
    try:
        return read_text(file, FILE_BYTES_MAX).rstrip("\r\n")
    except ValueError as error:
        raise ConfigError(f"{label}: {error}") from None


def checked(text: str, label: str) -> bytes:
    """Validate a password, and return it encoded as clients send it. Raises ConfigError."""
    try:
        password = text.encode()
    except UnicodeError:
        raise ConfigError(f"{label}: expected text in UTF-8") from None
    if not text.strip():
        raise ConfigError(f"{label}: the password is empty")
    if set(text) & set("\r\n\0"):
        raise ConfigError(f"{label}: expected only the password, on one line")
    if len(password) > BYTES_MAX:
        raise ConfigError(f"{label}: the password is longer than {BYTES_MAX} bytes, which is bcrypt's limit")
    return password


def read(path: str, label: str = "--root-password-file") -> bytes:
    """The validated password in the file `path`. `label` names the file in messages. Raises ConfigError."""
    return checked(file_text(path, label), f"{label} {path}")


def read_from(file: BinaryIO, label: str) -> bytes:
    """The validated password in an open file. `label` names the file in messages. Raises ConfigError."""
    return checked(_text(file, label), label)


def can_read_again(path: str) -> bool:
    """Whether another process can read the same file at `path`.

    That is not so for a relative path, a file descriptor such as /dev/stdin, or a pipe, which can be read only once.
    """
    return os.path.isabs(path) and not path.startswith(_DESCRIPTORS) and os.path.isfile(path)


def hashed(path: str, cost: int) -> str:
    """The bcrypt hash of the password in the file, in base64. Raises ConfigError."""
    import bcrypt  # most nodes have no such file

    return base64.b64encode(bcrypt.hashpw(read(path), bcrypt.gensalt(cost, prefix=b"2a"))).decode()
