"""The files with keys that a client is given."""

from __future__ import annotations

from pathlib import Path
from typing import Any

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


@pytest.mark.parametrize("from_file", ["curve_server_key", "curve_client_key"])
def test_a_file_is_read_again_while_the_other_key_is_from_memory(tmp_path: Path, from_file: str) -> None:
    old, new = (Path(create_certificates(tmp_path, name)[1]) for name in ("old", "new"))
    arguments: dict[str, Any] = {"curve_server_key_data": old.read_text(), "curve_client_key_data": old.read_bytes()}
    arguments |= {from_file: old, f"{from_file}_data": None}
    before = Curve.of(old, old)
    after = Curve.of(new, old) if from_file == "curve_server_key" else Curve.of(old, new)
    with kvorum.client("127.0.0.1:1", **arguments) as client:
        assert client._keys.reread() == before
        new.rename(old)
        assert client._keys.reread() == after


def test_keys_from_memory_are_not_shown_and_never_turn_encryption_off(tmp_path: Path) -> None:
    path = Path(create_certificates(tmp_path, "app")[1])
    public, secret = load_certificate(path)
    keys: dict[str, Any] = {"curve_server_key_data": public, "curve_client_key_data": secret}
    with kvorum.client("127.0.0.1:1", **keys) as client:
        assert client._keys.given == (public, public, secret)
        assert repr(secret) not in f"{client!r} {vars(client)} {vars(client._keys)}"
    with pytest.raises(ValueError, match="gRPC, which has no CURVE"):
        kvorum.client("https://127.0.0.1:1", **keys)
    with pytest.raises(ValueError, match="not both"):
        kvorum.client("127.0.0.1:1", curve_client_key=path, **keys)
    with pytest.raises(ValueError, match="needs two keys"):
        kvorum.client("127.0.0.1:1", curve_client_key_data=secret)
    with pytest.raises(TypeError, match=r"For a path, use curve_client_key$"):
        kvorum.client("127.0.0.1:1", **keys | {"curve_client_key_data": path})
