"""Encryption to public keys in the age format (https://age-encryption.org/v1), through the library pyrage.

A recipient is a public key and an identity is a private key, both as `age-keygen` or `ssh-keygen` writes them. Each
object is a complete age file, which the `age` tool decrypts. age authenticates the content but not the author: anyone
who knows a recipient can create an object. No message contains any part of an identity.
"""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Callable, Generator, Iterable
from datetime import UTC, datetime
from enum import Enum, auto
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from kvorum._shared.backup.objects import import_extra
from kvorum._shared.backup.streams import CHUNK_BYTES, as_chunks
from kvorum._shared.bounded_read import read_text
from kvorum._shared.filesystem import is_file
from kvorum._shared.key_paths import check_key_path

Recipients = list[Any]
Identities = list[Any]

MAGIC = b"age-encryption.org/v1\n"
KEY_FILE_BYTES_MAX = 1 << 20

_SECRET = re.compile(r"AGE-SECRET-KEY-|AGE-PLUGIN-|PRIVATE KEY-----", re.IGNORECASE)
_RECIPIENT = re.compile(r"age1[a-z0-9]*$|(ssh|ecdsa|sk)-\S+\s")


class EncryptionError(Exception):
    """A key cannot be used, or data cannot be decrypted. The message is meant for the user."""


class WrongIdentity(EncryptionError):
    """No given identity matches a recipient. Damage to the recipients in the header has the same effect."""


class DamagedCiphertext(EncryptionError):
    """The data is truncated, altered, or not in the age format."""


def generate_key() -> tuple[str, str]:
    """A new key pair: the text of its identity file, and its recipient."""
    identity = _pyrage().x25519.Identity.generate()
    recipient = str(identity.to_public())
    return f"# created: {datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}\n# public key: {recipient}\n{identity}\n", recipient


def load_recipients(values: Iterable[str]) -> Recipients:
    """Parse public keys. Each value is a key (`age1...`, `ssh-ed25519 ...`, `ssh-rsa ...`) or a file of keys."""
    recipients = []
    for value in values:
        # A private key is refused by _parse_recipient().
        if _SECRET.search(value) or (_RECIPIENT.match(value.strip()) and not _is_file(value)):
            recipients.append(_parse_recipient(value.strip(), "the recipient"))
            continue
        lines = _key_lines(_read_key_file(value, "recipients"))
        if not lines:
            raise EncryptionError(f"the recipients file {value} contains no key")
        recipients += [_parse_recipient(line, f"line {number} of {value}") for number, line in lines]
    return recipients


def load_identities(paths: Iterable[str | Path]) -> Identities:
    """Read private keys from files of age identities, or from SSH keys. None may have a passphrase."""
    return [identity for path in paths for identity in _read_identities(str(path))]


def encrypt(data: bytes | Iterable[bytes], recipients: Recipients) -> Generator[bytes]:
    """Encrypt `data` so that each of the recipients can decrypt it. An exception of `data` propagates."""
    if not recipients:
        raise EncryptionError("encryption needs at least one recipient")
    pyrage = _pyrage()
    failure = yield from _Pipe().run(lambda pipe: pyrage.encrypt_io(pipe, pipe, recipients), data)
    if failure is not None:
        raise EncryptionError(f"cannot encrypt: {failure}") from failure


def decrypt(data: bytes | Iterable[bytes], identities: Identities) -> Generator[bytes]:
    """Decrypt `data`. Every chunk is authentic, but only the end of the iteration proves that none is missing.

    Raises WrongIdentity or DamagedCiphertext. An exception of `data` propagates.
    """
    if not identities:
        raise WrongIdentity("the data is encrypted: give the private key with --age-identity FILE")
    pyrage = _pyrage()
    failure = yield from _Pipe().run(lambda pipe: pyrage.decrypt_io(pipe, pipe, identities), data)
    if failure is None:
        return
    if "no matching keys" in str(failure).lower():  # pyrage has one exception class for all errors in the header
        raise WrongIdentity("the data is encrypted to another key than those given with --age-identity") from failure
    raise DamagedCiphertext(f"the encrypted data is truncated or altered ({failure})") from failure


def _pyrage() -> Any:
    return import_extra("pyrage", "age", "encryption")


def _parse_recipient(text: str, place: str) -> Any:
    if _SECRET.search(text):
        raise EncryptionError(f"{place} is a private key; give the public key, which `age-keygen -y FILE` prints")
    pyrage = _pyrage()
    try:
        return (pyrage.x25519 if text.startswith("age1") else pyrage.ssh).Recipient.from_str(text)
    except pyrage.RecipientError:
        raise EncryptionError(f"{place} is not a valid public key (X25519 `age1...`, ssh-ed25519 or ssh-rsa)") from None


