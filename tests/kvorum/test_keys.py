"""The files with keys that a client is given."""

from __future__ import annotations

from pathlib import Path

import pytest
from zmq.auth import create_certificates, load_certificate

import kvorum
from kvorum.ctl.base.options import Settings
from kvorum.keys import Curve, Keyring


def test_a_client_takes_its_own_keys_and_the_clusters_public_one(tmp_path: Path) -> None:
    server, _ = create_certificates(tmp_path, "server")
    public, secret = create_certificates(tmp_path, "client")
    assert Curve.of(server, secret) == (load_certificate(server)[0], *load_certificate(secret))
    assert Curve.of(None, None) is None
    with pytest.raises(ValueError, match="is empty"):
        Curve.of("", "")
    with pytest.raises(ValueError, match="has no secret key"):
        kvorum.client(curve_server_key=server, curve_client_key=public)
    with pytest.raises(ValueError, match="needs two keys"):
        kvorum.client(curve_client_key=secret)
    with pytest.raises(OSError, match="missing"):
        kvorum.client(curve_server_key=server, curve_client_key=tmp_path / "missing.key_secret")


def test_files_are_read_again_and_an_unusable_one_keeps_its_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("server", "client", "new-server", "new-client"):
        create_certificates(tmp_path, name)
    monkeypatch.chdir(tmp_path)
    first, second = Keyring("server.key", "client.key_secret"), Keyring()
    second.adopt(first)
    monkeypatch.chdir("/")
    server, client = tmp_path / "server.key", tmp_path / "client.key_secret"
    for path in server, client:
        before, text = Curve.of(server, client), path.with_name(f"new-{path.name}").read_text().rstrip()
        path.unlink()
        assert first.reread() == before
        for size in range(0, len(text) - 1, 7):
            path.write_text(text[:size])
            assert first.reread() == before
        path.write_text(text)
        assert first.reread() == second.current() == Curve.of(server, client) != before


def test_kvorumctl_creates_clients_while_a_file_is_replaced(tmp_path: Path) -> None:
    """As the backup agent does."""
    old, new = (create_certificates(tmp_path, name) for name in ("old", "new"))
    settings = Settings(["127.0.0.1:1"], 1.0, 1.0, "simple", False, "", "", *old, False)

    def keys() -> Curve | None:
        with settings.client(settings.endpoints[0]) as client:  # it connects at the first call
            return client._keys.given

    first = keys()
    Path(old[0]).write_text("")
    assert keys() == first == Curve.of(old[1], old[1])
    Path(new[0]).rename(old[0])
    assert keys() == Curve.of(new[1], old[1])
