"""The hosts n1 to n4, and the steps that an operator can take.

A step is a line such as "mistake n2 other-token": the name of a method, and its arguments. A step that is impossible at
its time does nothing, so any steps can follow the first one, `plan`.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import Message

from cluster.datadir.restore import from_snapshot
from kvorum import etcd_pb2 as pb
from kvorum.ctl.cluster.member import _settings_for
from kvorum.wire import Method
from storage.keyspace import Keyspace
from storage.snapshot import export
from storage.state.membership import NOBODY
from tests.simulation.mistakes.clients import Clients, call
from tests.simulation.mistakes.host import LIST, PEER_PORT, STATE, TOKEN, Facts, Host
from tests.simulation.mistakes.kernel import Process
from tests.simulation.node import Store
from tests.simulation.world import SECOND, World


class Copy(NamedTuple):
    path: Path
    time: int
    facts: Facts
    settings: dict[str, str]
    url: str


class Site:
    def __init__(self, world: World, root: Path) -> None:
        self.world = world
        network: dict[str, Host] = {}
        self.hosts = [Host(world, network, number, root) for number in range(1, 5)]
        self.clients = Clients(world, self.hosts)
        self.is_restored_wrongly = False
        self.has_undetectable_copy = False
        """An old copy was put back while no peer could know better (docs/reference/guarantees.md)."""
        self._backup = root / "backup"
        self._common: dict[str, str] = {}
        self._copies: dict[Host, Copy] = {}
        self._numbers = count(1)

    @property
    def members(self) -> list[Host]:
        """The hosts that are meant to serve."""
        return [host for host in self.hosts if host.settings]

    def take(self, step: str) -> None:
        self.world.tell(lambda: f"-- {step}")
        name, *words = step.split()
        hosts = {host.name: host for host in self.hosts}
        getattr(self, name.replace("-", "_"))(*[hosts.get(word, word) for word in words])

    def until(self, condition: Callable[[], object], seconds: float) -> bool:
        deadline = self.world.now + seconds * SECOND
        while not condition() and self.world.now < deadline:
            self.wait(0.02)
        return bool(condition())

    def command(self, host: Host, function: Callable[[], Any]) -> Any:
        results = []
        process = Process(host, "command", lambda: results.append(function()) or 0)
        self.until(lambda: results, 5)
        process.end()
        return results[0] if results else None

    def ask(self, method: Method, request: Message) -> Any:
        """Call a member of the main cluster that has served lately. Returns None if that fails."""
        hosts = [host for host in self.main_cluster() if host.is_running and not host.is_paused]
        host = max(hosts, key=self.clients.served_at.get, default=None)
        return host and self.command(host, lambda: call(host, method, request))

    def main_cluster(self) -> list[Host]:
        """The hosts with the data of the largest cluster, or of the oldest such one."""
        names = sorted({host.facts.cluster for host in self.members} - {0})
        clusters = [[host for host in self.members if host.facts.cluster == name] for name in names]
        return max(clusters, key=len, default=[])

    def member_id(self, host: Host) -> int:
        listed = self.ask(Method.MEMBER_LIST, pb.MemberListRequest()) or pb.MemberListResponse()
        return next((member.ID for member in listed.members if host.url in member.peerURLs), 0)

    def _as_founders(self, hosts: list[Host]) -> dict[str, str]:
        return self._common | {LIST: ",".join(f"{host.name}={host.url}" for host in hosts)}

    def _save_backup(self, path: Path) -> None:
        stores = [host.keyspace for host in self.main_cluster() if host.keyspace is not None]
        path.write_bytes(b"".join(export.snapshot(stores[0] if stores else Keyspace(Store(), NOBODY))[1]))

    # ---- steps: ordinary work

    def plan(self, size: str, *options: str) -> None:
        """Write the settings of the founders. The options are token, auto-join and initial-backup."""
        known = {
            "token": (TOKEN, "production"),
            "auto-join": ("auto-join", "true"),
            "initial-backup": ("initial-backup", str(self._backup)),
        }
        self._common = dict(known[option] for option in options)
        self._save_backup(self._backup)
        for host in self.hosts[: int(size)]:
            host.settings = self._as_founders(self.hosts[: int(size)])

    def wait(self, seconds: str | float) -> None:
        self.world.run(self.world.now + round(float(seconds) * SECOND))

    def await_removal(self, host: Host) -> None:
        """Wait until the store of another member has no member at this host's peer URL, but at most 15 s."""

        def is_removed() -> bool:
            stores = [other.keyspace for other in self.members if other is not host and other.keyspace is not None]
            rosters = [store.membership.members.values() for store in stores]
            return any(all(host.url not in member.peerURLs for member in roster) for roster in rosters)

        self.until(is_removed, 15)

    def start(self, *hosts: Host) -> None:
        """Start or restart these members; by default all that are down."""
        for host in hosts or [host for host in self.hosts if not host.is_running]:
            if host.settings:
                host.start()

    def stop(self, *hosts: Host) -> None:
        for host in hosts or self.hosts:
            host.stop()

    def add(self, host: Host) -> bool:
        """Run `member add`, and give the host the printed settings. Only --auto-join needs the token too."""
        added = self.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[host.url]))
        if added is None:
            return False
        if not host.settings and "auto-join" in self._common:
            host.settings = dict(self._common)
        for line in filter(None, _settings_for(host.name, added.member.ID, added.members)):
            name, _, value = line.removeprefix("KVORUM_").partition("=")
            host.settings[name.lower().replace("_", "-")] = value.strip('"')
        return True

    def update(self, host: Host) -> None:
        """Move a member to its second address with `member update`, and adapt the settings of all."""
        url = f"http://{host.addresses[1]}:{PEER_PORT}"
        if self.ask(Method.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=self.member_id(host), peerURLs=[url])):
            for other in self.members:
                other.settings = {name: value.replace(host.url, url) for name, value in other.settings.items()}
            host.url = url
            host.start()

    def replace(self, seconds: str) -> None:
        """Begin an empty cluster with a new token, host after host."""
        self._common[TOKEN] = f"token-{next(self._numbers)}"
        for host in self.members:
            self._reinstall(host)
            host.start()
            self.wait(seconds)
        self.is_restored_wrongly = False

    def restore(self, *options: str) -> None:
        """Restore a new backup on all members. The options are new-token, no-token, bump, rolling (host after host),
        and the mistakes no-list and uneven (only n1 has --bump-revision)."""
        path = self._backup.with_suffix(".new")
        self._save_backup(path)
        if "new-token" in options:
            self._common[TOKEN] = f"token-{next(self._numbers)}"
        omitted = {TOKEN: "no-token" in options, LIST: "no-list" in options}
        for host in self.members:
            self._reinstall(host)
            flags = {name: value for name, value in host.values.items() if not omitted.get(name)}
            bumps = host is self.hosts[0] if "uneven" in options else "bump" in options
            extra = from_snapshot.Options(bump_revision=1000 * bumps, mark_compacted=bumps)
            assert self.command(host, partial(from_snapshot.main, flags, str(path), extra)) == 0
            host.facts = Facts(is_restored=True)
            if "rolling" in options:
                host.start()
                self.wait(2)
        self.is_restored_wrongly = "no-list" in options or "uneven" in options
        self.start()

    def _reinstall(self, host: Host) -> None:
        host.wipe()
        host.has_lost_data = False
        host.settings = self._as_founders(self.members)
        host.mistakes = {}
        self.has_undetectable_copy = False
        self._copies.clear()

    # ---- steps: settings

    def mistake(self, host: Host, kind: str) -> None:
        """It takes effect at the next start."""
        entries = host.settings.get(LIST, "").split(",")
        own = f"{host.name}={host.url}"
        others = [entry for entry in entries if entry != own]
        mistyped = [entry.replace(PEER_PORT, f"239{host.name[1]}") for entry in others[-1:]]
        host.mistakes |= {
            "other-token": {TOKEN: f"typo-{host.name}"},
            "no-token": {TOKEN: ""},
            "mistyped-list": {LIST: ",".join([own, *others[:-1], *mistyped])},
            "short-list": {LIST: ",".join([own, *others[:-1]])},
            "long-list": {LIST: ",".join([*entries, f"n9=http://192.0.2.9:{PEER_PORT}"])},
            "no-list": {LIST: ""},
            "as-added": {LIST: self._as_founders(self.members)[LIST], STATE: "existing", TOKEN: ""},
            "other-state": {STATE: "" if host.settings.get(STATE) == "existing" else "existing"},
        }[kind]

    def correct(self, *hosts: Host) -> None:
        for host in hosts or self.hosts:
            if host.mistakes:
                host.mistakes = {}
                self.start(host)

    # ---- steps: disks

    def wipe(self, *hosts: Host) -> None:
        for host in hosts:
            host.wipe()

    def copy(self, seconds: str) -> None:
        """Stop, copy and start each machine in turn, with so much time between them."""
        self._copies.clear()
        for host in self.members:
            host.stop()
            path = host.directory.with_suffix(f".{next(self._numbers)}")
            _copy(host.directory, path)
            self._copies[host] = Copy(path, self.world.now, host.facts, dict(host.settings), host.url)
            host.start()
            self.wait(seconds)

    def put_back(self, host: Host, part: str) -> None:
        """Put back the copy of the directory, of the wal, or of the rest without the WAL."""
        copy = self._copies.get(host)
        if copy is None:
            return
        host.stop()
        wal = host.directory / "wal"
        kept = host.directory.with_suffix(".wal")
        _copy(wal if part == "rest" else copy.path / "wal", kept)
        if part != "wal":
            _copy(copy.path, host.directory)
        _copy(kept, wal)
        has_log = part != "rest" or host.facts.cluster  # with an empty one, it is no witness of its cluster
        host.facts = (copy.facts if has_log else Facts())._replace(is_old_copy=True)
        host.has_lost_data = True
        peers = [one for one in self.members if one.is_running and one.facts.cluster and one.reaches(host)]
        self.has_undetectable_copy |= not peers

    def roll_back(self) -> None:
        """Stop all machines, and return them to their copies, with their settings."""
        if not self._copies:
            return
        was_undetectable = self.has_undetectable_copy
        for host in self.members:
            host.wipe()
            host.settings = {}
            host.mistakes = {}
        for host, copy in self._copies.items():
            self.put_back(host, "directory")
            host.settings = dict(copy.settings)
            host.url = copy.url
            self.clients.writes = [write for write in self.clients.writes if write.time < copy.time]
        self.has_undetectable_copy = was_undetectable
        unfounded = [host for host in self._copies if not host.facts.cluster]
        if 2 * len(unfounded) > len(self._copies):  # the operator has rolled back the write that names the cluster
            for host in unfounded:
                host.facts = host.facts._replace(is_restored=True)

    # ---- steps: outages

    def pause(self, *hosts: Host) -> None:
        for host in hosts:
            host.is_paused = True

    def partition(self, *hosts: Host) -> None:
        """Separate these hosts from the others."""
        for host in self.hosts:
            host.is_cut_off = host in hosts
        for listener in [host.ports[PEER_PORT] for host in self.hosts if PEER_PORT in host.ports]:
            for caller in list(listener.callers.values()):
                if caller.host.is_cut_off != listener.host.is_cut_off:
                    caller.disconnect()

    def heal(self) -> None:
        for host in self.hosts:
            host.is_paused = host.is_cut_off = False


def _copy(source: Path, target: Path) -> None:
    if target.exists():
        shutil.rmtree(target)
    if source.exists():
        shutil.copytree(source, target)
