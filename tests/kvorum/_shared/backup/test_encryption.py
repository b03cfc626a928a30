"""Encryption in the age format: streaming, damage, key files, and agreement with the `age` tool."""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519

from kvorum._shared.backup.encryption import (
    DamagedCiphertext,
    EncryptionError,
    WrongIdentity,
    decrypt,
    encrypt,
    generate_key,
    load_identities,
    load_recipients,
)
from kvorum._shared.backup.objects import MissingExtra
from kvorum._shared.backup.streams import CHUNK_BYTES, as_file
from kvorum.ctl.main import main as kvorumctl

AGE_CHUNK = 1 << 16


class Key:
    def __init__(self, path: Path) -> None:
        self.text, self.recipient = generate_key()
        self.secret = self.text.split()[-1]
        self.path = path
        path.write_text(self.text)

    def encrypt(self, data: bytes | Iterator[bytes]) -> bytes:
        return b"".join(encrypt(data, load_recipients([self.recipient])))

    def decrypt(self, data: bytes | Iterator[bytes]) -> bytes:
        return b"".join(decrypt(data, load_identities([self.path])))


@pytest.fixture
def key(tmp_path: Path) -> Key:
    return Key(tmp_path / "key")


def split(data: bytes, dice: random.Random) -> Iterator[bytes]:
    while data:
        size = dice.choice([0, 1, 100, AGE_CHUNK, 2 * CHUNK_BYTES])
        yield data[:size]
        data = data[size:]


@pytest.mark.parametrize("size", [0, 1, AGE_CHUNK - 1, AGE_CHUNK, AGE_CHUNK + 1, 2 * CHUNK_BYTES + 7])
def test_round_trip_in_any_chunks(key: Key, size: int) -> None:
    dice = random.Random(size)
    data = dice.randbytes(size)
    encrypted = key.encrypt(split(data, dice))
    assert encrypted.startswith(b"age-encryption.org/v1\n")
    assert as_file(decrypt(split(encrypted, dice), load_identities([key.path]))).read() == data


def test_each_recipient_can_decrypt_and_nobody_else(tmp_path: Path) -> None:
    first, second, other = (Key(tmp_path / name) for name in "abc")
    encrypted = b"".join(encrypt(b"data", load_recipients([first.recipient, second.recipient])))
    assert first.decrypt(encrypted) == second.decrypt(encrypted) == b"data"
    assert b"".join(decrypt(encrypted, load_identities([other.path, second.path]))) == b"data"
    with pytest.raises(WrongIdentity, match="another key"):
        other.decrypt(encrypted)
    with pytest.raises(WrongIdentity, match="--age-identity"):
        list(decrypt(encrypted, []))


def test_truncated_extended_and_altered_data_is_rejected(key: Key) -> None:
    encrypted = key.encrypt(bytes(2 * AGE_CHUNK))
    last_chunk = len(encrypted) - AGE_CHUNK - 16
    first_chunk = last_chunk - AGE_CHUNK - 16
    cuts = [0, 10, 50, first_chunk - 16, first_chunk, first_chunk + 1, last_chunk, len(encrypted) - 1]
    flips = [0, first_chunk - 1, first_chunk, last_chunk, len(encrypted) - 1]
    damaged = [encrypted[:at] for at in cuts] + [encrypted + b"x", encrypted + encrypted[last_chunk:]]
    damaged += [encrypted[:at] + bytes([encrypted[at] ^ 1]) + encrypted[at + 1 :] for at in flips]
    for data in damaged:
        with pytest.raises(DamagedCiphertext):
            key.decrypt(data)


def test_the_source_is_read_on_demand_in_the_callers_thread(key: Key) -> None:
    readers = []

    def endless() -> Iterator[bytes]:
        while True:
            readers.append(threading.current_thread())
            yield bytes(AGE_CHUNK)

    plain = decrypt(encrypt(endless(), load_recipients([key.recipient])), load_identities([key.path]))
    assert as_file(plain).read(10 * AGE_CHUNK) == bytes(10 * AGE_CHUNK)
    assert len(readers) < 15
    assert set(readers) == {threading.current_thread()}
    plain.close()
    assert "kvorum-age" not in [thread.name for thread in threading.enumerate()]


def test_a_failing_source_propagates_and_leaves_no_valid_file(key: Key) -> None:
    def failing(data: bytes) -> Iterator[bytes]:
        yield data
        raise OSError("source")

    output: list[bytes] = []
    with pytest.raises(OSError, match="source"):
        output.extend(encrypt(failing(bytes(3 * AGE_CHUNK)), load_recipients([key.recipient])))
    assert output
    with pytest.raises(DamagedCiphertext):
        key.decrypt(b"".join(output))
    with pytest.raises(OSError, match="source"):
        key.decrypt(failing(b"".join(output)))


