"""Relative paths in the image's commands, as they are written for etcd's image and for kvorum's."""

import pytest

from ops.kvorum_server import working_directory


@pytest.mark.parametrize(
    ("words", "is_etcds"),
    [
        ("snapshot save backup/s.db", True),
        ("--cert-file=./backup/tls.crt", True),
        ("--config-file etcd.yml", True),
        ("snapshot save s.db", False),
        ("snapshot save /backup/s.db", False),
        ("--cert-file=certs/tls.crt", False),
        ("put backup ../x", False),
        (f"put key {'v' * 5000}", False),
    ],
    ids=lambda value: str(value)[:30],
)
def test_only_a_path_that_the_volume_lacks_selects_etcds_directory(tmp_path, monkeypatch, words, is_etcds):
    for name in ("root/backup", "root/certs", "volume/certs"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "root/etcd.yml").touch()
    monkeypatch.setattr(working_directory, "ETCDS", tmp_path / "root")
    monkeypatch.setattr(working_directory, "OWN", tmp_path / "volume")
    assert working_directory.names_a_path_of_etcds(words.split()) == is_etcds
