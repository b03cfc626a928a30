"""Matches the hosts of the inventory with the members of the cluster, and works out the settings of each. Pure.

A host is the member whose data it has. Only a host without data is matched by its address or its name. The order of the
inventory plays no part. A *recovery* replaces the cluster: by a restore, a move from etcd, or one member continuing
alone (recovery.py).

The playbook works in *rounds*, each of which observes the hosts and then acts. A host's *facts* are what it has
observed there. `facts.data` describes the member's data directory. `facts.view` is the cluster's state as the member
reports it, and None unless the member serves. `facts.alone` is the report of a member that runs without a leader.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property

from cluster.certificates import reading
from cluster.deploy import settings
from cluster.deploy.codec import as_bytes
from cluster.deploy.facts import CONFIG, HOME, RECOVERED, Facts, Member, View
from cluster.deploy.inventory import Host, Inventory
from cluster.deploy.keyring import Keyring, Recovery
from cluster.deploy.run import Run
from cluster.deploy.settings import Settings, Value, host_of, listed
from cluster.deploy.steps import Refusal

DAMAGED = 65
"""The exit code of a member that cannot use its data."""


class Machine:
    """A reachable host of the inventory, with its observed facts and the settings that it should have.

    Attributes:
      installed: the settings that its configuration file has now.
      own_part: the text of the file's part that does not come from the inventory (settings.py).
      settings: the settings that it should have.
      member: its entry in the cluster's member list, or None.
      is_former: its data is that of a cluster which a recovery has replaced.
    """

    def __init__(self, host: Host, facts: Facts, model: Settings | None, is_former: bool) -> None:
        """Work out the host's settings. A host without a usable configuration file copies `model`, the settings of an
        existing member, or gets secure defaults if that is None. Raises Refusal."""
        self.host = host
        self.alias = host.alias
        self.is_former = is_former
        self.facts = replace(facts, view=None, alone=None, denied=False) if is_former else facts
        self.member: Member | None = None
        text = facts.files.get(CONFIG, "")
        try:
            self.installed = settings.parse(text)
            self.own_part = settings.own_part(text)
            own = settings.parse(self.own_part)
        except ValueError as error:
            raise Refusal(f"{self.alias}: {CONFIG} is not TOML ({error}): correct it") from error
        if not self._keeps_own_part(own, model):
            name = host.name or (facts.data and facts.data.name) or host.alias
            address, advertised = self._addresses()
            if model is None:
                self.own_part = settings.secured(name, address, advertised)
            else:
                self.own_part = settings.like(model, name, address, advertised)
            if facts.data:  # it has lost its configuration file
                self.own_part = settings.assign(self.own_part, {"data-dir": facts.data.path})
        self.settings: dict[str, Value] = settings.parse(self.own_part) | host.settings
        self.name = settings.text_of(self.settings.get("name", "default"))

    def _keeps_own_part(self, own: Settings, model: Settings | None) -> bool:
        """Whether the host's configuration file can stay: it describes the member that the host is, or will be."""
        if self.facts.data:
            return settings.data_dir(self.installed) == self.facts.data.path
        # A host without data keeps its file only to join an existing cluster, and only if the file has the right name,
        # this host's address, and the same URL scheme for peers as the existing member `model`.
        if model is None or "name" not in own or self.host.name not in ("", own["name"]):
            return False
        urls, others = (listed(each, "initial-advertise-peer-urls", "listen-peer-urls") for each in (own, model))
        is_here = all(host_of(url) in self._addresses() for url in urls)
        return bool(urls and others) and is_here and urls[0].partition(":")[0] == others[0].partition(":")[0]

    def _addresses(self) -> tuple[str, str]:
        """The IP address to listen on, and the host to advertise in URLs. Raises Refusal.

        The advertised host is that same address, so that members do not depend on DNS. It is a name only if
        kvorum_address gives one, or if the operator's certificates do not cover the address.
        """
        host = self.host
        system = self.facts.system
        found = [
            resolved
            for name in host.names
            for resolved in system.resolved.get(name, ())
            if resolved in system.addresses
        ]
        if host.address and not found and settings.as_address(host.address):
            raise Refusal(f"{self.alias}: kvorum_address is {host.address}, but it has {', '.join(system.addresses)}")
        if not system.addresses:
            raise Refusal(f"{self.alias} has no address but loopback")
        # Prefer an own address to which the inventory's names resolve, and else take that of the default route.
        address = (*found, *system.addresses)[0]
        candidates = (host.address,) if host.address else (address, *host.names)
        for name in candidates:
            with contextlib.suppress(reading.CertificateError):  # an alias need not be a host name
                if all(reading.covers(as_bytes(supplied.certificate), name) for supplied in host.supplied.values()):
                    return address, name
        raise Refusal(
            f"{self.alias}: its certificates must be valid for {host.address or address}, or for the name that "
            "kvorum_address gives"
        )

    def config(self, **first_start: str | None) -> str:
        """The text of the host's configuration file. The keywords set settings that matter only at a first start, such
        as `initial_cluster`; a value of None removes one."""
        changes = {name.replace("_", "-"): value for name, value in first_start.items()}
        return settings.render(
            settings.assign(self.own_part, changes) if changes else self.own_part, self.host.settings
        )

    def urls(self, advertise: str, listen: str, default: str) -> tuple[str, ...]:
        """The URLs of the setting `advertise` or, if it is unset, of the setting `listen`. If both are unset, it is
        `default`. A wildcard host such as 0.0.0.0 is replaced by the host's address."""
        found = listed(self.settings, advertise, listen) or (default,)
        return tuple(
            settings.with_host(url, self.facts.system.addresses[0]) if settings.is_wildcard(host_of(url)) else url
            for url in found
        )

    @cached_property
    def peer_urls(self) -> tuple[str, ...]:
        return self.urls("initial-advertise-peer-urls", "listen-peer-urls", "http://localhost:2380")

    @cached_property
    def client_url(self) -> str:
        urls = self.urls("advertise-client-urls", "listen-client-urls", "http://localhost:2379")
        return min(urls, key=lambda url: settings.is_loopback(host_of(url)))

    @cached_property
    def endpoint(self) -> str:
        """The HOST:PORT of the native API, for kvorumctl."""
        return self.urls("advertise-native-url", "listen-native-url", "tcp://127.0.0.1:2381")[0].removeprefix("tcp://")

    def path(self, setting: str) -> str:
        return settings.path(self.settings, setting)

    def file(self, setting: str) -> str:
        """The content of the file that a setting names, or ""."""
        return self.facts.files.get(self.path(setting), "")

    @property
    def directories(self) -> tuple[str, ...]:
        """The directories outside /var/lib/kvorum that the member writes to. The playbook must set them up, because the
        member's systemd unit does not provide them."""
        logs = [
            self.path("audit-log"),
            *(output for output in listed(self.settings, "log-outputs") if output.startswith("/")),
        ]
        found = {settings.data_dir(self.settings), self.path("wal-dir"), *(log.rpartition("/")[0] for log in logs)}
        return tuple(
            sorted(directory for directory in found if directory and not f"{directory}/".startswith(f"{HOME}/"))
        )

    @property
    def data_directories(self) -> tuple[str, str]:
        """The data directory and the WAL directory that the member uses now; "" if it has none, or no separate one."""
        return (self.facts.data.path if self.facts.data else ""), settings.path(self.installed, "wal-dir")

    @property
    def revocation_lists(self) -> tuple[str, ...]:
        """The paths of the certificate revocation lists (CRLs) that the member's settings name.

        The playbook checks that these files exist. If one is missing, the member starts, but refuses every certificate.
        """
        return tuple(filter(None, map(self.path, ("client-crl-file", "peer-crl-file"))))

    @property
    def position(self) -> tuple[int, ...]:
        return self.facts.data.position if self.facts.data else (0, 0)

    @property
    def serves(self) -> bool:
        return self.facts.view is not None

    @property
    def is_changed(self) -> bool:
        return settings.effective(self.installed) != settings.effective(self.settings)

    @property
    def is_lost(self) -> bool:
        """Whether the host's member cannot return, because its data is gone or unusable."""
        data = self.facts.data
        unit = self.facts.unit()
        if self.member is None or self.serves:
            return False
        if data is None:
            return bool(self.member.name)  # a member without a name has never started, so it has lost nothing
        if data.lacks_wal and self.member.name:  # without a name, it may only be starting for the first time
            return True
        return data.refused or data.member != self.member.id or (unit.exit_code == DAMAGED and not unit.running)


