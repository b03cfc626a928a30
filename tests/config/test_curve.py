"""The settings for CURVE, and files with keys: ours and those of pyzmq."""

from __future__ import annotations

import os
import pwd
from pathlib import Path

import pytest
import zmq
from zmq.auth import create_certificates, load_certificate
from zmq.utils import z85

from cluster.cli import keygen
from cluster.config import curve, node
from cluster.config.settings import ConfigError
from cluster.runtime.exits import Exit


def test_keygen_makes_files_that_pyzmq_reads(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        assert keygen.main(str(tmp_path / "ada"), "ada") == 0
    finally:
        os.umask(before)
    public, secret = tmp_path / "ada.key", tmp_path / "ada.key_secret"
    keys = load_certificate(secret)
    assert load_certificate(public) == (keys[0], None)
    assert keys[1]
    assert zmq.curve_public(keys[1]) == keys[0]
    assert (secret.stat().st_mode & 0o777, public.stat().st_mode & 0o777) == (0o600, 0o644)
    assert curve.read(str(secret)) == (z85.decode(keys[0]), z85.decode(keys[1]), "ada")
    assert curve.read(str(public)) == (z85.decode(keys[0]), b"", "ada")


@pytest.mark.integration
def test_keygen_gives_the_secret_key_to_its_owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if os.geteuid():
        pytest.skip("only root can give a file away")
    monkeypatch.setattr(keygen.service, "USER", "nobody")
    monkeypatch.setattr(keygen.service, "SETTINGS", str(tmp_path / "etc"))
    monkeypatch.chdir(tmp_path)
    service = pwd.getpwnam("nobody").pw_uid
    for name in ("etc", "etcetera"):
        os.mkdir(name)
    cases = [("etc/a", "", service), ("etcetera/a", "", 0), ("a", "", 0)]
    before = os.umask(0o077)
    try:
        for name, owner, expected in [*cases, ("b", "nobody", service), ("etc/b", "root", 0)]:
            assert keygen.main(name, "", owner) == 0
            assert (os.stat(f"{name}.key_secret").st_uid, os.stat(f"{name}.key").st_mode & 0o777) == (expected, 0o644)
    finally:
        os.umask(before)
    assert keygen.main("c", "", "no such account") == Exit.USAGE
    assert not list(tmp_path.glob("c.*"))


@pytest.mark.parametrize("existing", ["ada.key", "ada.key_secret"])
def test_keygen_overwrites_nothing(tmp_path: Path, existing: str, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / existing).write_text("precious")
    assert keygen.main(str(tmp_path / "ada"), "") == Exit.USAGE
    assert capsys.readouterr().err == f"kvorum: {tmp_path / existing}: File exists\n"
    assert [path.name for path in tmp_path.iterdir()] == [existing]
    assert (tmp_path / existing).read_text() == "precious"


def test_keygen_refuses_a_user_that_the_file_can_not_name(tmp_path: Path) -> None:
    for user in ('a"b', "a\nb", "\0"):
        assert keygen.main(str(tmp_path / "x"), user) == Exit.USAGE
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("user", ['user = "ada"', "user = ada", "user='ada'  # of the team"])
def test_files_of_others_are_read(tmp_path: Path, user: str) -> None:
    """pyzmq writes a value without quotes, CZMQ with them."""
    public, secret = create_certificates(tmp_path, "theirs")
    text = Path(public).read_text().replace("metadata\n", f"metadata\n    {user}\n")
    Path(public).write_text(text)
    assert curve.read(public) == (z85.decode(load_certificate(secret)[0]), b"", "ada")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "it has no valid key"),
        ('public-key = "too short"', "it has no valid key"),
        (f'public-key = "{"~" * 40}"', "it has no valid key"),
        (f'public-key = "{"#" * 40}"', "it has no valid key"),
        (f'public-key = "{"a" * 40}"\nsecret-key = "x"', "it has no valid key"),
        (f'public-key = "{"a" * 40}"\nuser = "\0"', "unprintable characters"),
    ],
)
def test_a_file_without_a_key_is_refused(tmp_path: Path, text: str, reason: str) -> None:
    path = tmp_path / "x.key"
    path.write_text(text)
    with pytest.raises(OSError, match=reason):
        curve.read(str(path))


def test_unreadable_files_are_named(tmp_path: Path) -> None:
    with pytest.raises(OSError, match=r"x\.key: No such file"):
        curve.read(str(tmp_path / "x.key"))
    (tmp_path / "x.key").write_bytes(b"\xff\xfe")
    with pytest.raises(OSError, match=r"x\.key: not a text"):
        curve.read(str(tmp_path / "x.key"))


def test_both_settings_are_needed(tmp_path: Path) -> None:
    assert node.resolve({}).curve is None
    for name in ("native-curve-secret-key", "native-curve-allowed-keys"):
        with pytest.raises(ConfigError, match="go together"):
            node.resolve({name: "x"})
    config = node.resolve({"native-curve-secret-key": "/s", "native-curve-allowed-keys": "/a"})
    config.save(str(tmp_path / "node.json"))
    assert node.NodeConfig.load(str(tmp_path / "node.json")).curve == curve.Curve("/s", "/a")
