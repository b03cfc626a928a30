"""The metrics port's log lines about its TLS files. tests/native/test_tls_trust.py tests the files themselves."""

from __future__ import annotations

import shutil
import socket
from pathlib import Path

import pytest

from cluster.config.tls import Tls
from cluster.runtime import log
from cluster.supervisor.monitoring import tls
from tests.support.tls_files import TlsFiles


def test_unusable_files_are_logged_once(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    log.setup("n1")
    files, key = TlsFiles(tmp_path / "files"), str(tmp_path / "late.key")
    port = tls.TlsFiles(Tls(files.certificate, key, "", "", "", "", 12, 0, 0))
    for _ in range(3):
        with pytest.raises(ConnectionAbortedError, match="No such file"):
            port.wrap(socket.socket())
    shutil.copy(files.key, key)
    port.wrap(socket.socket()).close()
    assert [line.partition("metrics port: ")[2] for line in capfd.readouterr().err.splitlines()] == [
        f"key {key}: No such file or directory; until that is fixed, there are no connections",
        "the files are usable again",
    ]
