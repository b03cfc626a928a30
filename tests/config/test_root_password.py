"""Password files as people save them."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.cli.main import main
from cluster.config import root_password, sources
from cluster.runtime.exits import Exit


@pytest.mark.parametrize(
    "content",
    [" pä ss".encode(code) for code in ("utf-8", "utf-8-sig", "utf-16")]
    + [f" pä ss{end}".encode(code) for end in ("\n", "\r\n", "\n\n") for code in ("utf-8", "utf-16")],
)
def test_only_the_mark_and_line_breaks_are_removed(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "file").write_bytes(content)
    assert root_password.read(str(tmp_path / "file")) == " pä ss".encode()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "is empty"),
        (b" \r\n", "is empty"),
        (b"hunter2\nhunter3\n", "on one line"),
        (b"hunter2\xff", "UTF-8"),
        (b"hunter2" + "ä".encode() * 33, "longer than 72 bytes"),
        (b"hunter2" * 10_000, "larger than"),
        (None, "No such file"),
    ],
    ids=range(7),
)
def test_the_check_names_what_is_wrong_without_the_password(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], content: bytes | None, reason: str
) -> None:
    if content is not None:
        (tmp_path / "file").write_bytes(content)
    assert main(["node", "--check", f"--data-dir={tmp_path}/d", f"--root-password-file={tmp_path}/file"]) == Exit.USAGE
    printed = capsys.readouterr().err
    assert (reason in printed, "hunter" in printed) == (True, False)


def test_a_configuration_file_does_not_hide_the_variable(tmp_path: Path) -> None:
    (tmp_path / "etcd.yaml").write_text("name: a")
    variables = {"ETCD_CONFIG_FILE": f"{tmp_path}/etcd.yaml", "ETCD_ROOT_PASSWORD_FILE": "/secret"}
    assert sources.gather({}, variables, pytest.fail) == {"name": "a", "root-password-file": "/secret"}