class Site:
    """The state that one round plans from: the inventory, the secrets directory and the facts of the hosts, with the
    hosts matched to the cluster's members. `notes` collects messages for the operator."""

    def __init__(
        self, inventory: Inventory, run: Run, facts: Mapping[str, Facts], keyring: Keyring, now: float
    ) -> None:
        """Match the hosts with the members. Raises Refusal."""
        self.inventory = inventory
        self.run = run
        self.facts = facts
        self.keyring = keyring
        self.now = now
        self.notes: list[str] = []
        hosts = sorted(inventory.hosts, key=lambda host: host.alias)
        self.unreachable = [host for host in hosts if facts[host.alias].unreachable]
        reachable = [host for host in hosts if host not in self.unreachable]
        seen = [facts[host.alias] for host in reachable]

        # These facts decide how the hosts are read. The round's phase (phases.py) is derived from the result.
        self.expects_restored_data = keyring.has_unfinished_restore or self._asks_for_restore()
        """Whether the cluster is about to get its data from a backup or from etcd, or has just got it."""
        self.is_cluster_replaced = _is_cluster_replaced(keyring.recovery, seen)
        """Whether the recovery in recovery.json has replaced the former cluster, or is doing so. It stays true after
        the recovery is done."""
        self.mark = keyring.recovery.id if self.is_cluster_replaced else keyring.recovery.previous
        """The ID of the recovery that created the present cluster, or "" if there was none. The cluster's hosts have it
        in the file RECOVERED."""

        self.model = _model([(host, facts[host.alias]) for host in reachable], self.expects_restored_data)
        model = self._model_settings()
        former = _with_former_data(seen, self.mark)
        self.machines = [Machine(host, facts[host.alias], model, facts[host.alias] in former) for host in reachable]
        self.revision = _highest_revision(seen)
        """The highest revision that a running member reports."""
        self._check_distinct()

        self.caller = self._choose_caller()
        """The member through which the playbook calls the cluster's API: the leader if it is in the inventory, else any
        serving voter, else None."""
        self.view: View | None = self.caller.facts.view if self.caller else None
        self.members = self.view.members if self.view else ()
        self.absent: dict[str, Member] = {}
        """The members of the unreachable hosts, by alias."""
        self.strangers = self._match()
        """The members that the inventory does not name."""

    def _asks_for_restore(self) -> bool:
        """Whether the run has the option RESTORE or FROM_ETCD, and is still before the point at which it begins to
        replace the data. A run that has found its restore already begun or complete does not count."""
        if not self.inventory.restore and not self.inventory.from_etcd:
            return False
        # `run.chosen` is the ID of the recovery that this run carries out, and "" until its first round has chosen one.
        return not self.run.chosen or self.run.chosen == self.keyring.prepared.id

    def _model_settings(self) -> Settings | None:
        if not self.model:
            return None
        text = self.facts[self.model].files[CONFIG]
        return settings.parse(settings.own_part(text))

    def _choose_caller(self) -> Machine | None:
        """The machine of the leader or, if none leads, of any serving voter. None if no voter serves.

        Raises Refusal if leaders disagree about the members.
        """
        voters = [machine for machine in self.machines if machine.facts.view and machine.facts.view.members]
        leaders = [voter for voter in voters if self.leads(voter)]
        member_lists = {leader.facts.view.members for leader in leaders if leader.facts.view}
        if len(member_lists) > 1:
            raise Refusal(
                f"{' and '.join(leader.alias for leader in leaders)} each lead a cluster with other members. Stop the "
                "members that were replaced, or run this again if the membership has just changed"
            )
        candidates = leaders or voters
        return candidates[0] if candidates else None

    def _check_distinct(self) -> None:
        for what, counts in (
            ("peer URL", Counter(url for machine in self.machines for url in machine.peer_urls)),
            ("name", Counter(machine.name for machine in self.machines)),
        ):
            for value, count in counts.items():
                if count == 1:
                    continue
                aliases = [machine.alias for machine in self.machines if value in (machine.name, *machine.peer_urls)]
                raise Refusal(f"{' and '.join(aliases)} have the same {what}, {value}: each member needs its own")

    def _match(self) -> list[Member]:
        """Assign the members to the machines and to the unreachable hosts. Returns the members that match no host."""
        left = list(self.members)

        def take(matching: list[Member]) -> Member | None:
            return left.pop(left.index(matching[0])) if matching else None

        # Match by the member ID in the data first, then by peer URL, and unreachable hosts by name or address.
        current = [machine for machine in self.machines if not machine.is_former]
        for machine in current:
            machine.member = take(
                [each for each in left if machine.facts.data and machine.facts.data.member == each.id]
            )
        for machine in current:
            machine.member = machine.member or take(
                [each for each in left if set(each.peer_urls) & set(machine.peer_urls)]
            )
        for host in self.unreachable:
            names = {host.name, host.alias, host.address, host.target} - {""}
            if member := take([each for each in left if names & {each.name, *map(host_of, each.peer_urls)}]):
                self.absent[host.alias] = member
        return left

    @staticmethod
    def leads(machine: Machine) -> bool:
        facts = machine.facts
        return facts.view is not None and facts.data is not None and facts.view.leader == facts.data.member

    @cached_property
    def holders(self) -> list[Machine]:
        """The machines that count as present members, so that their keys and certificates are in use or can be at any
        moment. A member that has lost its data, or whose data a recovery has replaced, is left out."""
        if self.view is None:
            return [machine for machine in self.machines if machine.facts.data and not machine.is_former]
        return [
            machine
            for machine in self.machines
            if machine.member
            and not machine.is_lost
            and (machine.facts.data or (machine.facts.unit().enabled and not machine.is_changed))
        ]

    @property
    def is_complete(self) -> bool:
        """Whether every member is on a reachable host of the inventory, so that the files of all members are known.
        Only then may a rotation of keys go on."""
        if self.view is None:
            return not self.holders and not self.unreachable
        return not self.absent and not self.strangers

    def is_current(self, machine: Machine) -> bool:
        """Whether the machine has the inventory's package."""
        return machine.facts.package == self.inventory.package.checksum

    def urls_of_others(self, machine: Machine) -> tuple[str, ...]:
        """The URLs that the machine must reach on the other members: their peer ports, and their native ports, which
        `can-stop` and the backup agent use."""
        others = [other for other in self.machines if other is not machine]
        urls = [url for other in others for url in (*other.peer_urls, f"tcp://{other.endpoint}")]
        return tuple(url for url in urls if url.count("://") == 1 and not settings.is_loopback(host_of(url)))

    def note(self, text: str) -> None:
        if text not in self.notes:
            self.notes.append(text)


