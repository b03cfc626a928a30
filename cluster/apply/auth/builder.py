"""Builds the components for authentication and authorization."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.auth.guard import Guard
from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.apply.auth.logins import Logins
from cluster.apply.auth.password_file_check import PasswordFileCheck
from cluster.apply.auth.passwords import Passwords, Propose, Worker
from cluster.apply.auth.root_password import RootPassword
from cluster.apply.calls.builder import Calls
from cluster.apply.proposer.builder import Session


class AuthOptions(NamedTuple):
    secret: bytes
    """The token of this node's own processes."""
    token_seconds: int
    jwt: JwtTokens | None
    """The signer and verifier of JWTs, or None for simple tokens."""
    bcrypt_cost: int
    root_password_hash: str
    """The bcrypt hash of root's password, in base64; "" without --root-password-file."""
    root_password_file: str
    """The path given by --root-password-file; "" unless that file can be read again."""
    hasher: Worker
    file_checker: Worker
    key_user: Callable[[bytes], str]
    """Returns the user that the CURVE key of a connection is mapped to, or ""."""
    publish_secret: Callable[[bytes], None]
    """Passes the cluster's secret, a token that all members accept, to the processes that serve the health pages."""


class Auth(NamedTuple):
    logins: Logins
    guard: Guard
    passwords: Passwords
    root: RootPassword
    file_check: PasswordFileCheck


def build_auth(options: AuthOptions, session: Session, calls: Calls, propose: Propose) -> Auth:
    keyspace = session.keyspace
    clock = session.clock
    jwt = options.jwt
    logins = Logins(
        keyspace,
        clock,
        options.token_seconds,
        options.secret,
        calls.origins.is_gone,
        calls.origins.is_local,
        jwt,
        options.key_user,
    )
    root = RootPassword(session, options.root_password_hash)
    passwords = Passwords(
        keyspace,
        calls.replies,
        calls.origins,
        options.hasher,
        options.bcrypt_cost,
        propose,
        session.metrics,
        clock,
        jwt,
    )
    file_check = PasswordFileCheck(keyspace, options.root_password_file, options.file_checker)
    return Auth(logins, Guard(keyspace, calls.routes), passwords, root, file_check)
