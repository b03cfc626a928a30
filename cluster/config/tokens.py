"""--auth-token, with etcd's syntax: the type of token that authenticates a user after login.

    simple                                                     opaque (cluster/apply/auth/logins.py)
    jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m    signed, so other programs can issue and verify them
    (empty)                                                    no logins: only certificates identify users

Without `priv-key`, a member only verifies tokens. With HMAC (HS256 ...), `priv-key` holds the shared key.
"""

from __future__ import annotations

from typing import NamedTuple

from cluster.config.settings import ConfigError
from cluster.config.values import Warn, seconds

_OPTIONS = ("sign-method", "priv-key", "pub-key", "ttl")
METHODS = (
    *("HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "EdDSA"),
)


class Jwt(NamedTuple):
    """JWT settings. `private` and `public` are paths of PEM files, or of an HMAC key; "" for none."""

    method: str
    private: str
    public: str
    ttl_seconds: int


NO_TOKENS = Jwt("", "", "", 0)
"""The settings for an empty --auth-token. They have no key, so no token is issued and none is valid."""


def parse(text: str, warn: Warn = lambda text: None) -> Jwt | None:
    """The JWT settings; None for simple tokens. Raises ConfigError."""
    kind, *pairs = text.split(",")
    if kind not in ("simple", "jwt", ""):
        raise ConfigError("--auth-token: expected simple, or jwt with its options")
    options: dict[str, str] = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or name in options:  # the text is not repeated, because it could be a shared key
            raise ConfigError("--auth-token: an option is not NAME=VALUE, or is a duplicate")
        if kind != "jwt" or name not in _OPTIONS:
            warn(f"--auth-token: the option {name!r} has no effect: only jwt has options ({', '.join(_OPTIONS)})")
        options[name] = value
    if kind == "simple":
        return None
    if not kind:
        warn("--auth-token is empty: nobody can log in with a password")
        return NO_TOKENS
    method = options.get("sign-method", "")
    private = options.get("priv-key", "")
    if method not in METHODS:
        raise ConfigError(f"--auth-token: sign-method {method!r} is not one of {', '.join(METHODS)}")
    if not private and (method.startswith("HS") or not options.get("pub-key")):
        raise ConfigError("--auth-token: a key is missing: priv-key, or pub-key to only verify tokens")
    ttl_seconds = seconds("auth-token", lambda name: options.get("ttl") or "5m")
    return Jwt(method, private, options.get("pub-key", ""), ttl_seconds)
