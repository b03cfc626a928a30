"""A model of hosts for the planner: steps that can stop anywhere, hosts that fail, and the invariants."""

import itertools
from collections import Counter
from dataclasses import replace

import pytest

from cluster.deploy import etcd_move, planner, settings, steps
from cluster.deploy.curve_keys import public_key
from cluster.deploy.facts import CONFIG, ETC, MEMBER_UNIT, PREPARED, RECOVERED, Alone, Data, Facts, System, Unit, View
from cluster.deploy.inventory import Host, Inventory, Package
from cluster.deploy.keyring import Keyring
from cluster.deploy.prediction import Prediction
from cluster.deploy.run import Run
from cluster.deploy.trust import anchor, is_pair, parsed

DAY = 86400
PACKAGE = Package("/kvorum.deb", "first", "0.9.0", "amd64", formats={"directory": 1, "wal": 2, "store": 7})


class Interrupted(Exception):
    pass


def blank(number):
    address = f"10.0.0.{number}"
    more = {"free_bytes": 1 << 40, "glibc": "2.36", "programs": ("apt-get", "dpkg")}
    return Facts(system=System((), "amd64", (address,), {f"h{number}": (address,)}, **more))


class World(Prediction):
    def __init__(self, members=3, is_confirmed=False):
        """Unless `is_confirmed`, a question ends the run."""
        super().__init__({f"h{number}": blank(number) for number in range(1, 10)}, {}, PACKAGE)
        self.inventory = Inventory(tuple(Host(f"h{n}") for n in range(1, members + 1)), PACKAGE, "/hosts.secrets")
        self.is_confirmed = is_confirmed
        self.now, self.dead, self.counts = 1.8e9, set(), Counter()
        self.founding, self.said, self.notes, self.checked, self.restored = None, [], [], [], set()
        self.prepared, self.etcd_revision, self.returns_to_etcd = {}, 50, False
        self.copies = {}
        """Root's credentials as a client holds them, who gets new ones only just before the old ones are retired."""

    @property
    def aliases(self):
        return [host.alias for host in self.inventory.hosts]

    def want(self, **changes):
        self.inventory = replace(self.inventory, **changes)
        self.package = self.inventory.package

    def set_hosts(self, **changes):
        self.want(hosts=tuple(replace(host, **changes) for host in self.inventory.hosts))

    def change(self, alias, **changes):
        self.facts[alias] = replace(self.facts[alias], **changes)

    def put(self, alias, name, text):
        self._write(alias, [steps.File(f"{ETC}/{name}", text)])

    def file(self, alias, name):
        return self.facts[alias].files.get(f"{ETC}/{name}", "")

    def stop(self, alias):
        self._set_unit(alias, MEMBER_UNIT, Unit(enabled=True))

    def members(self):
        """The hosts that have a member's data, by the member's ID."""
        ids = {member.id for member in self.view.members} if self.view else ()
        return {one.data.member: alias for alias, one in self.facts.items() if one.data and one.data.member in ids}

    def running(self):
        members = self.members().items()
        return {id: alias for id, alias in members if alias not in self.dead and self.facts[alias].unit().running}

    def has_quorum(self):
        voters = [one.id for one in self.view.members if not one.is_learner] if self.view else []
        return 2 * len(self.running().keys() & voters) > len(voters)

    def observe(self):
        views, running = {}, self.running()
        if self.has_quorum():
            voters = [one.id for one in self.view.members if not one.is_learner and one.id in running]
            self.view = replace(self.view, leader=self.view.leader if self.view.leader in voters else voters[-1])
            members = tuple(replace(one, listening=one.id in running) for one in self.view.members)
            whole = replace(self.view, members=members)
            views = {alias: whole if id in voters else View(whole.leader) for id, alias in running.items()}
        known = self.view and tuple(replace(one, listening=one.id in running) for one in self.view.members)
        alone = {alias: Alone(known, self.view.revision) for alias in running.values() if not views}
        return {
            alias: Facts("no route")
            if alias in self.dead
            else replace(self.facts[alias], view=views.get(alias), alone=alone.get(alias))
            for alias in (*self.aliases, *self.inventory.monitoring, *self.inventory.etcd_hosts)
        }

    def run(self, dice=None, source=None, **requests):
        """With `dice`, the run may end at any point. `source` is what the backup contains. Returns the problems."""
        inventory, self.said, self.notes = replace(self.inventory, **requests), [], []
        run = Run(source=source, is_confirmed=self.is_confirmed)
        for _ in range(200):
            plan = planner.plan(inventory, run, self.observe(), self.secrets, self.now, ("rules", {"a.json": "{}"}))
            self.ended_with = run = plan.following
            self.notes += plan.notes
            if not plan.steps:
                self.checked = [f"{step.host}: {step.says}" for step in plan.checks]
                return plan.problems
            if dice and dice.random() < 0.15:
                self._interrupt(plan.steps, dice)
            for step in self._shuffled(plan.steps, dice):
                self.execute(step)
        raise AssertionError(f"no convergence: {self.said[-5:]}")

    @staticmethod
    def _shuffled(planned, dice):
        hosts = sorted({step.host for step in planned})
        if dice:
            dice.shuffle(hosts)
        return sorted(planned, key=lambda step: hosts.index(step.host))

    def _interrupt(self, planned, dice):
        for _, group in itertools.groupby(self._shuffled(planned, dice), lambda step: step.host):
            its = list(group)
            done = dice.randrange(len(its) + 1)
            for step in its[:done]:
                self.execute(step)
            for step in its[done : done + 1]:
                self.counts[f"interrupted {type(step).__name__}"] += 1
                if isinstance(step, steps.Keep):
                    self.execute(replace(step, files=dict(list(step.files.items())[: dice.randrange(len(step.files))])))
                elif isinstance(step, steps.Write):
                    self.execute(replace(step, files=step.files[: dice.randrange(len(step.files))]))
                elif isinstance(step, steps.Restart) and step.install and dice.random() < 0.5:
                    self._install(step.host)
                    self._set_unit(step.host, MEMBER_UNIT, replace(self.facts[step.host].unit(), stale=True))
                elif isinstance(step, steps.Restart):
                    self._stop_safely(step)
                elif isinstance(step, steps.Prepare):
                    self._write(step.host, [steps.File(PREPARED, None)])
                elif isinstance(step, steps.Switch):
                    self._switch_in_part(step, dice.randrange(4))
                elif isinstance(step, steps.SetAside):
                    self._set_unit(step.host, MEMBER_UNIT, Unit())
                elif isinstance(step, steps.Force) and dice.random() < 0.5:
                    self.execute(replace(step, mark=steps.File("/nowhere", None)))
        raise Interrupted

    def _switch_in_part(self, step, parts):
        marker = self.facts[step.host].files[PREPARED]
        self._set_unit(step.host, MEMBER_UNIT, Unit())
        if parts >= 1:
            self.change(step.host, data=None)
        if parts >= 2:
            self._write(step.host, [step.mark, steps.File(CONFIG, step.config)])
            self.change(step.host, data=Data(settings.data_dir(settings.parse(step.config))))
        if parts >= 3:
            self.execute(step)
            self._write(step.host, [steps.File(PREPARED, marker)])

    def _stop_safely(self, step):
        had_quorum = self.has_quorum()
        self.stop(step.host)
        assert self.has_quorum() or not had_quorum or sum(not one.is_learner for one in self.view.members) <= 2

    def execute(self, step):
        assert step.host not in self.dead
        self.said.append(f"{step.host}: {step.says}")
        self.counts[type(step).__name__] += 1
        had_quorum, members = self.has_quorum(), self.members()
        recovery = Keyring("", self.secrets).recovery
        if isinstance(step, steps.Keep):
            kept = [name for name in step.files if "/" not in name and name.endswith((".pem", ".key_secret"))]
            assert not self.secrets.keys() & kept, "a generation is overwritten"
        elif isinstance(step, steps.Restart):
            self._stop_safely(step)
        elif isinstance(step, steps.SetAside):
            is_replaced = recovery.id and self.facts[step.host].files.get(RECOVERED, "").strip() != recovery.id
            assert step.host not in members.values() or is_replaced or self.returns_to_etcd, "a member loses its data"
            had_quorum = had_quorum and not self.returns_to_etcd
        elif isinstance(step, steps.Prepare):
            self.prepared[step.host] = step.flags
        elif isinstance(step, steps.Switch):
            assert self.prepared.keys() >= set(self.aliases), "a member stops before all hosts have the data"
            assert step.marker == self.facts[step.host].files[PREPARED]
            assert recovery.source.identity in self.facts[step.host].files[PREPARED]
            self.restored.add((recovery.id, self.prepared[step.host]))
            had_quorum = False
        elif isinstance(step, steps.Force):
            assert set(self.running().values()) <= {step.host}, "two clusters"
        elif isinstance(step, steps.Configure):
            assert not self.facts[step.host].data
        elif isinstance(step, steps.Start) and not self.facts[step.host].data:
            config = settings.parse(self.facts[step.host].files[CONFIG])
            if config["initial-cluster-state"] == "new":
                assert not Keyring("", self.secrets).record.cluster, "a second bootstrap"
                assert not self.dead & set(self.aliases)
                self.founding = self.founding or config["initial-cluster"]
                assert config["initial-cluster"] == self.founding, "a second bootstrap"
            else:
                urls = {url for member in self.view.members for url in member.peer_urls}
                assert {entry.partition("=")[2] for entry in settings.listed(config, "initial-cluster")} == urls
        self.apply(step)
        if any(one.running for one in etcd_move.members(self.facts).values()):
            self.etcd_revision += 1  # applications keep writing
            assert not self.running(), "etcd and kvorum serve at the same time"
        marks = {self.facts[one].files.get(RECOVERED) for one in self.aliases if self.facts[one].unit().running}
        assert len(marks) == 1 or not (isinstance(step, steps.Start) and recovery.source), "two clusters"
        assert self.has_quorum() or not had_quorum, step
        self._check_trust()

    def credentials(self, name="root"):
        prefix = f"clients/{name}/"
        return {path.removeprefix(prefix): text for path, text in self.secrets.items() if path.startswith(prefix)}

    def _check_trust(self):
        """Also of dead members, which must be able to return."""
        members = [alias for alias in self.members().values() if self.file(alias, "peer.pem")]
        for one, other in itertools.product(members, repeat=2):
            assert anchor(self.file(one, "peer.pem"), self.file(other, "peer-ca.pem")), (one, other, self.said[-3:])
            assert is_pair(self.file(one, "peer.pem"), self.file(one, "peer.key"))
        clients = [one for one in (self.credentials(), self.copies) if "env" in one and "client.pem" in one]
        for client, alias in itertools.product(clients, members):
            where = (alias, client is self.copies, self.said[-3:])
            assert anchor(self.file(alias, "server.pem"), client["ca.pem"]), where
            assert anchor(client["client.pem"], self.file(alias, "clients-ca.pem")), where
            keys = [public_key(self.file(alias, f"cluster.key_secret{suffix}")) for suffix in ("", ".next")]
            assert public_key(client["cluster.key"]) in keys, where
            assert public_key(self.file(alias, "cluster.key")) in keys, where

    def check_converged(self):
        assert sorted(self.running().values()) == sorted(self.aliases)
        assert len(self.view.members) == len(self.aliases)
        assert not any(member.is_learner for member in self.view.members)
        for host in self.inventory.hosts:
            facts = self.facts[host.alias]
            assert (facts.package, facts.unit()) == (self.package.checksum, Unit(running=True, enabled=True))
            assert host.settings.items() <= settings.parse(facts.files[CONFIG]).items()
            assert len(parsed(self.file(host.alias, "peer-ca.pem"))) == 1
            for name in ("peer.pem", "server.pem"):
                assert parsed(self.file(host.alias, name))[0].ends > self.now + 100 * DAY
        assert (self.run(), self.said) == ((), [])


def hosts(*numbers):
    return tuple(Host(f"h{number}") for number in numbers)


def lose(world, *aliases):
    for alias in aliases:
        world.facts[alias] = blank(int(alias[1:]))


def change_data(world, alias, **changes):
    world.change(alias, data=replace(world.facts[alias].data, **changes))


def refused(world, text, **requests):
    """And nothing has changed."""
    before = dict(world.facts), dict(world.secrets)
    with pytest.raises(steps.Refusal, match=text):
        world.run(**requests)
    assert (world.facts, world.secrets) == before


def restarts(world):
    return [line.partition(":")[0] for line in world.said if ": restart" in line]
