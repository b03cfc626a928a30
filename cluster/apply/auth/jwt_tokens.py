"""JSON Web Tokens, for --auth-token=jwt. They have etcd's claims: username, revision and exp.

Any member with the key can verify them, also after a restart. Any change of users or permissions invalidates all
tokens, because their auth revision is then out of date. The libraries are loaded only if JWT is configured.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from cluster.config.tokens import NO_TOKENS, Jwt


class Claims(NamedTuple):
    user: str
    auth_revision: int
    ends: float  # expiry, as Unix time


class JwtTokens:
    """Signs and verifies JWTs with the keys of --auth-token.

    The constructor raises OSError if a key cannot be read, and ValueError if it does not fit the signing method.
    """

    def __init__(self, options: Jwt, clock: Callable[[], float] = time.time) -> None:
        import jwt

        self._jwt = jwt
        self._options = options
        self.now = clock
        private = Path(options.private).read_bytes() if options.private else b""
        public = Path(options.public).read_bytes() if options.public else b""
        self._private: Any = None
        self._public: Any = None
        if options == NO_TOKENS:
            return
        # An HMAC method (HS...) signs and verifies with one secret. For the others, a public key alone can verify.
        if not private and (options.method.startswith("HS") or not public):
            raise ValueError("the key file is empty")
        load = partial(jwt.Key.load, algorithm=options.method)
        try:
            if options.method.startswith("HS"):
                self._private = self._public = load(_hmac_key(private, options.method))
                return
            self._private = load(private) if private else None
            derived_public: Any = self._private.prepared.public_key() if private else None
            self._public = load(_public_key(public) if public else derived_public)
        except (jwt.InvalidKeyError, AttributeError, TypeError, ValueError) as error:
            raise ValueError(f"the key doesn't fit {options.method}: {error}") from error
        if derived_public is not None and derived_public != self.verification_key:
            raise ValueError(f"{options.public} is not the public key of {options.private}")

    @property
    def verification_key(self) -> Any:
        """The key that verifies tokens; None without tokens."""
        return None if self._public is None else self._public.prepared

    @property
    def signs(self) -> bool:
        return self._private is not None

    def sign(self, user: str, auth_revision: int) -> bytes:
        ends = int(self.now()) + self._options.ttl_seconds
        claims = {"username": user, "revision": auth_revision, "exp": ends}
        token: str = self._jwt.encode(claims, self._private, self._options.method)
        return token.encode()

    def read(self, token: bytes) -> Claims | None:
        """Verify a token and return its claims; None if it has another key or method, has expired, or lacks a claim."""
        if self._public is None:
            return None
        try:
            claims = self._jwt.decode(
                token, self._public, [self._options.method], options={"require": ["username", "revision", "exp"]}
            )
            return Claims(str(claims["username"]), int(claims["revision"]), float(claims["exp"]))
        except self._jwt.PyJWTError, ValueError, TypeError:
            return None


def _hmac_key(secret: bytes, method: str) -> bytes:
    """The HMAC key for the contents of a secret file, in a form that PyJWT accepts.

    etcd accepts any file as the secret, but PyJWT refuses one that looks like PEM. A long key and its hash are
    equivalent (RFC 2104, section 2), so a private key is replaced by its hash. A public key is left for PyJWT to
    refuse, because anyone who has it could forge tokens.
    """
    digest = hashlib.new(f"sha{method[2:]}", secret)
    return digest.digest() if b"PRIVATE KEY-----" in secret and len(secret) > digest.block_size else secret


def _public_key(pem: bytes) -> Any:
    """The public key in a PEM file. As in etcd, the file can contain a certificate instead of a bare key."""
    if b"-----BEGIN CERTIFICATE-----" not in pem:
        return pem
    from cryptography import x509

    return x509.load_pem_x509_certificate(pem).public_key()