def _read_identities(path: str) -> Identities:
    pyrage = _pyrage()
    text = _read_key_file(path, "identity")
    if text.startswith((MAGIC.decode(), "-----BEGIN AGE ENCRYPTED FILE-----")):
        raise EncryptionError(f"the identity file {path} is encrypted; give it as <(age --decrypt {path})")
    if text.startswith("-----BEGIN"):
        try:
            return [pyrage.ssh.Identity.from_buffer(text.encode())]
        except pyrage.IdentityError:
            raise EncryptionError(f"{path} is not an Ed25519 or RSA key for SSH without a passphrase") from None
    identities = []
    for number, line in _key_lines(text):
        if _RECIPIENT.match(line):
            raise EncryptionError(f"line {number} of {path} is a public key, but decryption needs the private key")
        try:
            identities.append(pyrage.x25519.Identity.from_str(line))
        except pyrage.IdentityError:
            raise EncryptionError(f"line {number} of {path} is not a valid private key (AGE-SECRET-KEY-1...)") from None
    if not identities:
        raise EncryptionError(f"the identity file {path} contains no key")
    return identities


def _is_file(path: str) -> bool:
    try:
        return is_file(Path(path))
    except OSError:  # an RSA key is too long for a name
        return False


def _read_key_file(path: str, kind: str) -> str:
    try:
        check_key_path(f"the {kind} file", path)
    except OSError as error:
        raise EncryptionError(f"cannot read {error.strerror}") from None
    except ValueError as error:
        raise EncryptionError(str(error)) from None
    try:
        with open(path, "rb") as file:
            # A comment may be in any encoding. A key with a replaced byte is refused when it is parsed.
            return read_text(file, KEY_FILE_BYTES_MAX, errors="replace").replace("\r\n", "\n")
    except OSError as error:
        raise EncryptionError(f"cannot read the {kind} file {path}: {error.strerror}") from error
    except ValueError as error:
        raise EncryptionError(f"cannot read the {kind} file {path}: {error}") from None


def _key_lines(text: str) -> list[tuple[int, str]]:
    """The lines that are neither empty nor comments, with their numbers."""
    lines = enumerate(map(str.strip, text.split("\n")), 1)
    return [(number, line) for number, line in lines if line and not line.startswith("#")]


class _Event(Enum):
    NEEDS_INPUT = auto()
    FINISHED = auto()


class _Pipe:
    """Turns a function that copies from a file to a file, which is pyrage's streaming interface, into a generator.

    The function runs in a thread, with this object as both files. The two threads take turns: the function waits in
    read() for input, and passes on its output before it does. So the source is iterated in the caller's thread, and at
    most one chunk of each direction is in memory. write() cannot fail, because pyrage ignores an error of the last one.
    """

    def __init__(self) -> None:
        self._events: SimpleQueue[_Event] = SimpleQueue()
        self._inputs: SimpleQueue[memoryview] = SimpleQueue()
        self._input = memoryview(b"")
        self._at_end = False
        self._output: list[bytes] = []
        self._failure: BaseException | None = None

    def run(
        self, function: Callable[[_Pipe], object], data: bytes | Iterable[bytes]
    ) -> Generator[bytes, None, BaseException | None]:
        """Yield the function's output, and return its exception, if any."""
        chunks = as_chunks(data)
        pieces = (memoryview(each)[at : at + CHUNK_BYTES] for each in chunks for at in range(0, len(each), CHUNK_BYTES))
        thread = threading.Thread(target=self._work, args=(function,), name="kvorum-age", daemon=True)
        thread.start()
        try:
            while True:
                event = self._events.get()
                if self._output:
                    output = b"".join(self._output)
                    self._output = []
                    yield output
                if event is _Event.FINISHED:
                    return self._failure
                self._inputs.put(next(pieces, memoryview(b"")))
        finally:
            # End the input, and discard the remaining output. During shutdown the thread cannot run any more.
            if not sys.is_finalizing():
                self._inputs.put(memoryview(b""))
                thread.join()

    def read(self, size: int) -> bytes:
        if not self._input and not self._at_end:
            self._events.put(_Event.NEEDS_INPUT)
            self._input = self._inputs.get()
            self._at_end = not self._input
        piece = self._input[:size]
        self._input = self._input[size:]
        return bytes(piece)

    def write(self, data: bytes) -> int:
        self._output.append(data)
        return len(data)

    def flush(self) -> None:
        """Do nothing. The output is passed on at the next read, or at the end."""

    def _work(self, function: Callable[[_Pipe], object]) -> None:
        try:
            function(self)
        except BaseException as error:  # a panic in Rust is no Exception
            self._failure = error
        self._events.put(_Event.FINISHED)
