"""The commands of `kvorum`, a correct use of each, and a directory in which a bystander watches them run."""

from __future__ import annotations

import argparse
import json
import re
import shutil
import sys
from collections.abc import Callable
from contextlib import chdir, redirect_stdout
from dataclasses import asdict
from io import StringIO
from pathlib import Path
from typing import NamedTuple

from cluster.certificates import reading
from cluster.cli.main import _parser, main
from cluster.config import curve, etcd_settings
from cluster.config.settings import SETTINGS
from cluster.deploy.inventory import Given
from kvorum._shared.backup import snapshot_file
from storage.snapshot import export
from tests.deploy.world import PACKAGE, blank
from tests.kvorum._shared.backup.archived import Archived
from tests.slips.bystander import SECRET, Bystander

KEY = f"{SECRET}:{SECRET}+%$#="
"""A secret of the length and the alphabet of a CURVE key."""

PROGRAM = (sys.executable, "-m", "cluster.cli.main")


def commands(parser=None, path=()):
    """The parser of each command, by the command's words."""
    parser = parser or _parser()
    groups = [action for action in parser._actions if isinstance(action, argparse._SubParsersAction)]
    if not groups:
        return {" ".join(path): parser}
    found = {}
    for name, below in groups[0].choices.items():
        found |= commands(below, (*path, name))
    return found


class Recipe(NamedTuple):
    """A correct use of a command, with paths relative to the world's directory."""

    positionals: str = ""
    options: str = ""
    is_done: Callable[[str], object] | None = None
    """Whether the work is done, given the standard output. None if the command needs more than the world's files."""
    writes: bool = False
    stdin: str = "/dev/null"

    def words(self, command):
        return [*command.split()[: self.depth(command)], *self.options.split(), *self.positionals.split()]

    @staticmethod
    def depth(command):
        """The number of words that name the command. The rest of a key in RECIPES only tells variants apart."""
        return len(command.partition(" (")[0].split())


def _is_snapshot(_):
    with open("out/download.db", "rb") as file:
        return snapshot_file.stored_checksum(file.fileno()) == snapshot_file.sha256(file.fileno())


def _is_member(_):
    with redirect_stdout(StringIO()):
        return main(["formats", "out/restored"]) == 0


def _is_key_pair(_):
    return curve.read_pair("out/ada.key_secret").public == curve.read("out/ada.key").public


def _certificates(path):
    return reading.certificates(Path(path).read_bytes())


def _is_pair(stem):
    return lambda _: _certificates(f"{stem}.pem")[0].has_key(reading.private_key(Path(f"{stem}.key").read_bytes()))


def _trusts(count):
    return lambda _: len(_certificates("certs/trusted.pem")) == count


def _prints(text):
    return lambda output: text in output


def _is_verified(output):
    return json.loads(output)["snapshots"] == 1


RECIPES = {
    "node": Recipe(options="--data-dir=out/node"),
    "node (check)": Recipe(options="--check --config-file=node.toml", is_done=_prints("is valid")),
    "local": Recipe(options="--nodes=1 --base-port=0"),
    "wal verify": Recipe("member", is_done=_prints(": ok: ")),
    "wal dump": Recipe("member", is_done=_prints("header")),
    "formats": Recipe("member", is_done=_prints('"store"')),
    "export": Recipe("member out/download.db", "", _is_snapshot, writes=True),
    "export (whole log)": Recipe("member out/download.db", "--whole-log", _is_snapshot, writes=True),
    "export (salvage)": Recipe("member out/download.db", "--salvage", _is_snapshot, writes=True),
    "snapshot restore": Recipe("saved.db", "--data-dir=out/restored", _is_member, writes=True),
    "snapshot restore (archive)": Recipe("archive", "--data-dir=out/restored", _is_member, writes=True),
    "snapshot verify": Recipe("archive", "--temp-dir=out", _is_verified),
    "keygen": Recipe("out/ada", "", _is_key_pair, writes=True),
    "cert create-ca": Recipe("out/ca", "", _is_pair("out/ca"), writes=True),
    "cert issue": Recipe("out/ada", "--ca=certs/ca", _is_pair("out/ada"), writes=True),
    "cert renew": Recipe("certs/n1", "--ca=certs/ca --new-key", _is_pair("certs/n1"), writes=True),
    "cert show": Recipe("certs/n1", is_done=_prints("SHA-256")),
    "cert trust": Recipe("certs/trusted.pem certs/new-ca", "", _trusts(3), writes=True),
    "cert distrust": Recipe("certs/trusted.pem certs/old-ca", "", _trusts(1), writes=True),
    "cert secret": Recipe("peers", "--host=a", _prints("tls.crt")),
    "cert renew-secret": Recipe(is_done=_prints("tls.crt"), stdin="secret.json"),
    "can-stop": Recipe(options="--config-file=node.toml", is_done=_prints("can stop")),
    "reset-root-password": Recipe(options="--data-dir=member"),
    "deploy": Recipe(is_done=_prints('"Install"'), stdin="request.json"),
    "version": Recipe(is_done=_prints("kvorum")),
}
"""A recipe for each command, and in parentheses for its variants that run other code."""


