"""Signed tokens, as etcd's --auth-token=jwt makes them."""

from __future__ import annotations

import hmac
import time
from datetime import UTC, datetime
from pathlib import Path

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from cluster.apply.auth.jwt_tokens import Claims, JwtTokens
from cluster.apply.auth.logins import CHECKED_MAX, RECHECK_TICKS
from cluster.apply.writes import reception
from cluster.config.settings import ConfigError
from cluster.config.tokens import Jwt, parse
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from tests.support.logins import INVALID, Member, get, put_in

pytestmark = pytest.mark.filterwarnings("error::jwt.warnings.RemovedInPyjwt3Warning")

KEYS = {
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}


def options(directory: Path, method: str) -> Jwt:
    private, public = directory / "private", directory / "public"
    if method == "HS256":
        private.write_bytes(b"a key that is long enough for it")
        return Jwt(method, str(private), "", 300)
    key = KEYS[method]()
    private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    public.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return Jwt(method, str(private), str(public), 300)


@pytest.mark.parametrize("method", ["HS256", *KEYS])
def test_a_token_says_who_and_since_when(tmp_path: Path, method: str) -> None:
    keys = options(tmp_path, method)
    tokens = JwtTokens(keys)
    token = tokens.sign("ada", 7)
    claims = tokens.read(token)
    assert claims is not None
    assert claims[:2] == ("ada", 7)
    assert JwtTokens(keys._replace(public="")).read(token) == claims
    if method != "HS256":
        reader = JwtTokens(keys._replace(private=""))
        assert (reader.signs, reader.read(token)) == (False, claims)


def test_tokens_of_others_are_invalid(tmp_path: Path) -> None:
    """Another key, another method, none at all; no claims; the past."""
    keys = options(tmp_path, "HS256")
    tokens, secret = JwtTokens(keys), Path(keys.private).read_bytes()
    key = jwt.Key.from_secret(secret)
    good = {"username": "ada", "revision": 7, "exp": 4_000_000_000}
    assert tokens.read(jwt.encode(good, key, "HS256").encode()) == Claims("ada", 7, 4e9)
    wrong = [
        jwt.encode(good, jwt.Key.from_secret(b"another key that is long enough."), "HS256"),
        jwt.encode(good, jwt.Key.from_secret(2 * secret, "HS384"), "HS384"),
        jwt.encode(good, None, "none"),
        jwt.encode(good | {"exp": 1}, key, "HS256"),
        jwt.encode(good | {"revision": "many"}, key, "HS256"),
        *(jwt.encode({name: good[name] for name in good if name != left}, key, "HS256") for left in good),
        "",
        "a.b.c",
    ]
    assert [tokens.read(token.encode()) for token in wrong] == [None] * len(wrong)


@pytest.mark.parametrize(
    "text",
    [
        "complex",
        "simple,ttl",
        "jwt",
        "jwt,sign-method=HS256",
        "jwt,sign-method=HS256,pub-key=x",
        "jwt,sign-method=RS256",
        "jwt,sign-method=none,priv-key=x",
        "jwt,sign-method=RS256,priv-key=x,priv-key=y",
        "jwt,sign-method=RS256,priv-key=x,ttl=soon",
    ],
)
def test_wrong_settings(text: str) -> None:
    with pytest.raises(ConfigError, match="--auth-token"):
        parse(text)


def test_settings() -> None:
    assert parse("simple") is None
    assert parse("jwt,pub-key=a,priv-key=b,sign-method=RS512,ttl=10m") == Jwt("RS512", "b", "a", 600)
    assert parse("jwt,pub-key=a,sign-method=ES256") == Jwt("ES256", "", "a", 300)


def test_a_key_that_does_not_fit(tmp_path: Path) -> None:
    keys = options(tmp_path, "HS256")
    with pytest.raises(ValueError, match="doesn't fit"):
        JwtTokens(keys._replace(method="RS256"))


def test_options_that_etcd_ignores_get_a_warning() -> None:
    warnings: list[str] = []
    assert parse("simple,ttl=5m", warnings.append) is None
    assert parse("jwt,sign-method=RS256,priv-key=x,color=blue,ttl=", warnings.append) == Jwt("RS256", "x", "", 300)
    assert ["'ttl'" in warnings[0], "'color'" in warnings[1]] == [True] * len(warnings)


def test_an_empty_setting_makes_and_accepts_no_token() -> None:
    keys = parse("")
    assert keys is not None
    tokens = JwtTokens(keys)
    unsigned = jwt.encode({"username": "root", "revision": 7, "exp": 4_000_000_000}, None, "none")
    assert (tokens.signs, tokens.read(unsigned.encode()), tokens.read(b"simple.1")) == (False, None, None)


