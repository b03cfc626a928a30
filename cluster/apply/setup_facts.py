"""The numbers in Status that describe how a member is set up, for `check health` (kvorum/_shared/overview/setup.py).

    kvorum_certificate_begins_seconds{file}, ..._ends_seconds{file}    of what is loaded
    kvorum_reload_failed{file,reason}                                  only while it fails
    kvorum_setting{name}                                               a setting that all members should share
    kvorum_setting_digest{name}                                        the same, if its value is not a number

Label values are JSON strings. One digest covers the key that verifies auth tokens. A digest has only 16 bits, so it
cannot confirm a guess of that key.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator
from functools import cached_property

from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.config import tokens
from cluster.config.node import NodeConfig
from cluster.runtime.loaded_files import Loaded


class SetupFacts:
    """Produces the metrics that describe this member's certificates and settings.

    Create it when the process starts, so that it reads the same token keys as the process uses.
    """

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._jwt = tokens.parse(config.auth_token)
        self._verifier = _verifier(self._jwt) if self._jwt and self._jwt.method else b""

    def read(self, files: Iterable[Loaded]) -> Iterator[tuple[str, float]]:
        for loaded in files:
            file = f"file={_quoted(loaded.path)}"
            if loaded.begins is not None and loaded.ends is not None:
                yield f"kvorum_certificate_begins_seconds{{{file}}}", loaded.begins
                yield f"kvorum_certificate_ends_seconds{{{file}}}", loaded.ends
            if loaded.error:
                yield f"kvorum_reload_failed{{{file},reason={_quoted(loaded.error)}}}", 1
        yield from self._settings

    @cached_property
    def _settings(self) -> list[tuple[str, float]]:
        """The metrics of the settings that all members should share.

        A setting that has no effect on this member is left out, so that `check health` does not compare it.
        """
        config = self._config
        jwt = self._jwt
        numbers = {
            "heartbeat-interval": config.heartbeat_ms,
            "election-timeout": config.election_ms,
            "quota-backend-bytes": config.quota_backend_bytes,
            "max-request-bytes": config.max_request_bytes,
            "max-txn-ops": config.max_txn_ops,
            "max-learners": config.max_learners,
            "bcrypt-cost": config.bcrypt_cost,
        }
        texts: dict[str, object] = {
            "auto-compaction-retention": config.auto_compaction_retention,
            "auto-reclaim": config.auto_reclaim,
            "compatible-with": config.compatible_with,
            "auto-join": config.auto_join,
            "strict-reconfig-check": config.strict_reconfig_check,
            "auth-token": jwt and (jwt.method, self._verifier),
            "native-curve-secret-key": bool(config.curve and not config.curve.is_node_key),
        }
        if jwt is None:
            numbers["auth-token-ttl"] = config.auth_token_seconds
        if config.auto_compaction_retention:
            texts["auto-compaction-mode"] = config.auto_compaction_mode
        if config.auto_reclaim:
            texts["auto-reclaim-min-age"] = config.auto_reclaim_min_age_ms
        if config.listen_client:
            texts["client-cert-auth"] = bool(config.tls and config.tls.names_users)
            texts["trusted-ca-file"] = bool(config.tls and config.tls.ca)
        return [
            *((f'kvorum_setting{{name="{name}"}}', value) for name, value in numbers.items()),
            *((f'kvorum_setting_digest{{name="{name}"}}', _digest(value)) for name, value in texts.items()),
        ]


def _verifier(options: tokens.Jwt) -> bytes:
    """The key that verifies tokens, whichever file and format it comes from."""
    key = JwtTokens(options).verification_key
    if isinstance(key, bytes):
        return key
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return bytes(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))


def _digest(value: object) -> int:
    if isinstance(value, int):
        return value
    return int.from_bytes(hashlib.sha256(repr(value).encode()).digest()[:2])


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
