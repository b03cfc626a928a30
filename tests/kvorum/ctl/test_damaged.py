"""kvorumctl calls a damaged input file damaged, and names it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
from zmq.auth import create_certificates

from kvorum import etcd_pb2 as pb
from tests.kvorum.fake import FakeNode
from tests.kvorum.snapshot_files import PAGE, SAMPLE, written
from tests.support.ctl import ctl
from tests.support.old_certificates import Certificate

Damage = Callable[[bytes], bytes]
DAMAGES: dict[str, Damage] = {
    "empty": lambda data: b"",
    "cut": lambda data: data[:-20] if b"-key = " in data else data[: len(data) // 4],
    "garbage": lambda data: Random(1).randbytes(len(data)),
}
each_damage = pytest.mark.parametrize("damage", DAMAGES.values(), ids=DAMAGES)


def assert_damaged(path: Path, damage: Damage, *args: str) -> None:
    path.write_bytes(damage(path.read_bytes()))
    code, _, err = ctl(*args)
    assert code != 0
    assert f"{path} is damaged" in err.decode()


@pytest.mark.parametrize("which", [0, 1], ids=["server", "client"])
@pytest.mark.parametrize(
    "damage",
    [*DAMAGES.values(), lambda data: data.replace(b" = ", b" "), lambda data: data.replace(b'= "', b'= "~~~~~')],
)
def test_a_curve_key(tmp_path: Path, node: FakeNode, which: int, damage: Damage) -> None:
    files = create_certificates(tmp_path, "server")[0], create_certificates(tmp_path, "client")[1]
    flags = [f"--endpoints={node.address}", f"--curve-server-key={files[0]}", f"--curve-client-key={files[1]}"]
    assert_damaged(Path(files[which]), damage, *flags, "get", "k")


@each_damage
@pytest.mark.parametrize("flag", ["--cacert", "--cert", "--key"])
def test_a_certificate(tmp_path: Path, node: FakeNode, flag: str, damage: Damage) -> None:
    made = Certificate(tmp_path / "made")
    files = {name: tmp_path / name.strip("-") for name in ("--cacert", "--cert", "--key")}
    for name, path in files.items():
        path.write_bytes(Path(made.key_file if name == "--key" else made.file).read_bytes())
    flags = [f"{name}={path}" for name, path in files.items()]
    words = [f"--endpoints={node.address}", "migrate", f"--from={node.address.replace('tcp', 'https')}"]
    assert_damaged(files[flag], damage, *words, *flags)


@each_damage
@pytest.mark.parametrize("command", ["snapshot status", "user import"])
def test_a_snapshot(tmp_path: Path, node: FakeNode, command: str, damage: Damage) -> None:
    (path := tmp_path / "file").write_bytes(SAMPLE)
    assert_damaged(path, damage, f"--endpoints={node.address}", *command.split(), str(path))


@pytest.mark.parametrize(
    "role",
    [
        b"\xff",
        pb.Role(name=b"\xff").SerializeToString(),
        pb.Role(name=b"r", keyPermission=[{"permType": 9}]).SerializeToString(),
    ],
)
def test_a_role_in_a_snapshot(tmp_path: Path, node: FakeNode, role: bytes) -> None:
    (path := tmp_path / "file").write_bytes(written({b"authRoles": [(b"r", role)]}))
    assert len(path.read_bytes()) % PAGE == 0
    assert_damaged(path, bytes, f"--endpoints={node.address}", "user", "import", str(path))
    assert not node.batches
