"""The directory with the keys of clients, and how changes of it are noticed."""

from __future__ import annotations

import os
import random
import shutil
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
import zmq

from cluster.cli import keygen
from cluster.config import curve
from cluster.ipc import client_keys, sockets
from cluster.ipc.client_keys import ClientKeys, SubscriberKeys
from cluster.ipc.subscriber_limit import SubscriberLimit
from cluster.runtime.metrics import WatchMetrics
from tests.conftest import PortBlock
from tests.timing import eventually


class Directory:
    def __init__(self, root: Path) -> None:
        self.root, self.allowed = root, root / "allowed"
        self.allowed.mkdir()
        self.server = self.make("server").public
        self.config = curve.Curve(str(root / "server.key_secret"), str(self.allowed))

    def make(self, name: str, user: str = "") -> curve.KeyFile:
        assert keygen.main(str(self.root / name), user) == 0
        return curve.read(str(self.root / f"{name}.key_secret"))

    def allow(self, name: str, user: str = "") -> bytes:
        made = self.make(name, user)
        shutil.copy(self.root / f"{name}.key", self.allowed)
        return made.public


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Directory:
    monkeypatch.setattr(client_keys, "CHECK_SECONDS", 0.0)
    return Directory(tmp_path)


def test_keys_are_read_again_when_files_come_change_and_go(directory: Directory) -> None:
    ada = directory.allow("ada", "ada")
    keys = ClientKeys(directory.config)
    assert keys.users == {ada: "ada", directory.server: ""}
    assert not keys.refresh()
    bob = directory.allow("bob")
    assert keys.refresh()
    assert keys.users == {ada: "ada", bob: "", directory.server: ""}
    path = directory.allowed / "ada.key"
    path.write_text(path.read_text().replace('"ada"', '"eve"'))
    assert keys.refresh()
    assert keys.users[ada] == "eve"
    path.unlink()
    assert keys.refresh()
    assert keys.users == {bob: "", directory.server: ""}


def test_a_faulty_file_lets_nobody_in_and_harms_no_other(
    directory: Directory, capfd: pytest.CaptureFixture[str]
) -> None:
    ada = directory.allow("ada")
    (directory.allowed / "bob.key").write_text("public-key = nonsense")
    (directory.allowed / "README").write_text("not a key")
    assert ClientKeys(directory.config).users == {ada: "", directory.server: ""}
    assert "bob.key: it has no valid key" in capfd.readouterr().err


