"""The TLS settings for etcd. Scripts rely on these differences from kvorum._connections.grpc.dialing:

- The files are read once, at the start. So the key can be encrypted or a pipe, and the files can be deleted afterwards.
- A server's certificate without a DNS name can name its host in the common name.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from kvorum._connections import tls_contexts
from kvorum.core.client_urls import Tls

PIPED_KEY_BYTES_MAX = 16 << 10
"""The largest key that may come from a pipe. It is the smallest capacity of a pipe among Linux and macOS; an RSA key of
16,384 bits has 13 KB."""


class LoadedTls:
    """The TLS contexts for etcd's gRPC and JSON APIs. `ask_passphrase` is called at most once, and only if the key is
    encrypted.

    Raises:
      ValueError: a file is unusable.
    """

    def __init__(self, files: Tls, ask_passphrase: Callable[[], str] = lambda: "") -> None:
        self.files = files
        passphrase = cache(ask_passphrase)
        piped_key = _content_of_pipe(files.key_file)

        def load() -> ssl.SSLContext:
            with _readable(files.key_file, piped_key) as key_file:
                return tls_contexts.from_files(*files._replace(key_file=key_file), passphrase=passphrase)

        # ALPN is a setting of the context, so each protocol needs its own.
        self.json_context = load()
        self.grpc_context = load()
        self.grpc_context.set_alpn_protocols(["h2"])


def _content_of_pipe(path: str) -> bytes | None:
    """Read the pipe at `path` to its end. Returns None if `path` is not a pipe."""
    if not (os.path.exists(path) and Path(path).is_fifo()):
        return None
    try:
        with open(path, "rb") as pipe:
            content = pipe.read(PIPED_KEY_BYTES_MAX + 1)
    except OSError as error:
        raise ValueError(f"--key: {error}") from None
    if len(content) > PIPED_KEY_BYTES_MAX:
        raise ValueError(f"--key: the pipe {path} has more than {PIPED_KEY_BYTES_MAX:,} bytes: name a file")
    return content


@contextmanager
def _readable(path: str, piped: bytes | None) -> Iterator[str]:
    """Yield `path`, or the path of a new pipe that holds `piped`. The ssl module takes a key only by its path."""
    if piped is None:
        yield path
        return
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as pipe:
            pipe.write(piped)
        yield f"/dev/fd/{reader}"
