"""A command that is given a directory above or inside a data directory names that one, and does not use it."""

from pathlib import Path

import pytest

from cluster.cli import can_stop, check, export, export_whole_log, formats, reset_root_password, salvage, wal
from cluster.config.node import resolve
from cluster.datadir import wrong_path
from cluster.datadir.data_dir import DataDir, UnusableDataDir


def start(given: str, _: Path) -> int:
    with pytest.raises(UnusableDataDir) as refusal:
        DataDir.open(resolve({"data-dir": given}))
    print(refusal.value)
    return refusal.value.code


def ask_can_stop(given: str, file: Path) -> int:
    file.write_text(f"data-dir: {given}\n")
    return can_stop.main(str(file), ())


COMMANDS = {
    "node": start,
    "check": lambda given, _: check.main(resolve({"data-dir": given}), "", ()),
    "can-stop": ask_can_stop,
    "reset-root-password": lambda given, _: reset_root_password.main(given, "", "", prompt=False),
    "export": lambda given, file: export.main(given, str(file)),
    "salvage": lambda given, file: salvage.main(given, str(file)),
    "whole-log": lambda given, file: export_whole_log.main(given, str(file)),
    "wal": lambda given, _: wal.main("verify", given),
    "formats": lambda given, _: formats.main(given, ""),
}


def create(root: Path, *names: str) -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


@pytest.mark.parametrize("given", ["srv", "srv/kv", "srv/kv/a/store"])
@pytest.mark.parametrize("command", COMMANDS)
def test_the_data_directory_is_named(tmp_path, capsys, command, given):
    create(tmp_path, "srv/kv/a/member.json", "srv/kv/a/store/CURRENT")
    assert COMMANDS[command](str(tmp_path / given), tmp_path / "file.yml") != 0
    text = "".join(capsys.readouterr())
    assert f"you probably mean {tmp_path}/srv/kv/a" in text
    assert "move" not in text.lower()
    assert not (tmp_path / given / "member.json").exists()


@pytest.mark.parametrize(
    ("names", "given", "expected"),
    [
        (["a/member/snap/db"], ".", "you probably mean {0}/a"),
        (["a/member/snap/db", "a/member/wal/0000000000000000-0000000000000000.wal"], "a/member", "probably mean {0}/a"),
        (["a/member.json", "b/member.json"], ".", "you probably mean {0}/a or {0}/b"),
        (["a/member.json", "wal/0000000000000001.wal"], ".", "you probably mean {0}/a"),
        (["a/member.json", "a/wal/0000000000000001.wal"], "a/wal", "you probably mean {0}/a"),
        (["log/0000000000000001.wal"], "log", "{0}/log holds a member's WAL or store"),
        (["a/store/CURRENT"], ".", "{0}/a/store holds a member's WAL or store"),
    ],
)
def test_a_start_recognizes_other_data(tmp_path, capsys, names, given, expected):
    create(tmp_path, *names)
    start(str(tmp_path / given), tmp_path)
    text = capsys.readouterr().out
    assert expected.format(tmp_path) in text
    assert "move" not in text.lower()


def test_only_a_start_advises_making_room(tmp_path, capsys):
    create(tmp_path, "notes.txt")
    assert reset_root_password.main(str(tmp_path), "", "", prompt=False) == 1
    assert capsys.readouterr().err.endswith("it contains 'notes.txt'\n")


def test_a_cycle_of_links_ends_the_search(tmp_path):
    for name in "ab":
        (tmp_path / name).symlink_to(tmp_path)
    assert wrong_path.explain(tmp_path) == ""
