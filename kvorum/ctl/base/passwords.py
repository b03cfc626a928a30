"""Password prompts, as in etcdctl: the prompt goes to standard output, and a terminal does not echo the input.

Passwords can also be given as flags, where every local user could read them in the process list. They are therefore
removed from the process title soon after startup.
"""

from __future__ import annotations

import getpass
import re
import sys
from collections.abc import Sequence
from typing import NamedTuple

from kvorum.ctl.base import go_format
from kvorum.ctl.base.errors import Exit, Failure, warn

_PASSWORDS = {"--password", "--new-user-password", "--dest-password", "--auth-jwt-token"}
_USERS = {"--user", "--dest-user"}
_FILE_BYTES_MAX = 1 << 16
_NOT_TEXT = "the password is not text in UTF-8"


class User(NamedTuple):
    """Login credentials."""

    name: str
    password: str


def user(name: str, password: str, prompt: str = "Password: ") -> User | None:
    """The credentials from --user and --password. `name` can be NAME:PASSWORD. Prompts for a missing password."""
    if not name:
        return None
    if not password:
        name, colon, password = name.partition(":")
        if not colon:
            password = _ask(prompt)
            if not password:
                warn(f"the password of {name} on standard input is empty")
    return User(name, password)


def from_file(path: str) -> str:
    """The password in a file, without a byte order mark and final line breaks, as a node reads --root-password-file."""
    from kvorum._shared.bounded_read import read_text  # imported lazily to keep startup fast

    try:
        with open(path, "rb") as file:
            password = read_text(file, _FILE_BYTES_MAX).rstrip("\r\n")
    except OSError as error:  # the path is not shown, because it may be the password itself
        raise Failure(Exit.BAD_ARGS, f"--password-file: {error.strerror}") from None
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, f"--password-file {path}: {error}") from None
    if not password:
        raise Failure(Exit.BAD_ARGS, f"--password-file {path}: the password is empty")
    return password


def confirmed(name: str) -> str:
    """Prompt for a new password and its confirmation."""
    password = _ask(f"Password of {name}: ")
    if not password:
        raise Failure(Exit.BAD_ARGS, "empty password")
    if _ask(f"Type password of {name} again for confirmation: ") != password:
        raise Failure(Exit.BAD_ARGS, "given passwords are different")
    return password


def word() -> str:
    """Read a new password: the word on the next line of standard input, as in etcdctl.

    Raises Failure if the line has no word or several, where etcdctl would set an empty or a shortened password.
    """
    words = re.findall(f"[^{go_format.SPACE}]+", _line())
    if not words:
        raise Failure(Exit.BAD_ARGS, "empty password: the first line of standard input has no word")
    if len(words) > 1:
        text = "with --interactive=false, a password cannot contain white space. Omit the flag, and send the line twice"
        raise Failure(Exit.BAD_ARGS, text)
    return str(words[0])


def hide(args: Sequence[str]) -> None:
    """Mask the passwords in the process title, if kvorumctl's arguments contain any."""
    shown = without_passwords(args)
    if shown != [*args]:
        from setproctitle import setproctitle  # imported lazily to keep startup fast

        setproctitle(" ".join(["kvorumctl", *shown]))


def without_passwords(args: Sequence[str]) -> list[str]:
    """The same arguments, with *** for each password. `user add` may have NAME:PASSWORD as an argument."""
    shown: list[str] = []
    before = ""
    adds_user = False
    for arg in args:
        # The flag and its value, from either `--flag=value` or `--flag value`. `before` is the previous word.
        name, equals, value = arg.partition("=") if arg.startswith("--") else (before, "", arg)
        if name in _PASSWORDS and value:
            arg = arg.removesuffix(value) + "***"
        elif (name in _USERS or (adds_user and not equals)) and ":" in value:
            arg = arg.removesuffix(value) + value.partition(":")[0] + ":***"
        before = "" if equals else arg
        shown.append(arg)
        adds_user |= shown[-2:] == ["user", "add"]
    return shown


def _ask(prompt: str) -> str:
    if sys.stdin is not None and sys.stdin.isatty():
        return _typed(prompt)
    print(prompt, flush=True)
    return _line()


def _typed(prompt: str) -> str:
    """The password that is typed at the terminal. Ctrl-D gives an empty one, as in etcdctl."""
    try:
        return getpass.getpass(prompt)
    except EOFError:
        print(file=sys.stderr)  # ends the prompt's line
        return ""
    except UnicodeError:
        print(file=sys.stderr)
        raise Failure(Exit.BAD_ARGS, _NOT_TEXT) from None


def _line() -> str:
    """The next line of standard input, without its line ending."""
    try:
        line = "" if sys.stdin is None else sys.stdin.readline()
        line.encode()  # fails for the escapes of bytes that could not be decoded
    except UnicodeError:
        raise Failure(Exit.BAD_ARGS, _NOT_TEXT) from None
    return line.removesuffix("\n").removesuffix("\r")
