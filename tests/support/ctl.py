"""Runs kvorumctl in the test's own process, with its input and output in memory."""

from __future__ import annotations

import codecs
import io
import sys
from collections.abc import Callable

from kvorum.ctl import main
from tests.kvorum.fake import FakeNode

Start = Callable[..., FakeNode]


class Stream(io.TextIOWrapper):
    """stdin, stdout or stderr in memory."""

    def __init__(self, content: bytes = b"") -> None:
        super().__init__(io.BytesIO(content), encoding="utf-8", errors="surrogateescape")

    def all(self) -> bytes:
        self.flush()
        return self.buffer.getvalue()  # type: ignore[attr-defined]


def ctl(*args: str, stdin: bytes = b"") -> tuple[int, bytes, bytes]:
    """Run a command in this process: exit code, stdout, stderr."""
    out, err, before = Stream(), Stream(), (sys.stdin, sys.stdout, sys.stderr)
    sys.stdin, sys.stdout, sys.stderr = Stream(stdin), out, err
    try:
        code = main.main(list(args))
    finally:
        sys.stdin, sys.stdout, sys.stderr = before
    return int(code), out.all(), err.all()


def argument(word: str) -> str:
    """Decode the escapes of the shell's $'...'."""
    raw = codecs.escape_decode(word.encode())[0]  # type: ignore[attr-defined]
    return raw.decode("utf-8", "surrogateescape")
