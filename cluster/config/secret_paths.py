"""Checks the paths of a node's secret keys before any message can repeat one: the key itself may stand in its place."""

from __future__ import annotations

import os

from cluster.config import tokens
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from kvorum._shared.key_paths import check_key_path


def check(config: NodeConfig) -> None:
    """Raise ConfigError, without the value, if a key that the node needs names no file and could be the key itself."""
    paths = {}
    if config.tls and not config.tls.make_years:
        paths["--key-file"] = config.tls.key
    if config.tls:
        paths["--client-key-file"] = config.tls.client_key
    if not config.peer_tls.make_years:
        paths["--peer-key-file"] = config.peer_tls.key
    if config.peer_tls.client_key != config.peer_tls.key:
        paths["--peer-client-key-file"] = config.peer_tls.client_key
    if config.curve:
        paths["--native-curve-secret-key"] = config.curve.secret_key
    for flag, path in paths.items():
        if path:
            check_path(flag, path)
    jwt = tokens.parse(config.auth_token)
    if jwt and jwt.private:
        try:
            os.stat(jwt.private)  # a shared key can have any form, like a password
        except OSError as error:
            raise ConfigError(f"--auth-token: cannot read the file that priv-key names: {error.strerror}") from error


def check_path(flag: str, path: str) -> None:
    """Raise ConfigError, without `path`, if it names no file and could be a key."""
    try:
        check_key_path(flag, path)
    except OSError as error:
        raise ConfigError(error.strerror) from error