SECRET_SETTINGS = {
    setting.name: "{}"
    for setting in (*SETTINGS, *etcd_settings.SUPPORTED)
    if setting.metavar == "FILE" and re.search("key|password|secret", setting.name)
} | {"auth-token": "jwt,sign-method=HS256,priv-key={}"}
"""The settings that name a file with a secret, each with the template of its value."""

SECURED = {
    **dict.fromkeys(("cert-file", "client-cert-file", "peer-cert-file", "peer-client-cert-file"), "certs/n1.pem"),
    **dict.fromkeys(("key-file", "client-key-file", "peer-key-file", "peer-client-key-file"), "certs/n1.key"),
    **dict.fromkeys(("trusted-ca-file", "peer-trusted-ca-file"), "certs/ca.pem"),
    "data-dir": "out/node",
    "listen-client-urls": "https://127.0.0.1:0",
    "listen-client-http-urls": "http://127.0.0.2:0",
    "listen-peer-urls": "https://127.0.0.1:0",
    "native-curve-secret-key": "certs/curve/cluster.key_secret",
    "native-curve-allowed-keys": "certs/curve",
    "initial-backup": "archive",
}
"""Settings with which a node reads each of SECRET_SETTINGS."""


def secured(name, secret):
    """The flags of a secured node, with `secret` as the path in the setting `name`."""
    return [f"--{name}={text}" for name, text in (SECURED | {name: SECRET_SETTINGS[name].format(secret)}).items()]


def build(directory):
    """Fill `directory` with what the recipes read. The data has a key whose value is the secret."""
    directory.mkdir(exist_ok=True)
    with chdir(directory):
        archived = Archived(directory / "archive")
        archived.put(b"password", SECRET.encode())
        archived.snapshot()
        archived.put(b"color", b"blue")
        archived.segments()
        Path("saved.db").write_bytes(b"".join(export.snapshot(archived.keyspace)[1]))
        Path("node.toml").write_text('data-dir = "member"\n')
        _run("snapshot restore saved.db --data-dir=member")
        for name in ("ca", "old-ca", "new-ca"):
            _run(f"cert create-ca certs/{name}")
        _run("cert issue certs/n1 --ca=certs/ca --host=127.0.0.1")
        shutil.copy("certs/ca.pem", "certs/trusted.pem")
        _run("cert trust certs/trusted.pem certs/old-ca")
        Path("certs/curve").mkdir()
        _run("keygen certs/curve/cluster")
        Path("secret.json").write_text(_run("cert secret peers --host=a"))
        Path("request.json").write_text(json.dumps(_first_deployment()))


def _first_deployment():
    """The playbook's request to plan a cluster on blank hosts, for which the secrets have to be created."""
    hosts = ("h1", "h2", "h3")
    given = Given("out/hosts.ini", {"all": hosts}, hosts, {host: {} for host in hosts}, PACKAGE.path)
    facts = {host: asdict(blank(number)) for number, host in enumerate(hosts, 1)}
    return {"given": asdict(given), "package": asdict(PACKAGE), "facts": facts}


def _run(line):
    with redirect_stdout(StringIO()) as output:
        assert main(line.split()) == 0
    return output.getvalue()


class World:
    """A copy of the directory that `build` has filled, with a bystander in each directory that a command writes."""

    def __init__(self, built, directory):
        self.directory = Path(shutil.copytree(built, directory, dirs_exist_ok=True))
        self._bystander = Bystander(*(directory / name for name in (".", "out", "certs", "tmp")))
        self._names = self._listing()

    def _listing(self):
        """The files and directories, without those inside a member's data, where opening the store adds some."""
        names = {str(path.relative_to(self.directory)) for path in self.directory.rglob("*")}
        return {name for name in names if not name.startswith(("member/", "out/restored/"))}

    def created(self):
        return self._listing() - self._names

    def assert_harmless(self, printed):
        self._bystander.assert_unchanged()
        assert SECRET not in printed
        assert "Traceback" not in printed