@pytest.mark.parametrize("method", list(KEYS))
def test_the_public_key_may_be_in_a_certificate(tmp_path: Path, method: str) -> None:
    keys = options(tmp_path, method)
    key = load_pem_private_key(Path(keys.private).read_bytes(), None)
    name, now = x509.Name.from_rfc4514_string("CN=jwt"), datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now)
    signed = certificate.sign(key, None if method == "EdDSA" else hashes.SHA256())
    Path(keys.public).write_bytes(signed.public_bytes(Encoding.PEM))
    assert JwtTokens(keys._replace(private="")).read(JwtTokens(keys).sign("ada", 7)) is not None


def test_the_secret_of_an_hmac_may_be_a_private_key_but_no_public_one(tmp_path: Path) -> None:
    keys = options(tmp_path, "ES256")._replace(method="HS256")
    message, _, signature = JwtTokens(keys).sign("ada", 7).rpartition(b".")
    assert jwt.utils.base64url_decode(signature) == hmac.digest(Path(keys.private).read_bytes(), message, "sha256")
    with pytest.raises(ValueError, match="doesn't fit"):
        JwtTokens(keys._replace(private=keys.public))


def test_keys_of_two_pairs_are_refused(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    keys = options(tmp_path, "ES256")._replace(public=options(tmp_path / "other", "ES256").public)
    with pytest.raises(ValueError, match="is not the public key of"):
        JwtTokens(keys)


def test_users_with_signed_tokens(tmp_path: Path) -> None:
    """Every change of users ends them, and so does time."""
    now = [time.time()]
    member = Member(jwt=JwtTokens(options(tmp_path, "HS256"), lambda: now[0]))
    member.login("ada", 1)
    member.login("root", 2)
    assert member.ask(get(b"a"), 1)[0] == 0
    assert member.ask(pb.PutRequest(key=b"a"), 1)[0] == 0
    assert member.ask(get(b"x"), 1)[0] == Code.PERMISSION_DENIED
    assert member.ask(pb.AuthRoleAddRequest(name="new"), 2)[0] == 0
    old = (Code.INVALID_ARGUMENT, errors.AuthOldRevision.text)
    assert member.ask(get(b"a"), 1) == old
    member.login("ada", 1)
    now[0] += 301
    assert member.ask(get(b"a"), 1) == INVALID


def test_forged_signatures_hold_up_nobody_else(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A check takes long, and a frame may have thousands of tokens."""
    tokens = JwtTokens(options(tmp_path, "HS256"))
    checked: list[bytes] = []
    read = tokens.read

    def counted(token: bytes) -> Claims | None:
        checked.append(token)
        return read(token)

    monkeypatch.setattr(tokens, "read", counted)
    member = Member(jwt=tokens)
    call = wire.encode(Method.RANGE, Kind.CALL, 1, 1, get(b"a", serializable=True).SerializeToString())
    good, count = tokens.sign("ada", 99), 20 * CHECKED_MAX
    member.send(*(put_in(1, good[:-5] + b"wrong") for _ in range(count)), call, client=b"eve")
    assert len(checked) <= 2 * CHECKED_MAX
    member.send(put_in(1, good), call, client=b"ada")
    assert member.answers(b"ada")[1][0] == 0
    assert member.answers(b"eve") == {}
    while not member.apply.idle:
        before = len(checked)
        member.turn()
        assert len(checked) - before <= 2 * CHECKED_MAX
    assert member.answers(b"eve")[1][0] == INVALID[0]
    assert len(checked) == count + 1


def test_a_token_that_was_refused_unchecked_works_later(tmp_path, monkeypatch):
    monkeypatch.setattr(reception, "DEFERRED_BYTES_MAX", -1)
    tokens = JwtTokens(options(tmp_path, "HS256"))
    member = Member(jwt=tokens)
    call = wire.encode(Method.RANGE, Kind.CALL, 1, 1, get(b"a", serializable=True).SerializeToString())
    member.send(*[put_in(2, b"forged")] * CHECKED_MAX, put_in(1, tokens.sign("ada", 99)), call)
    assert member.answers()[1][0] == INVALID[0]
    assert member.ask(get(b"a"))[0] == 0


def test_an_invalid_token_is_checked_again_only_after_a_pause(tmp_path, monkeypatch):
    """It may come from a machine whose clock is ahead."""
    tokens = JwtTokens(options(tmp_path, "HS256"))
    member = Member(jwt=tokens)
    checked = []
    with monkeypatch.context() as patch:
        patch.setattr(tokens, "read", checked.append)
        member.send(put_in(1, tokens.sign("ada", 99)))
        for _ in range(20):
            assert member.ask(get(b"a")) == INVALID
    assert len(checked) == 1
    member.tick(RECHECK_TICKS)
    assert member.ask(get(b"a"))[0] == 0
