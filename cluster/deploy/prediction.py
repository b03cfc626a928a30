"""Predicts the facts after a step, so that --check can show the whole plan.

A *step* is one action of the playbook (steps.py), and the *facts* are what it has observed on a host. A *view* is the
cluster as a serving member reports it: its members, leader, users and roles. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from cluster.deploy import monitoring, settings, steps, watching
from cluster.deploy.facts import CONFIG, MEMBER_UNIT, PREPARED, Data, Facts, Member, Unit, View
from cluster.deploy.inventory import Package
from cluster.deploy.steps import File, Step

_RUNNING = Unit(running=True, enabled=True)


class Prediction:
    """The predicted state of the hosts and of the secrets directory, assuming that every step succeeds."""

    def __init__(self, facts: dict[str, Facts], secrets: dict[str, str], package: Package) -> None:
        self.facts = dict(facts)
        self.secrets = dict(secrets)
        self.package = package
        self.view = next(
            (observed.view for observed in facts.values() if observed.view and observed.view.members), None
        )
        """The predicted cluster, as its members would report it. None until it is founded, or if no member serves."""
        self._cluster = next(
            (observed.data.cluster for observed in facts.values() if observed.data and observed.view), "new"
        )
        self._count = 0

    def apply(self, step: Step) -> None:
        alias = step.host
        match step:
            case steps.Keep():
                self.secrets |= step.files
            case steps.Install():
                self._install(alias)
            case steps.Write():
                self._write(alias, step.files)
            case steps.Configure():
                self._write(alias, [File(CONFIG, step.config)])
            case steps.Restart():
                self._write(alias, [File(CONFIG, step.config)])
                if step.install:
                    self._install(alias)
                self._start(alias)
            case steps.Start():
                self._start(alias)
            case steps.SetAside():
                idle = replace(self.facts[alias].system, busy_ports=())
                self.facts[alias] = replace(self.facts[alias], data=None, view=None, system=idle, stray_wal="")
                self._set_unit(alias, MEMBER_UNIT, Unit())
            case steps.Snapshot():
                self.facts[alias] = replace(self.facts[alias], snapshots=self.facts[alias].snapshots | {step.path: 0})
            case steps.Prepare():
                self._write(alias, [File(PREPARED, step.marker)])
            case steps.Discard():
                self._write(alias, [File(PREPARED, None)])
            case steps.Switch():
                self._switch(step)
            case steps.StopEtcd() | steps.StartEtcd():
                self._set_etcd(alias, running=isinstance(step, steps.StartEtcd))
            case steps.Force():
                self._force(step)
            case steps.InstallFromDebian():
                self._write(alias, [File(monitoring.READS, "")])
                self._set_unit(alias, watching.PROMETHEUS_UNIT, _RUNNING)
            case steps.Serve():
                self._write(alias, step.files)
                self._set_unit(alias, step.unit, _RUNNING)
            case steps.Disable():
                self._set_unit(alias, step.unit, Unit())
                left = tuple(unit for unit in self.facts[alias].idle_etcd_units if unit != step.unit)
                self.facts[alias] = replace(self.facts[alias], idle_etcd_units=left)
            case _:
                assert self.view is not None, step
                self.view = self._view_after_call(self.view, step)
        self.publish()

    def _view_after_call(self, view: View, step: Step) -> View:
        """The cluster after a step that calls its API."""
        match step:
            case steps.AddLearner():
                return replace(view, members=(*view.members, Member(self._new_id(), "", step.peer_urls, True)))
            case steps.Promote():
                return _edited(view, step.member, lambda member: replace(member, is_learner=False))
            case steps.Remove():
                return replace(view, members=tuple(member for member in view.members if member.id != step.member))
            case steps.SetUser():
                users = {step.name: (step.name,)}
                roles = {step.name: step.permissions}
                return replace(view, users=view.users | users, roles=view.roles | roles)
            case steps.EnableAuth():
                return replace(view, auth=True)
        assert isinstance(step, steps.Greet), step
        return view

    def publish(self) -> None:
        """Copy the predicted view of the cluster into the facts of every running member."""
        ids = {member.id for member in self.view.members} if self.view else set()
        for alias, facts in self.facts.items():
            serves = facts.data is not None and facts.data.member in ids and facts.unit().running
            self.facts[alias] = replace(facts, view=self.view if serves else None, alone=None)

    def _new_id(self) -> str:
        self._count += 1
        return f"new{self._count}"

    def _install(self, alias: str) -> None:
        new = self.package
        self.facts[alias] = replace(self.facts[alias], package=new.checksum, version=new.version, formats=new.formats)

    def _write(self, alias: str, files: Iterable[File]) -> None:
        merged = self.facts[alias].files | {file.path: file.content for file in files}
        self.facts[alias] = replace(
            self.facts[alias], files={p: text for p, text in merged.items() if text is not None}
        )

    def _set_unit(self, alias: str, name: str, unit: Unit) -> None:
        self.facts[alias] = replace(self.facts[alias], units=self.facts[alias].units | {name: unit})

    def _start(self, alias: str) -> None:
        """Predict the start of a member. The first start makes the cluster serve, and a host without data gets the data
        directory of the member with its peer URL."""
        self._set_unit(alias, MEMBER_UNIT, _RUNNING)
        config = settings.parse(self.facts[alias].files[CONFIG])
        first = [entry.partition("=") for entry in settings.listed(config, "initial-cluster")]
        if self.view is None:
            members = self._stopped_cluster() or [Member(self._new_id(), "", (url,)) for _, _, url in first]
            self.view = View(members[0].id, tuple(members))
        if self.facts[alias].data is None:
            name = settings.text_of(config["name"])
            urls = {url for member, _, url in first if member == name}
            (id,) = (member.id for member in self.view.members if urls & set(member.peer_urls))
            self.view = _edited(self.view, id, lambda member: replace(member, name=name))
            self.facts[alias] = replace(
                self.facts[alias], data=Data(settings.data_dir(config), self._cluster, id, name)
            )

    def _set_etcd(self, alias: str, *, running: bool) -> None:
        etcd = self.facts[alias].etcd
        assert etcd is not None
        etcd = replace(etcd, running=running, is_retired=not running, is_final=not running)
        self.facts[alias] = replace(self.facts[alias], etcd=etcd)

    def _switch(self, step: steps.Switch) -> None:
        """Predict that a host replaces its data by the restored data. The first host to do so also replaces the
        cluster's member list."""
        config = settings.parse(step.config)
        # The start of the recovery's ID makes the invented member IDs the same on all hosts, and unlike the old ones.
        recovery = self.facts[step.host].files[PREPARED][:6]
        name = settings.text_of(config["name"])
        founders = [entry.partition("=")[::2] for entry in settings.listed(config, "initial-cluster")]
        members = tuple(Member(f"{recovery}-{its}", its, (url,)) for its, url in founders)
        if self.view is None or self.view.members != members:
            self.view = self._view_with_members(members)
        self._cluster = step.cluster or self._cluster
        self._write(step.host, [File(CONFIG, step.config), step.mark, File(PREPARED, None)])
        self._set_unit(step.host, MEMBER_UNIT, Unit())
        data = Data(settings.data_dir(config), self._cluster, f"{recovery}-{name}", name)
        self.facts[step.host] = replace(self.facts[step.host], data=data, stray_wal="")

    def _force(self, step: steps.Force) -> None:
        """Predict that a member continues alone, and serves as the only member of its cluster."""
        data = self.facts[step.host].data
        config = settings.parse(step.config)
        assert data is not None
        urls = settings.listed(config, "initial-advertise-peer-urls", "listen-peer-urls")
        self._cluster = data.cluster
        self.view = self._view_with_members((Member(data.member, data.name, urls),))
        self._write(step.host, [File(CONFIG, step.config), step.mark])
        if step.install:
            self._install(step.host)
        self._set_unit(step.host, MEMBER_UNIT, _RUNNING)

    def _view_with_members(self, members: tuple[Member, ...]) -> View:
        """The predicted view with `members` as its member list, led by the first. If there is no view yet, the result
        has no users, and has authentication on if root has a password."""
        known = self.view or View("", auth="clients/root/password" in self.secrets)
        return replace(known, leader=members[0].id, members=members)

    def _stopped_cluster(self) -> list[Member]:
        """The presumed members of a cluster that does not serve, and so cannot list them: the hosts with data, and in
        an unfinished founding also the hosts that are configured for it."""
        members = []
        for facts in self.facts.values():
            config = settings.parse(facts.files.get(CONFIG, ""))
            urls = settings.listed(config, "initial-advertise-peer-urls", "listen-peer-urls")
            if facts.data:
                self._cluster = facts.data.cluster
                members.append(Member(facts.data.member, facts.data.name, urls))
            elif config.get("initial-cluster-state") == "new":
                members.append(Member(self._new_id(), "", urls))
        return members


def _edited(view: View, id: str, edit: Callable[[Member], Member]) -> View:
    return replace(view, members=tuple(edit(member) if member.id == id else member for member in view.members))