def test_a_key_that_could_not_be_read_is_read_again(
    directory: Directory, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """The file does not change when the process has free descriptors again."""
    ada = directory.allow("ada")
    keys = ClientKeys(directory.config)
    bob = directory.allow("bob")
    with monkeypatch.context() as patched:
        patched.setattr(curve, "read", Mock(side_effect=OSError("Too many open files")))
        keys.refresh()
        assert not keys.refresh()
    assert keys.users == {ada: "", directory.server: ""}
    logged = capfd.readouterr().err
    assert (logged.count("open files; this client key is not"), logged.count("open files; until that is")) == (1, 1)
    assert keys.refresh()
    assert keys.users == {ada: "", bob: "", directory.server: ""}


def test_without_the_directory_the_keys_stay_and_the_log_says_so_once(
    directory: Directory, capfd: pytest.CaptureFixture[str]
) -> None:
    directory.allow("ada")
    keys = ClientKeys(directory.config)
    before = keys.users
    directory.allowed.rename(directory.root / "elsewhere")
    assert not keys.refresh()
    assert not keys.refresh()
    assert keys.users == before
    assert capfd.readouterr().err.count("No such file or directory") == 1
    with pytest.raises(OSError, match="allowed, the directory with clients' keys: No such file"):
        ClientKeys(directory.config)


def test_the_nodes_own_file_needs_both_keys_of_a_pair(directory: Directory) -> None:
    directory.make("other")
    others_secret = (directory.root / "other.key_secret").read_text().splitlines()[-1]
    (directory.root / "mixed").write_text((directory.root / "server.key").read_text() + others_secret)
    for name in ("server.key", "mixed"):
        with pytest.raises(OSError, match="it needs a secret key, and the public key that belongs to it"):
            ClientKeys(directory.config._replace(secret_key=str(directory.root / name)))


def test_the_clusters_keys_follow_its_files_and_survive_unusable_ones(directory: Directory) -> None:
    """The model: a good file counts, a missing next file ends its key, and anything else changes nothing."""
    made = [directory.make(f"cluster{number}") for number in range(3)]
    texts = {key: (directory.root / f"cluster{number}.key_secret").read_text() for number, key in enumerate(made)}
    files = Path(directory.config.secret_key), Path(directory.config.secret_key + curve.NEXT)
    keys, rng = ClientKeys(directory.config), random.Random(1)
    current, upcoming = keys.own.current, []
    content, seen = [current, None], set()
    for _ in range(150):
        which, key = rng.randrange(2), rng.choice(made)
        step = rng.choice(["write", "write", "cut", "remove", "rename"])
        if step == "rename" and files[1].exists():
            files[1].rename(files[0])
            content = [content[1], None]
        elif step == "remove":
            files[which].unlink(missing_ok=True)
            content[which] = None
        else:
            files[which].write_text(texts[key][: rng.randrange(len(texts[key]) - 2)] if step == "cut" else texts[key])
            content[which] = "damaged" if step == "cut" else key
        before = current, *upcoming
        if isinstance(content[0], curve.KeyFile):
            current = content[0]
            if content[1] != "damaged":
                upcoming = [content[1]] if content[1] else []
        assert keys.refresh() == ((current, *upcoming) != before)
        assert keys.own.pairs == (current, *upcoming)
        assert keys.users == {pair.public: "" for pair in keys.own.pairs}
        is_stale = any(keys.failures.values())
        assert is_stale == (content[0] is None or "damaged" in content)
        seen.add((len(upcoming), is_stale))
    assert len(seen) == 4


@pytest.mark.parametrize("reads_before", [0, 1])
def test_a_rename_during_a_check_does_not_hide_the_new_key(
    directory: Directory, monkeypatch: pytest.MonkeyPatch, reads_before: int
) -> None:
    new, path = directory.make("new"), directory.config.secret_key
    os.rename(directory.root / "new.key_secret", path + curve.NEXT)
    keys, read, reads = curve.ClusterKeys(path), curve.read, []

    def racing(name: str) -> curve.KeyFile:
        if len(reads) == reads_before:
            os.rename(path + curve.NEXT, path)
        reads.append(name)
        return read(name)

    monkeypatch.setattr(curve, "read", racing)
    keys.refresh()
    assert (keys.current, keys.failure) == (new, "")


def test_who_may_not_subscribe_is_logged_and_counted(
    directory: Directory,
    context: zmq.Context[zmq.Socket[bytes]],
    ports: PortBlock,
    capfd: pytest.CaptureFixture[str],
) -> None:
    metrics, url = WatchMetrics(), f"tcp://127.0.0.1:{ports.base}"
    metrics.open(str(directory.root / "board"))
    directory.allow("ada")
    keys = ClientKeys(directory.config)
    guard = SubscriberKeys(context, keys, metrics)
    socket = sockets.broadcaster(context, url, keys.own.current)
    limit = SubscriberLimit(socket, 100, metrics.refused_connections)
    told = ""

    def tick() -> None:
        nonlocal told
        guard.tick(limit.tick())
        told += capfd.readouterr().err
        time.sleep(0.01)

    def subscriber(name: str = "") -> zmq.Socket[bytes]:
        made = context.socket(zmq.SUB)
        if name:
            key = curve.read(str(directory.root / f"{name}.key_secret"))
            made.curve_serverkey = directory.server
            made.curve_publickey, made.curve_secretkey = key.public, key.secret
        made.subscribe(b"topic")
        made.connect(url)
        return made

    ada = subscriber("ada")
    eventually(lambda: socket.poll(0), step=tick)
    assert socket.recv() == b"\1topic"
    directory.make("eve")
    for refused, reason in ("eve", "127.0.0.1: its key is not allowed"), ("", "a client does not use CURVE"):
        stranger = subscriber(refused)
        eventually(lambda reason=reason: f"port for broadcasts: {reason}" in told, what=reason, step=tick)
        stranger.close()
    assert metrics.value(str(directory.root / "board"), "kvorum_watch_refused_connections_total") >= 2
    ada.close()