def _mark_of(facts: Facts) -> str:
    return facts.files.get(RECOVERED, "").strip()


def _is_cluster_replaced(recovery: Recovery, seen: list[Facts]) -> bool:
    """Whether `recovery` has replaced the former cluster, or is doing so. `seen` are the facts of the reachable hosts.

    A restore counts as soon as it is recorded. A recovery with the option SURVIVOR counts only once that member has
    continued alone, after which its host has the recovery's ID in the file RECOVERED.
    """
    if not recovery.id:
        return False
    if recovery.done or recovery.source:
        return True
    return any(_mark_of(facts) == recovery.id for facts in seen)


def _with_former_data(seen: list[Facts], mark: str) -> list[Facts]:
    """The facts of the hosts whose data is from before the recovery with the ID `mark`: their file RECOVERED lacks that
    ID, and the recovered cluster does not list their member."""
    if not mark:
        return []
    views = [facts.view for facts in seen if facts.view and _mark_of(facts) == mark]
    member_ids = {member.id for view in views for member in view.members}
    unmarked = [facts for facts in seen if _mark_of(facts) != mark]
    return [facts for facts in unmarked if facts.data and facts.data.member not in member_ids]


def _highest_revision(seen: list[Facts]) -> int:
    revisions = [facts.view.revision for facts in seen if facts.view]
    revisions += [facts.alone.revision for facts in seen if facts.alone]
    return max(revisions, default=0)


def _model(hosts: list[tuple[Host, Facts]], expects_restored_data: bool) -> str:
    """The alias of the host whose settings new members copy, or "" if there is none.

    That is a member with its data, preferably one that serves. During a restore, a host that has a configuration file
    but no data will do too.
    """
    for host, facts in sorted(hosts, key=lambda each: each[1].view is None):
        with contextlib.suppress(ValueError):  # Machine reports it
            text = facts.files.get(CONFIG, "")
            settings.parse(settings.own_part(text))
            if facts.data and facts.data.member and settings.data_dir(settings.parse(text)) == facts.data.path:
                return host.alias
            if expects_restored_data and not facts.data and {"name", "listen-peer-urls"} <= settings.parse(text).keys():
                return host.alias
    return ""
