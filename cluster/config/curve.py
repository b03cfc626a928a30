"""CURVE for kvorum clients: the settings, and the files with keys.

    kvorum keygen cluster ──▶ cluster.key_secret ──▶ --native-curve-secret-key, the same for all members
                              cluster.key ─────────▶ clients authenticate the cluster with it
    kvorum keygen ada ──────▶ ada.key_secret ──────▶ identifies the client
                              ada.key ─────────────▶ into the directory --native-curve-allowed-keys

To rotate the cluster's key, every member gets the new one as cluster.key_secret.next, and accepts both. When the
clients have the new public key, renaming that file to cluster.key_secret retires the old one.

The file format is that of CZMQ, pyzmq and others (rfc.zeromq.org/spec/4). This module has no cryptography: ZeroMQ
generates and uses the keys (cluster/ipc/client_keys.py).
"""

from __future__ import annotations

import base64
import binascii
import os
import re
from typing import NamedTuple

from cluster.config.settings import ConfigError
from cluster.config.values import Get
from cluster.runtime.exits import errno_of

PUBLIC = ".key"
"""The extension of a public key file."""
SECRET = ".key_secret"
"""The extension of a secret key file."""
NEXT = ".next"
"""The suffix that is appended to the path of the cluster's key file to name the new key during a rotation."""
_LINE = re.compile(r"""\s*([\w-]+)\s*=\s*("[^"]*"|'[^']*'|[^#\s]+)""")
_Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
_BASE85 = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz!#$%&()*+-;<=>?@^_`{|}~"
_TO_BASE85 = str.maketrans(_Z85, _BASE85, "".join({*_BASE85} - {*_Z85}))


class Curve(NamedTuple):
    """The absolute paths of the cluster's secret key file, and of the directory with the clients' public keys.

    A node can instead generate a *node key* for its local clients (cluster/config/exposure.py). Then `allowed_keys` is
    "", and the clients authenticate with the node's own key file.
    """

    secret_key: str
    allowed_keys: str = ""

    @property
    def is_node_key(self) -> bool:
        return not self.allowed_keys


class KeyFile(NamedTuple):
    """The content of a key file. Keys have 32 bytes; `secret` is b"" in a public file; `user` may be ""."""

    public: bytes
    secret: bytes
    user: str


def resolve(get: Get) -> Curve | None:
    """The CURVE settings; None if CURVE is disabled. Raises ConfigError."""
    secret_key = get("native-curve-secret-key")
    allowed_keys = get("native-curve-allowed-keys")
    if bool(secret_key) != bool(allowed_keys):
        raise ConfigError("--native-curve-secret-key and --native-curve-allowed-keys go together: one is missing")
    return Curve(os.path.abspath(secret_key), os.path.abspath(allowed_keys)) if secret_key else None


def read(path: str) -> KeyFile:
    """Parse a key file. Raises OSError, naming the file, if it is missing or has no valid key."""
    fields: dict[str, str] = {}
    try:
        with open(path, encoding="utf-8-sig") as file:
            for line in file:
                if match := _LINE.match(line):
                    fields[match[1]] = match[2].strip("\"'")
    except (OSError, UnicodeDecodeError) as error:
        raise OSError(f"{path}: {getattr(error, 'strerror', None) or 'not a text file'}") from error
    keys = [_decoded(fields.get(name, "")) for name in ("public-key", "secret-key")]
    if len(keys[0]) != 32 or ("secret-key" in fields and len(keys[1]) != 32):
        raise OSError(f"{path}: it has no valid key; generate key files with `kvorum keygen`")
    if not fields.get("user", "").isprintable():
        raise OSError(f"{path}: the user name contains unprintable characters")
    return KeyFile(keys[0], keys[1], fields.get("user", ""))


def read_pair(path: str) -> KeyFile:
    """Parse a key file that must have a secret key and the matching public key. Raises OSError."""
    import zmq  # imported lazily, see `generate`
    from zmq.utils import z85

    key = read(path)
    if not key.secret or zmq.curve_public(z85.encode(key.secret)) != z85.encode(key.public):
        raise OSError(f"{path}: it needs a secret key, and the public key that belongs to it")
    return key


class ClusterKeys:
    """The cluster's key pairs, as last read from its key files. If a file becomes unusable, its old pair is kept.

    Raises:
      OSError: the file at `path` is unusable.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self.pairs: tuple[KeyFile, ...] = (read_pair(path),)
        """The current key, and during a rotation the next one."""
        self.failure = ""
        """Why the last `refresh` could not use a file; "" if it could."""
        self.failure_errno: int | None = None
        """The errno, if an error of the operating system has caused `failure`."""
        self.refresh()

    @property
    def current(self) -> KeyFile:
        return self.pairs[0]

    def refresh(self) -> None:
        """Reread the current and the next key file. Sets `failure` if one is unusable.

        An unusable next file keeps its old pair, and an unusable current file keeps both.
        """
        # The next key is read first. In the other order, a rename between the two reads would hide it from both.
        upcoming = self.pairs[1:]
        failure = ""
        self.failure_errno = None
        try:
            upcoming = (read_pair(self._path + NEXT),)
        except OSError as error:
            if os.path.lexists(self._path + NEXT):
                failure = str(error)
                self.failure_errno = errno_of(error)
            else:
                upcoming = ()
        try:
            self.pairs = (read_pair(self._path), *upcoming)
        except OSError as error:
            failure = str(error)
            self.failure_errno = errno_of(error)
        self.failure = failure


def generate(user: str = "") -> tuple[str, str]:
    """The texts of a new public key file and of its secret key file."""
    import zmq  # imported lazily: it takes 6 MB, and the supervisor rarely needs it

    public, secret = (key.decode() for key in zmq.curve_keypair())
    metadata = f'metadata\n    user = "{user}"\n' if user else "metadata\n"
    text = f'{metadata}curve\n    public-key = "{public}"\n'
    return text, f'# Keep this secret.\n{text}    secret-key = "{secret}"\n'


def _decoded(text: str) -> bytes:
    """Decode Z85, ZeroMQ's Base85 (rfc.zeromq.org/spec/32). Returns b"" for invalid input."""
    if {*text} - {*_Z85}:
        return b""
    try:
        return base64.b85decode(text.translate(_TO_BASE85))
    except ValueError, binascii.Error:
        return b""
