"""Finds CURVE keys in the content of a key file, or in the data that a program gives. No error repeats any of it."""

from __future__ import annotations

import codecs
import re
import struct


def public_key_of(argument: str, data: str | bytes) -> bytes:
    """The public key in the content of a key file, or the bare one. `argument` is the one that takes a path."""
    content = _content_of(argument, data)
    return content if is_key(content) else parse_file(f"{argument}_data", content)[0]


def pair_of(argument: str, data: str | bytes) -> tuple[bytes, bytes]:
    """The key pair in the content of a key file, or that of a bare secret key. `argument` takes a path."""
    from zmq import curve_public

    content = _content_of(argument, data)
    if is_key(content):
        return curve_public(content), content
    return parse_secret_file(f"{argument}_data", content)


def _content_of(argument: str, data: str | bytes) -> bytes:
    """Trim key data, and check that it is a bare key or looks like a key file. No error repeats any of it."""
    if not isinstance(data, str | bytes | bytearray | memoryview):
        raise TypeError(f"{argument}_data must be str or bytes. For a path, use {argument}")
    content = _trim(data.encode(errors="replace") if isinstance(data, str) else bytes(data))
    if not content:
        raise ValueError(f"{argument}_data is empty")
    is_file = re.search(rb"(public|secret)-key", content) and re.search(rb"\s", content)
    is_bare = is_key(content) and not content.endswith(b".key")  # a path can be valid Z85
    if not (is_file or is_bare):
        expected = "the content of a key file nor a key of 40 Z85 characters"
        raise ValueError(f"{argument}_data is neither {expected}. For a path, use {argument}")
    return content


def _trim(content: bytes) -> bytes:
    return content.removeprefix(codecs.BOM_UTF8).strip()


def parse_file(source: str, content: bytes) -> tuple[bytes, bytes | None]:
    """The public key in the content of a key file, and the secret one if it has it. `source` names it in errors."""
    from zmq import curve_public  # imported lazily: most clients do not use CURVE

    damaged = f"{source} is damaged, or is not a file of CURVE keys"
    public = _field(content, b"public-key")
    secret = _field(content, b"secret-key")
    if public is None:
        raise ValueError(f"{damaged}: it has no public key")
    if not all(is_key(key) for key in (public, secret) if key is not None):
        raise ValueError(f"{damaged}: a key is not 40 characters of Z85")
    if secret is not None and curve_public(secret) != public:
        raise ValueError(f"{damaged}: its two keys do not belong together")
    return public, secret


def _field(content: bytes, name: bytes) -> bytes | None:
    found = re.search(rb"""(?:^|[\r\n])[ \t]*%b[ \t]*=[ \t]*["']?([^"'\s]*)""" % name, _trim(content))
    return found[1] if found else None


def parse_secret_file(source: str, content: bytes) -> tuple[bytes, bytes]:
    """The key pair in the content of a secret key file."""
    public, secret = parse_file(source, content)
    if secret is None:
        raise ValueError(f"{source} has no secret key: the file NAME.key_secret is needed")
    return public, secret


def is_key(text: bytes) -> bool:
    """Whether the text is 32 bytes in Z85."""
    from zmq.utils import z85

    try:
        return len(z85.decode(text)) == 32
    except ValueError, KeyError, struct.error:
        return False
