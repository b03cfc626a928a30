"""The end of a key prefix, and a client's keys for CURVE, ZeroMQ's encryption and authentication mechanism.

`kvorum keygen` creates key files, and so do pyzmq and other ZeroMQ libraries. Local sockets (ipc://) need no keys.
A client reads its files again for each connection, so keys can be rotated while it runs. Keys from memory have
arguments of their own, because a path can be valid Z85.

A node that restricts etcd's API generates a *node key*: one key pair that both ends use, in a file that only the node's
user can read (cluster/config/exposure.py). A client finds it without configuration:

    Hello without CURVE ──▶ an error with a Referral ──▶ read the file that it names ──▶ connect again, with CURVE

The first Hello has no token or password, and CURVE proves that both ends have the key without revealing it. So an
impostor on the port learns nothing about the key, whichever file it names.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import pathlib
import re
import stat
from collections.abc import Callable
from typing import NamedTuple

from kvorum._shared import host_port, key_text
from kvorum._shared.key_paths import check_key_path

__all__ = ["Curve"]

NODE_KEY_NAME = "kvorum-native.key"
NODE_KEY_BYTES_MAX = 1024
_REFERRAL = re.compile(rb"\((?:endpoint=(tcp://[!-~]+) member=([0-9a-f]{1,16}) ?)?(?:key=(/[^\0]+))?\)\Z")


def prefix_end(prefix: bytes) -> bytes:
    """The range_end for all keys that start with `prefix`: the last byte below 0xff is incremented.

    If there is none, it is b"\\0", the end of the keyspace (etcd clientv3 GetPrefixRangeEnd).
    """
    cut = prefix.rstrip(b"\xff")
    return cut[:-1] + bytes((cut[-1] + 1,)) if cut else b"\0"


class Curve(NamedTuple):
    """A client's CURVE keys, in Z85: the cluster's public key (`server`) and its own pair (`public`, `secret`)."""

    server: bytes
    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"Curve(server={self.server!r}, public={self.public!r}, secret=...)"

    @classmethod
    def of(cls, server_key: str | os.PathLike[str] | None, client_key: str | os.PathLike[str] | None) -> Curve | None:
        """Read the cluster's public key and the client's secret one.

        Raises:
          ValueError: only one of the files is given, a path is empty, or a file is damaged or has no such key.
          OSError: a file can't be read.
        """
        if server_key is None and client_key is None:
            return None
        if server_key is None or client_key is None:
            raise ValueError("CURVE needs two files: the cluster's public key and the client's secret key")
        check_key_path("the cluster's CURVE key", server_key)
        check_key_path("the client's CURVE key", client_key)
        return cls(_load_public(server_key), *_load_pair(client_key))


class Referral(NamedTuple):
    """A suffix of a node's error text that tells a local client how to connect (docs/internals/protocol.md).

    `endpoint` is the native address of member `member_id`, or "" for the address that the client has dialed. `key_file`
    is the path of the node key, or "" if the client needs none.
    """

    endpoint: str = ""
    member_id: int = 0
    key_file: str = ""

    def encode(self) -> bytes:
        parts = [f"endpoint={self.endpoint} member={self.member_id:x}"] if self.endpoint else []
        parts += [f"key={self.key_file}"] if self.key_file else []
        return os.fsencode(f"({' '.join(parts)})")

    @classmethod
    def find(cls, error: bytes) -> Referral | None:
        found = _REFERRAL.search(error[-8192:])
        if found is None or not any(found.groups()):
            return None
        endpoint, member, key_file = found.groups(b"")
        return cls(endpoint.decode(), int(member or b"0", 16), os.fsdecode(key_file))


def read_node_key(path: str) -> tuple[Curve, int] | None:
    """The node key in this file, and the file's owner. None if this process cannot read one there.

    An unauthenticated peer has chosen `path`. So only a small, regular file with the expected name is read.
    """
    if os.path.basename(path) != NODE_KEY_NAME:
        return None
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            status = os.fstat(file.fileno())
            text = file.read(NODE_KEY_BYTES_MAX) if stat.S_ISREG(status.st_mode) else b""
    except OSError:
        return None
    keys = re.search(rb'public-key = "(.{40})"\s+secret-key = "(.{40})"', text)
    if keys is None or not all(map(key_text.is_key, keys.groups())):
        return None
    return Curve(keys[1], keys[1], keys[2]), status.st_uid


def is_loopback(address: str) -> bool:
    """Whether the host of "scheme://host:port" is localhost or a loopback address."""
    host = host_port.split(address).host
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class Keyring:
    """The CURVE keys of one client, which its transports share. The arguments and errors are those of Curve.of,
    except that "" stands for a flag of kvorumctl that was not given.

    Once a client has used a node key, and as long as that file exists, it accepts neither a loopback peer without a key
    nor a key file that another account owns. Otherwise a process that takes the port while the node restarts would
    receive the client's password and writes.
    """

    def __init__(
        self, server_key: str | os.PathLike[str] | None = None, client_key: str | os.PathLike[str] | None = None
    ) -> None:
        self.given = Curve.of(server_key or None, client_key or None)
        """The keys that the program has given. Those from files are as of the last time that the files were usable."""
        self.found: Curve | None = None
        """The node key of the node that has last responded to Hello, if no keys are given. Watches use it too."""
        self._files = (_absolute(server_key), _absolute(client_key))
        self._used_file = ""

    @classmethod
    def of_arguments(
        cls,
        server_key: str | os.PathLike[str] | None,
        client_key: str | os.PathLike[str] | None,
        server_data: str | bytes | None = None,
        client_data: str | bytes | None = None,
    ) -> Keyring:
        """The keys for the arguments of a Python client. An empty one is refused: it must not turn CURVE off."""
        server = _read_argument("curve_server_key", server_key, server_data, _load_public, key_text.public_key_of)
        pair = _read_argument("curve_client_key", client_key, client_data, _load_pair, key_text.pair_of)
        keyring = cls()
        if server is not None and pair is not None:
            keyring.given = Curve(server, *pair)
            keyring._files = (_absolute(server_key), _absolute(client_key))
        elif server is not None or pair is not None:
            raise ValueError("CURVE needs two keys: the cluster's public key and the client's secret key")
        return keyring

    def adopt(self, other: Keyring) -> None:
        """Continue with the keys of another client, even if their files are unusable now."""
        self.given = other.given
        self.found = other.found
        self._files = other._files
        self._used_file = other._used_file

    def reread(self) -> Curve | None:
        """Reload the key files that the program has named, and update and return `given`.

        For a file that is missing or half written, the previous key is kept.
        """
        keys = self.given
        server_file, client_file = self._files
        if keys is not None and server_file is not None:
            with contextlib.suppress(OSError, ValueError):
                keys = keys._replace(server=_load_public(server_file))
        if keys is not None and client_file is not None:
            with contextlib.suppress(OSError, ValueError):
                keys = Curve(keys.server, *_load_pair(client_file))
        self.given = keys
        return keys

    def current(self) -> Curve | None:
        """The keys for a new connection of a watch: those that the program has given, or else the node key, if any."""
        return self.reread() or self.found

    def node_key(self, path: str) -> Curve | None:
        """Read the node key in this file, and remember the file as the one in use.

        Returns None if the file is unreadable, or if its owner differs from that of the file that was in use before.
        """
        # Each result is (key, owner's user ID), or None.
        found = read_node_key(path)
        used = read_node_key(self._used_file)
        if found is None or (used is not None and used[1] != found[1]):
            return None
        self._used_file = path
        return found[0]

    def requires_key(self, address: str) -> bool:
        """Whether a peer at this address that uses no CURVE must be treated as an impostor."""
        return read_node_key(self._used_file) is not None and is_loopback(address)


def _absolute(path: str | os.PathLike[str] | None) -> pathlib.Path | None:
    """The path for later reads, when the program may have changed its directory.

    Links are not resolved: Kubernetes replaces secrets by changing one.
    """
    return pathlib.Path(path).absolute() if path else None


def _read_argument[T](
    argument: str,
    path: str | os.PathLike[str] | None,
    data: str | bytes | None,
    load: Callable[[str | os.PathLike[str]], T],
    parse: Callable[[str, str | bytes], T],
) -> T | None:
    """The key that a client gets as `argument`, a path, or as the same name with "_data". None if it gets neither."""
    if path is None:
        return None if data is None else parse(argument, data)
    if data is not None:
        raise ValueError(f"give {argument} or {argument}_data, not both")
    check_key_path(argument, path, f"{argument}_data")
    return load(path)


def _load_public(path: str | os.PathLike[str]) -> bytes:
    return key_text.parse_file(os.fspath(path), pathlib.Path(path).read_bytes())[0]


def _load_pair(path: str | os.PathLike[str]) -> tuple[bytes, bytes]:
    return key_text.parse_secret_file(os.fspath(path), pathlib.Path(path).read_bytes())