@pytest.mark.integration
def test_a_program_exits_with_an_unfinished_stream(key: Key) -> None:
    program = "from kvorum._shared.backup.encryption import *; import itertools, sys\n"
    program += "stream = encrypt(itertools.repeat(b'x'), load_recipients(sys.argv[1:])); next(stream)"
    subprocess.run([sys.executable, "-c", program, key.recipient], check=True, timeout=120)


def test_key_files_may_have_comments_several_keys_and_crlf(tmp_path: Path, key: Key) -> None:
    other = Key(tmp_path / "other")
    (tmp_path / "public").write_bytes(f"\ufeff# ours\r\n\r\n{key.recipient}\r\n {other.recipient}".encode())
    (tmp_path / "private").write_bytes((other.text + key.text).replace("\n", "\r\n").encode())
    encrypted = b"".join(encrypt(b"data", load_recipients([str(tmp_path / "public")])))
    assert key.decrypt(encrypted) == other.decrypt(encrypted) == b"data"
    assert b"".join(decrypt(key.encrypt(b"data"), load_identities([tmp_path / "private"]))) == b"data"


@pytest.mark.parametrize("encoding", ["utf-16", "latin-1"])
def test_a_key_file_may_come_from_windows(tmp_path: Path, key: Key, encoding: str) -> None:
    (tmp_path / "private").write_text(f"# Jürgen's\n{key.text}", encoding, newline="\r\n")
    assert b"".join(decrypt(key.encrypt(b"data"), load_identities([tmp_path / "private"]))) == b"data"


def test_ssh_keys(tmp_path: Path) -> None:
    private = ed25519.Ed25519PrivateKey.generate()
    public = private.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    form = serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH
    (tmp_path / "id").write_bytes(private.private_bytes(*form, serialization.NoEncryption()))
    encrypted = encrypt(b"data", load_recipients([f"{public.decode()} me@host"]))
    assert b"".join(decrypt(encrypted, load_identities([tmp_path / "id"]))) == b"data"


def test_bad_keys_are_explained_without_showing_a_secret(tmp_path: Path, key: Key) -> None:
    def file(text: str) -> str:
        path = tmp_path / str(len(list(tmp_path.iterdir())))
        path.write_text(text)
        return str(path)

    cases = [
        (load_recipients, key.secret, "is a private key"),
        (load_recipients, str(key.path), "line 3 of .* is a private key"),
        (load_recipients, key.recipient[:-1], "not a valid public key"),
        (load_recipients, "", "is empty"),
        (load_recipients, file("# nothing\n"), "contains no key"),
        (load_identities, key.secret, "name of a file"),
        (load_identities, file(key.recipient), "is a public key"),
        (load_identities, file(key.secret[:-1]), "line 1 of .* not a valid private key"),
        (load_identities, file("age-encryption.org/v1\n-> scrypt"), "is encrypted"),
        (load_identities, file("-----BEGIN OPENSSH PRIVATE KEY-----\n"), "without a passphrase"),
        (load_identities, file(""), "contains no key"),
        (load_identities, file("#" * (2 << 20)), "larger than 1048576 bytes"),
        (load_identities, str(tmp_path / "missing"), "No such file"),
    ]
    for load, value, message in cases:
        with pytest.raises(EncryptionError, match=message) as caught:
            load([value])
        assert key.secret[20:40] not in str(caught.value)


def test_keygen_writes_a_private_file_and_never_overwrites_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "key"
    assert kvorumctl(["backup", "keygen", str(path)]) == 0
    (tmp_path / "public").write_text(capsys.readouterr().out)
    assert path.stat().st_mode & 0o777 == 0o600
    assert kvorumctl(["backup", "keygen", str(path)]) != 0
    assert "File exists" in capsys.readouterr().err
    encrypted = encrypt(b"data", load_recipients([str(tmp_path / "public")]))
    assert b"".join(decrypt(encrypted, load_identities([path]))) == b"data"


def test_without_the_library_the_error_says_what_to_install(monkeypatch: pytest.MonkeyPatch, key: Key) -> None:
    monkeypatch.setitem(sys.modules, "pyrage", None)
    assert load_recipients([]) == load_identities([]) == []
    with pytest.raises(MissingExtra, match="pip install pyrage"):
        load_recipients([key.recipient])


@pytest.mark.soak
@pytest.mark.skipif(shutil.which("age") is None, reason="needs the age tool")
@pytest.mark.parametrize("size", [0, AGE_CHUNK, 3 * CHUNK_BYTES + 1])
def test_the_age_tool_agrees(tmp_path: Path, key: Key, size: int) -> None:
    def run(*command: str | Path, data: bytes = b"") -> bytes:
        return subprocess.run(command, input=data, capture_output=True, check=True, timeout=120).stdout

    data = random.Random(size).randbytes(size)
    assert run("age", "--decrypt", "--identity", key.path, data=key.encrypt(data)) == data
    run("age-keygen", "-o", tmp_path / "theirs")
    encrypted = run("age", "--recipient", run("age-keygen", "-y", tmp_path / "theirs").decode().strip(), data=data)
    assert b"".join(decrypt(encrypted, load_identities([tmp_path / "theirs"]))) == data
