"""The end of a key prefix, and a client's keys for CURVE, ZeroMQ's encryption and authentication mechanism.

`kvorum keygen` creates key files, and so do pyzmq and other ZeroMQ libraries. Local sockets (ipc://) need no keys.
"""

from __future__ import annotations

import os
import struct
from typing import NamedTuple

__all__ = ["Curve"]


def prefix_end(prefix: bytes) -> bytes:
    """The range_end for all keys that start with `prefix`: the last byte below 0xff is incremented.

    If there is none, it is b"\\0", the end of the keyspace (etcd clientv3 GetPrefixRangeEnd).
    """
    cut = prefix.rstrip(b"\xff")
    return cut[:-1] + bytes((cut[-1] + 1,)) if cut else b"\0"


class Curve(NamedTuple):
    """Z85-encoded keys. `server` is the cluster's public key; `public` and `secret` are the client's key pair."""

    server: bytes
    public: bytes
    secret: bytes

    @classmethod
    def of(cls, server_key: str | os.PathLike[str] | None, client_key: str | os.PathLike[str] | None) -> Curve | None:
        """Read the cluster's public key and the client's secret one.

        Raises:
          ValueError: only one of the files is given, or one is damaged or has no such key.
          OSError: a file can't be read.
        """
        if not server_key and not client_key:
            return None
        if not server_key or not client_key:
            raise ValueError("CURVE needs two files: the cluster's public key and the client's secret key")
        server, _ = _load(server_key)
        public, secret = _load(client_key)
        if secret is None:
            raise ValueError(f"{os.fspath(client_key)} has no secret key: the file NAME.key_secret is needed")
        return cls(server, public, secret)


def _load(path: str | os.PathLike[str]) -> tuple[bytes, bytes | None]:
    """The public key in a file, and the secret one if it has it."""
    from zmq import curve_public  # imported lazily: most clients do not use CURVE
    from zmq.auth.certs import load_certificate

    damaged = f"{os.fspath(path)} is damaged, or is not a file of CURVE keys"
    try:
        public, secret = load_certificate(path)
    except (ValueError, IndexError):
        raise ValueError(f"{damaged}: it has no public key") from None
    if not all(_is_key(key) for key in (public, secret) if key is not None):
        raise ValueError(f"{damaged}: a key is not 40 characters of Z85")
    if secret is not None and curve_public(secret) != public:
        raise ValueError(f"{damaged}: its two keys do not belong together")
    return public, secret


def _is_key(text: bytes) -> bool:
    from zmq.utils import z85

    try:
        return len(z85.decode(text)) == 32
    except (ValueError, KeyError, struct.error):
        return False
