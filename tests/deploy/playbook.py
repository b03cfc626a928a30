"""Whole runs of cluster/deploy/rounds.py on the model of world.py, driven as the action plugin drives them.

The secrets directory, the backups and etcd are models too, so a run opens no connection.
"""

import json
import shlex
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.deploy import codec, etcd_move, rounds, steps
from cluster.deploy.facts import Data, Etcd
from cluster.deploy.inventory import Given
from cluster.deploy.keyring import Keyring, Source
from tests.deploy.world import Interrupted, World

COMMAND = "make deploy INVENTORY=/hosts.yml"
BUCKET, OTHER_BUCKET = "s3://backups/own", "s3://backups/other"
MOVE = "FROM_ETCD=etcd:2379"


class Failed(Exception):
    """The run has ended with these problems."""


class Playbook(World):
    """
    Attributes:
      variables: of every host in the inventory.
      backups: by location. Any other location has a snapshot.
      questions, summary: of the last run.
    """

    def __init__(self, members=3):
        super().__init__(members)
        self.variables, self.questions, self.summary = {}, [], ""
        self.packages, self.etcd_members = {}, {}
        own = Source(BUCKET, 1000, 70, 70, "1:70:9:70", "noon", cluster="new", keys=12)
        self.backups = {BUCKET: own, OTHER_BUCKET: replace(own, path=OTHER_BUCKET, point="2:70:9:70", cluster="f00")}

    @property
    def recovery(self):
        return Keyring("", self.secrets).recovery

    def grow_archive(self, revision):
        point = f"1:{revision}:9:{revision}"
        self.backups[BUCKET] = replace(self.backups[BUCKET], revision=revision, highest=revision, point=point)

    def start_etcd(self, *aliases):
        self.etcd_members = {f"e{alias[1:]}": alias for alias in aliases}
        self.want(etcd_hosts=tuple(alias for alias in aliases if alias not in self.aliases))
        for id, alias in self.etcd_members.items():
            self.change(alias, etcd=Etcd("e7cd", id, (2379, 2380)))

    def running_etcd(self):
        return [alias for alias, etcd in etcd_move.members(self.facts).items() if etcd.running]

    def deploy(self, options="", *, answer="hosts", check=False, before=lambda step: None):
        """Like `make deploy OPTIONS`. Raises Failed.

        Args:
          answer: what the operator types at a question. With None, there is no terminal.
          before: is called before each step. It can raise Interrupted, or Failed for a step that fails on its host.
        """
        self.said, self.notes, self.questions, self.summary = [], [], [], ""
        request = rounds.Request(self._given(options), check=check)
        with self._controller(before):
            response, failure = self._respond(request), ""
            for _ in range(200):
                facts = self._facts(response.hosts)
                request = replace(request, facts=facts, fetched=dict.fromkeys(facts, "/fetched"), failure=failure)
                request = replace(
                    request, package=response.package, progress=response.progress, verified=response.verifying
                )
                response = self._respond(request)
                if response.question:
                    self.questions.append(response.question)
                    response.progress = replace(response.progress, answer=answer, is_unattended=answer is None)
                elif not response.steps:
                    self.summary = "\n".join(response.done if check else response.summary)
                    return
                elif not response.verifying:
                    self.returns_to_etcd = "UNDO=yes" in options or bool(response.progress.failure)
                    failure = self._act(response, before) or failure
        raise AssertionError(f"no convergence: {self.said[-5:]}")

    def deploy_until(self, says, options):
        with pytest.raises(Interrupted):
            self.deploy(options, before=raising(Interrupted, says))

    @contextmanager
    def unchanged(self):
        before = dict(self.facts), dict(self.secrets)
        yield
        assert (self.facts, self.secrets) == before

    def refuses(self, options, text, **how):
        with self.unchanged(), pytest.raises(Failed, match=text):
            self.deploy(options, **how)

    def _given(self, options):
        typed = (word.split("=", 1) for word in shlex.split(options))
        variables = self.variables | {f"kvorum_{name.lower()}": value for name, value in typed}
        groups = {"kvorum": tuple(self.aliases), "kvorum_etcd": self.inventory.etcd_hosts}
        of_hosts, stored = dict.fromkeys(self.aliases, variables), tuple(self.variables)
        return Given("/hosts.yml", groups, tuple(self.facts), of_hosts, self.inventory.package.path, stored=stored)

    def _respond(self, request):
        response = rounds.respond(request)
        self.notes += response.notes
        if response.problems:
            raise Failed("\n".join(response.problems))
        self.package = response.package
        return response

    def _facts(self, contexts):
        """A host reports only what its context asks for."""
        observed, facts = self.observe(), {}
        listening = {f"10.0.0.{alias[1:]}:2381" for alias in self.running().values()}
        for alias, context in contexts.items():
            one = observed[alias]
            system = replace(one.system, reachable=tuple(listening.intersection(context.get("probes", ()))))
            if one.etcd and one.etcd.running:
                system = replace(system, busy_ports=(*system.busy_ports, *one.etcd.ports))
            facts[alias] = replace(one, system=system, etcd=one.etcd if "etcd_unit" in context else None)
        return facts

    def _act(self, response, before):
        """A host stops at a step that fails, and the others go on. Returns the failures."""
        failures = {}
        for fields in json.loads(json.dumps(response.steps)):
            step = codec.decode(getattr(steps, fields.pop("kind")), fields)
            if step.host in failures:
                continue
            try:
                before(step)
            except Failed as failure:
                if not response.progress.may_fall_back:
                    raise
                failures[step.host] = str(failure)
            else:
                self._note_set_aside(step)
                self.execute(step)
        return "\n".join(failures.values())

    def _note_set_aside(self, step):
        if isinstance(step, steps.Force) or (isinstance(step, steps.Switch) and step.can_undo):
            data = self.facts[step.host].data
            self.change(step.host, set_aside=Data(f"{data.path}.{step.suffix}", position=data.position))

    @contextmanager
    def _controller(self, before):
        def keep(directory, files):
            before(step := steps.Keep("", f"keep {', '.join(files)}", files))
            self.execute(step)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(rounds, "time", SimpleNamespace(time=lambda: self.now))
            patch.setattr(rounds.secrets_directory, "locate", lambda *_: self.inventory.secrets)
            patch.setattr(rounds.secrets_directory, "load", lambda directory: dict(self.secrets))
            patch.setattr(rounds.secrets_directory, "keep", keep)
            patch.setattr(rounds.monitoring_files, "shipped", lambda: ("rules", {}))
            patch.setattr(rounds.packages, "inspect", lambda path: self.packages.get(path, self.inventory.package))
            patch.setattr(rounds.sources, "own_settings", dict)
            patch.setattr(rounds.sources, "inspect", self._read_backup)
            patch.setattr(rounds.sources, "newest_in", lambda bucket, note: self.backups.get(bucket.location))
            patch.setattr(rounds.etcd_source, "trial", lambda *_: self._read_etcd(is_final=False))
            patch.setattr(rounds.etcd_source, "final", lambda *_: self._read_etcd(is_final=True))
            patch.setattr(rounds.summary, "_is_reachable", lambda endpoint: True)
            yield

    def _read_backup(self, backup, path, key, known, *_):
        if known and known.point:
            return known
        if backup.moment.startswith("point "):
            history, revision, index = backup.moment.removeprefix("point ").split(":")[:3]
            newest = self.backups[backup.location]
            return replace(newest, revision=int(revision), point=f"{history}:{revision}:{index}:{newest.highest}")
        return self.backups.get(backup.location) or Source(path, 1000, 50, 50, checksum=backup.location, keys=7)

    def _read_etcd(self, *, is_final):
        revision = self.etcd_revision
        source = Source("/etcd.db", 1000, revision, revision, checksum=f"{revision} {is_final}", keys=7)
        return replace(source, etcd_members=self.etcd_members, is_final=is_final)


def guard(playbook, archive):
    """As release 0.8.0 leaves a cluster in which it has restored another's data without a confirmation."""
    recovery = replace(playbook.recovery, guarded_archives=(archive,))
    playbook.secrets |= Keyring("", {}).with_recovery(recovery)
    playbook.deploy()


def raising(error, says):
    """For `before`."""

    def before(step):
        if says in f"{step.host}: {step.says}":
            raise error(f"cannot {step.says}")

    return before


def advised(text):
    """The options of the last command that a text names."""
    assert COMMAND in text
    return text.rpartition(COMMAND)[2].partition("\n")[0].strip()


def pinned(package):
    return f"PACKAGE={package.path}@sha256:{package.checksum}"
