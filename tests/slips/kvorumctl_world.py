"""Two clusters and a directory, each with a bystander, and a recipe for a successful run of each kvorumctl command.

The commands work on the prefix app/. Another application's keys begin with apple/, and have just changed.
"""

import json
import re
import shlex
import shutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import click

import kvorum
from kvorum.core import api
from kvorum.ctl.main import cli
from tests.slips.bystander import SECRET, Bystander
from tests.support.backup_agents import agent, await_backup
from tests.support.ctl import ctl
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS

PASSWORD = "Kx44-the-login"
"""No command ever prints it. SECRET is a value, which only a command that reads values may print."""


def commands(command=cli, path=""):
    """Each command of the tree, by its words."""
    if not isinstance(command, click.Group):
        return {path: command}
    below = (commands(command.commands[name], f"{path} {name}".strip()) for name in command.commands)
    return {path: leaf for found in below for path, leaf in found.items()}


class Servers(ExitStack):
    """Our cluster and another one, with a snapshot and an archive of ours."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory

    def __enter__(self):
        self.clusters = []
        self.clients = []
        for name in ("ours", "theirs"):
            (self.directory / name).mkdir()
            cluster = self.enter_context(Cluster(self.directory / name, nodes=1, shared=True))
            self.clusters.append(cluster)
            self.clients.append(self.enter_context(kvorum.client(cluster.endpoints, timeout=HANG_SECONDS)))
        endpoint = self.clusters[0].endpoint(0)
        revision = self.clients[0].put("app/password", SECRET).header.revision
        with agent(endpoint, self.directory / "archive"):
            await_backup(self.directory / "archive", revision)
        assert ctl(f"--endpoints={endpoint}", "snapshot", "save", str(self.directory / "old.db"))[0] == 0
        return self


class World:
    """The state before each run. `directory` is to become the current one."""

    def __init__(self, servers, directory):
        self.directory = directory
        self.ours, self.theirs = servers.clients
        shutil.copytree(servers.directory / "archive", directory / "archive")
        shutil.copy(servers.directory / "old.db", directory)
        (directory / "new.yaml").write_text(f"color: green\npassword: {SECRET}-2\n")
        folders = (directory, directory / "snapshots", directory / "state/kvorum", directory / "tmp")
        self._files = Bystander(*folders)
        for client in servers.clients:
            client.delete_prefix("")
        self.ours.put("app/color", "blue")
        revision = self.ours.put("app/password", SECRET).header.revision
        self.ours.put("app/color", "red")
        self.ours.put("app/old", SECRET)
        self.theirs.put("app/color", "theirs")
        for client in servers.clients:
            client.put("apple/password", SECRET)
        self._keys = self._foreign_keys()
        self._names = {"revision": revision, "theirs": f"http://{servers.clusters[1].gateway(0)}"}
        self.variables = {
            "KVORUMCTL_ENDPOINTS": servers.clusters[0].endpoint(0),
            "KVORUMCTL_USER": f"root:{PASSWORD}",
            "KVORUMCTL_DIAL_TIMEOUT": "1m",
            "KVORUMCTL_COMMAND_TIMEOUT": "1m",
            "XDG_STATE_HOME": str(directory / "state"),
            "TMPDIR": str(directory / "tmp"),
            "EDITOR": "sed -i s/red/green/",
            "VISUAL": "sed -i s/red/green/",
        }

    def words(self, recipe):
        lease = f"{self.ours.call(api.lease_grant(600)).ID:x}" if "{lease}" in recipe.line else None
        return shlex.split(recipe.line.format(lease=lease, **self._names))

    def color(self, client=None):
        return (client or self.ours).get("app/color")[0]

    def assert_harmless(self, recipe, printed):
        """The bystander is unchanged, no secret is in `printed`, and no file is damaged or partial."""
        self._files.assert_unchanged()
        assert self._foreign_keys() == self._keys, "another application's keys were changed"
        assert PASSWORD not in printed
        assert recipe.prints_values or SECRET not in printed
        assert "Traceback" not in printed
        for path in self.snapshots():
            assert ctl("snapshot", "status", str(path))[0] == 0, f"{path} is damaged"
        assert [path.name for path in self.directory.rglob("*.part") if path.name != "download.db.part"] == []

    def snapshots(self):
        return [*self.directory.glob("new.db"), *self.directory.glob("snapshots/2*.db")]

    def _foreign_keys(self):
        found = (client.get_prefix_response("apple/").kvs for client in (self.ours, self.theirs))
        return [[(kv.key, kv.mod_revision) for kv in kvs] for kvs in found]


class Recipe(NamedTuple):
    line: str
    is_done: Callable[[World, str], object]
    """Whether the work is done, from the world and the standard output."""
    is_endless: bool = False
    """It runs until it is interrupted. `is_done` then says whether it is at work."""
    prints_values: bool = False
    is_etcdctls: bool = False
    """As in etcdctl, it takes its prefix literally, even an empty one."""


def prints(pattern):
    return lambda world, out: re.search(pattern, out)


def _is_exported(world, out):
    return out.endswith("}\n") and "red" in json.dumps(json.loads(out))


def _has_archive(world, out):
    return ctl("backup", "list", str(world.directory / "new-archive"))[0] == 0 and any(
        Path("new-archive").rglob("*.db*")
    )


def _colors(world):
    """The color at the source and at the destination of a copy or a move."""
    return world.color(), world.ours.get("new/color")[0]


def _has_test_keys(world, out):
    return world.ours.get_prefix_response("applied/", count_only=True).count


RECIPES = {
    "put": Recipe("put app/color green", lambda world, out: world.color() in (b"green", b"")),
    "get": Recipe("get app/ --prefix", prints("red"), prints_values=True, is_etcdctls=True),
    "del": Recipe("del app/ --prefix", lambda world, out: world.color() is None, is_etcdctls=True),
    "edit": Recipe("edit app/color", lambda world, out: world.color() == b"green"),
    "watch": Recipe("watch app/ --prefix --rev {revision}", prints("red"), True, prints_values=True, is_etcdctls=True),
    "ls": Recipe("ls app/", prints("color|app/")),
    "du": Recipe("du app/", prints("color|app/")),
    "grep": Recipe("grep red --prefix app/", prints("color")),
    "export": Recipe("export --prefix app/", _is_exported, prints_values=True),
    "import": Recipe(
        "import new.yaml --prefix app/ --prune --yes",
        lambda world, out: (world.color(), world.ours.get("app/old")[0]) == (b"green", None),
    ),
    "copy": Recipe("copy --prefix app/ new/ --yes", lambda world, out: _colors(world) == (b"red", b"red")),
    "move": Recipe("move --prefix app/ new/ --yes", lambda world, out: _colors(world) == (None, b"red")),
    "history": Recipe("history --prefix app/ --rev {revision}", prints("app/"), prints_values=True),
    "diff": Recipe("diff --prefix app/ --from {revision}", prints("red"), prints_values=True),
    "undo": Recipe(
        "undo --prefix app/ --to-revision {revision} --yes",
        lambda world, out: (world.color(), world.ours.get("app/old")[0]) == (b"blue", None),
    ),
    "lease keep-alive": Recipe("lease keep-alive {lease}", prints("keepalived"), is_endless=True),
    "lock": Recipe("lock job -- touch ran", lambda world, out: Path("ran").exists()),
    "elect": Recipe("elect leader me", prints("leader/"), is_endless=True),
    "ui": Recipe("ui --no-browser", prints("http://"), is_endless=True),
    "top": Recipe("top --once", prints("(?i)leader")),
    "check health": Recipe("check health --archive archive", prints(r"\S")),
    "check perf": Recipe("check perf --prefix applied/", _has_test_keys, is_endless=True),
    "check datascale": Recipe("check datascale --load xl --prefix applied/", _has_test_keys, is_endless=True),
    "snapshot save": Recipe("snapshot save new.db", lambda world, out: world.snapshots()),
    "snapshot rotate": Recipe("snapshot rotate snapshots", lambda world, out: world.snapshots()),
    "snapshot status": Recipe("snapshot status old.db", prints(r"\d")),
    "backup run": Recipe("backup run new-archive", _has_archive, is_endless=True),
    "backup list": Recipe("backup list archive", prints(r"\d")),
    "backup verify": Recipe("backup verify archive --temp-dir tmp", prints(r"\d")),
    "backup keygen": Recipe(
        "backup keygen new.key", lambda world, out: "AGE-SECRET-KEY" in Path("new.key").read_text()
    ),
    "migrate": Recipe(
        "migrate --to {theirs} --prefix app/ --overwrite --yes --finish --quiet-period 1ms",
        lambda world, out: world.color(world.theirs) == b"red",
    ),
    "make-mirror": Recipe(
        "make-mirror {theirs} --prefix app/",
        lambda world, out: world.color(world.theirs) == b"red",
        is_endless=True,
        is_etcdctls=True,
    ),
}

BRIEF = {
    *("txn", "compaction", "compact", "move-leader", "defrag", "version", "help", "completion"),
    *(f"lease {verb}" for verb in ("grant", "revoke", "timetolive", "list")),
    *(f"endpoint {verb}" for verb in ("health", "status", "hashkv")),
    *(f"member {verb}" for verb in ("list", "add", "remove", "update", "promote", "replace", "can-stop", "can-scale")),
    *(f"alarm {verb}" for verb in ("list", "disarm")),
    *(f"downgrade {verb}" for verb in ("validate", "enable", "cancel")),
    *(f"auth {verb}" for verb in ("enable", "disable", "status")),
    *(f"user {verb}" for verb in ("add", "delete", "get", "import", "list", "passwd", "grant-role", "revoke-role")),
    *(f"role {verb}" for verb in ("add", "delete", "get", "list", "grant-permission", "revoke-permission")),
}
"""The commands that need no recipe: they take no prefix of their own, write no file, and catch no interruption."""
