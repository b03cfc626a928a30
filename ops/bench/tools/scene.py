"""One member and the data on which the cases work. Everything is in proportion to the number of keys.

A case names what it needs as {attribute}. That is made at its first use, before the timing begins, so any case can run
alone.
"""

from __future__ import annotations

import itertools
import json
import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from kvorum.core import api
from kvorum.ctl.files.writing import FORMATS
from ops.bench.systems import Cluster, Member, run_command, running
from ops.bench.tools import programs
from tests import etcd_build

VALUE_BYTES, LEASE_SECONDS, IN_FLIGHT = 200, 3600, 4
KVORUMCTL = str(Path(sys.executable).with_name("kvorumctl"))


class Scene:
    """`stack` stops the members. `directory` is an empty one for the scene's files."""

    def __init__(self, system: str, keys: int, directory: Path, stack: ExitStack) -> None:
        self.system = system
        self.keys = keys
        self.tenth = keys // 10
        self.hundredth = keys // 100
        self.directory = directory
        self.clusters: list[Cluster] = []
        self._stack = stack
        self._random = random.Random(0)
        self._numbers = itertools.count()
        self._quiet_revision = 0
        self.member = self._start(system)
        self.endpoint = self._endpoint(self.member)
        self._client = stack.enter_context(kvorum.Client(f"http://{self.member.endpoint}", timeout=60))
        self.before = self._fill("data/")
        """The revision after which each key of data/ has changed once."""
        self._fill("data/")

    def _start(self, system: str) -> Member:
        self.clusters.append(self._stack.enter_context(running(system, 1, self.directory)))
        return self.clusters[-1].members[0]

    def _endpoint(self, member: Member) -> str:
        return member.native if member.system == "kvorum" else member.endpoint

    def _pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """A tenth of the names begin with each digit. The last one is `last`."""
        for number in range(self.keys):
            yield b"%d-%07d" % (number % 10, number), self._random.randbytes(VALUE_BYTES // 2).hex().encode()

    def _fill(self, prefix: str, member: Member | None = None) -> int:
        member = member or self.member
        puts = (pb.PutRequest(key=prefix.encode() + key, value=value) for key, value in self._pairs())
        member.put_all(puts, IN_FLIGHT)
        return member.revision()

    def wait_quiet(self) -> None:
        """If there have been writes since the last call, wait for the member's background work."""
        if (revision := self.revision) != self._quiet_revision:
            self.clusters[0].wait_quiet()
            self._quiet_revision = revision

    def pids(self) -> list[int]:
        return [pid for cluster in self.clusters for pid in cluster.pids()]

    def tool(self, name: str = "", endpoint: str = "") -> list[str]:
        """The words that run kvorumctl, or else the program of etcd with this name."""
        if name == "etcdutl":
            return [etcd_build.program("etcdutl")]
        program = [etcd_build.program("etcdctl")] if name else [KVORUMCTL]
        return [*program, f"--endpoints={endpoint or self.endpoint}", "--command-timeout=120s"]

    def __getitem__(self, name: str) -> object:
        return getattr(self, name)

    # ---- New at each use.

    @property
    def unused(self) -> str:
        """A prefix without keys."""
        return f"new-{next(self._numbers)}/"

    @property
    def fresh(self) -> str:
        """A prefix with the keys, which the case may delete."""
        prefix = self.unused
        self._fill(prefix)
        return prefix

    @property
    def path(self) -> Path:
        return self.directory / f"file-{next(self._numbers)}"

    @property
    def revision(self) -> int:
        return self.member.revision()

    @property
    def changed(self) -> int:
        """A revision after which each key of data/ has changed."""
        revision = self.revision
        self._fill("data/")
        return revision

    @property
    def lease(self) -> str:
        """The ID of a lease that has a tenth of the keys."""
        id = self._client.lease_grant(LEASE_SECONDS).ID
        prefix = self.unused.encode()
        puts = (pb.PutRequest(key=b"%s%d" % (prefix, number), lease=id) for number in range(self.tenth))
        self.member.put_all(puts, IN_FLIGHT)
        return f"{id:x}"

    @property
    def empty(self) -> str:
        """The endpoint of another member, which has no keys."""
        return self._endpoint(self._start(self.system))

    # ---- Made once.

    @cached_property
    def last(self) -> str:
        return f"9-{self.keys - 1:07d}"

    @cached_property
    def end(self) -> str:
        """The value of a further change in data/, which ends the history so far."""
        self._client.put(f"data/{self.last}", "the end")
        return "the end"

    @cached_property
    def document(self) -> str:
        """The key of a JSON document with 18 bytes for each key. It has two versions, which differ in ten lines."""
        settings = {f"name-{number}": self._random.randbytes(80).hex() for number in range(self.tenth)}
        self._client.put("document", json.dumps(settings, indent=1))
        settings.update(dict.fromkeys(self._random.sample(list(settings), 10), "changed"))
        self._client.put("document", json.dumps(settings, indent=1))
        return "document"

    @cached_property
    def document_file(self) -> Path:
        file = self.path
        file.write_bytes(self.member.get(self.document.encode()).kvs[0].value)
        return file

    @cached_property
    def transaction_file(self) -> Path:
        """The input of `txn`, with a comparison and a put for each 500 keys, up to the members' limit."""
        keys = [f"txn/{number}" for number in range(min(self.keys // 500 + 1, 128))]
        file = self.path
        comparisons = "".join(f'mod("{key}") = "0"\n' for key in keys)
        puts = "".join(f"put {key} value\n" for key in keys)
        file.write_text(f"{comparisons}\n{puts}\n\n")
        return file

    @cached_property
    def leases(self) -> int:
        """The number of leases, a tenth of the keys. Each has an entry in the queue of one of a hundred locks."""
        with self._client.pipeline() as pipeline:
            for id in range(1, self.tenth + 1):
                pipeline.call(api.lease_grant(LEASE_SECONDS, id))
        puts = (pb.PutRequest(key=b"locks/%d/%x" % (id % 100, id), lease=id) for id in range(1, self.tenth + 1))
        self.member.put_all(puts, IN_FLIGHT)
        return self.tenth

    @cached_property
    def used_lock(self) -> str:
        """The name of a lock that has had a holder for each key."""
        self._fill("used/")
        self._client.delete_prefix("used/")
        return "used"

    @cached_property
    def users(self) -> str:
        """Adds a user and a role for a hundredth of the keys. The user and the role of this name have as many roles and
        permissions."""
        for number in range(self.hundredth):
            name = f"name-{number}"
            self._client.add_user(name, no_password=True)
            self._client.add_role(name)
            self._client.grant_role("name-0", name)
            self._client.grant_permission("name-0", "read", name)
        return "name-0"

    @cached_property
    def snapshot(self) -> Path:
        """A snapshot with the users."""
        assert self.users
        file = self.path
        run_command([*self.tool("etcdctl" if self.system == "etcd" else ""), "snapshot", "save", str(file)], self.path)
        return file

    @cached_property
    def archive(self) -> Path:
        """An archive with a snapshot, and after it a change of each key."""
        directory = self.path
        with programs.started([*self.tool(), "backup", "run", str(directory)], self.path) as agent:
            agent.wait_until(lambda: self.is_archived(directory))
            self._fill("data/")
            agent.wait_until(lambda: self.is_archived(directory))
            agent.interrupt()
        return directory

    def is_archived(self, directory: Path) -> bool:
        """Whether the archive has the present revision."""
        if not directory.exists():
            return False
        archive = Archive(open_store(str(directory)))
        return bool(archive.index().snapshots) and archive.catalogue().chains[-1].end.revision >= self.revision

    @cached_property
    def json(self) -> Path:
        return self._file("json")

    @cached_property
    def yaml(self) -> Path:
        return self._file("yaml")

    def _file(self, format: str) -> Path:
        file = self.path.with_suffix(f".{format}")
        file.write_text("".join(FORMATS[format](sorted(self._pairs()))))
        return file

    @cached_property
    def etcd(self) -> str:
        """The URL of an etcd with the keys."""
        member = self._start("etcd")
        self._fill("data/", member)
        return f"http://{member.endpoint}"
