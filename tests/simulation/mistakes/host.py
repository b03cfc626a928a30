"""A machine: its settings, its disk, and a small supervisor for the shipped raft and apply processes."""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster.apply import main as apply
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.datadir import files, provisional
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.replica import main as raft
from cluster.runtime import log
from cluster.runtime.exits import FINAL, Exit
from cluster.runtime.metrics import metrics_directory
from cluster.startup import lost_member, opening
from cluster.startup.configuration import configuration
from storage.keyspace import Keyspace
from tests.simulation.mistakes.kernel import Process, current, sleep
from tests.simulation.mistakes.sockets import Listener
from tests.simulation.node import Store
from tests.simulation.world import MILLISECOND, World

PEER_PORT = "2380"
TOKEN = "initial-cluster-token"
LIST = "initial-cluster"
STATE = "initial-cluster-state"
URL = "initial-advertise-peer-urls"
NOISE = ("slow request", "refused a request", "dropped a message at the peer port", "this member is not ready")
ATTACH_TIME = 50 * MILLISECOND
"""A raft process drops its peers' messages until apply has attached."""


class Facts(NamedTuple):
    """What the test knows about a disk. A cluster is named by its first write (clients.py)."""

    cluster: int = 0
    reached_by: frozenset[int] = frozenset()
    """The clusters whose members have reached it before its admission."""
    is_restored: bool = False
    is_old_copy: bool = False


class Host:
    """`network` has all hosts by address. `mistakes` override `settings`, and an empty value omits the setting."""

    def __init__(self, world: World, network: dict[str, Host], number: int, root: Path) -> None:
        self.world = world
        self.network = network
        self.name = f"n{number}"
        self.addresses = f"192.0.2.{number}", f"198.51.100.{number}"
        network.update(dict.fromkeys(self.addresses, self))
        self.url = f"http://{self.addresses[0]}:{PEER_PORT}"
        self.directory = root / self.name
        self.settings: dict[str, str] = {}
        self.mistakes: dict[str, str] = {}
        self.facts = Facts()
        self.has_lost_data = False
        self.is_paused = False
        self.is_cut_off = False
        self.ports: dict[str, Listener] = {}
        self.lines: list[str] = []
        """The warnings and errors since the operator last started it."""
        self.service: Process | None = None
        self.config: NodeConfig | None = None
        self.keyspace: Keyspace | None = None
        self.snapshot: Store | None = None

    @property
    def is_running(self) -> bool:
        return self.service is not None and self.service.code is None

    @property
    def is_admitted(self) -> bool:
        return os.path.exists(f"{self.directory}/{files.ADMITTED}")

    @property
    def values(self) -> dict[str, str]:
        own = {"name": self.name, "data-dir": str(self.directory), "listen-peer-urls": self.url, URL: self.url}
        return {name: value for name, value in (own | self.settings | self.mistakes).items() if value}

    def reaches(self, other: Host) -> bool:
        return self.is_cut_off == other.is_cut_off and not self.is_paused and not other.is_paused

    def on_frame(self, sender: Host, receiver: Process) -> None:
        facts = self.facts
        if facts.cluster or not sender.facts.cluster or sender.facts.cluster in facts.reached_by or self.is_paused:
            return
        is_heard = current().name == receiver.name == "raft" and self.world.now > receiver.started + ATTACH_TIME
        if is_heard and not self.is_admitted:
            self.facts = facts._replace(reached_by=facts.reached_by | {sender.facts.cluster})

    def on_line(self, level: int, text: str) -> None:
        text = text.replace(str(self.directory.parent), "")
        self.world.tell(lambda: f"{self.name}/{current().name}: {text}")
        if level >= log.LEVELS.index("warn") and not text.startswith(NOISE):
            self.lines.append(text)

    def start(self) -> None:
        """Start or restart the node."""
        self.stop()
        self.lines = []
        self.service = Process(self, "node", partial(self._serve, self.values))

    def stop(self) -> None:
        self.is_paused = False
        if self.service is not None:
            self.service.end()

    def wipe(self) -> None:
        self.stop()
        if self.directory.exists():
            self.has_lost_data = True
            shutil.rmtree(self.directory)
        self.facts = Facts()
        self.keyspace = None

    def _serve(self, values: dict[str, str]) -> int:
        """The part of systemd."""
        while (code := self._run_node(values)) not in FINAL:
            sleep(1)
        return code

    def _run_node(self, values: dict[str, str]) -> int:
        try:
            with closing(opening.open_directory(configuration(values), {})) as data:
                self.config = data.config
                if not lost_member.may_start(self.config):
                    return Exit.REMOVED
                while (code := self._supervise(data)) is None:
                    data.discard_provisional()
                    self.config = data.with_identity(self.config)
                return code
        except ConfigError as error:
            return current().fatal(Exit.USAGE, str(error))
        except UnusableDataDir as error:
            return current().fatal(error.code, str(error))

    def _supervise(self, data: DataDir) -> int | None:
        """Returns a final exit code, or None if the member has got another identity."""
        run_dir = f"{self.directory}.run"
        os.makedirs(metrics_directory(run_dir))
        config = self.config = self.config._replace(run_dir=run_dir, node_token=os.urandom(16).hex())
        config.save(config.ipc("node.json"))
        children: dict[str, Process] = {}
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, run_dir)
            while not (config.auto_join and provisional.has_successor(config.data_dir)):
                for name, module in (("raft", raft), ("apply", apply)):
                    code = children[name].code if name in children else 0
                    if code in FINAL:
                        return code
                    if code is not None:
                        arguments = [config.ipc("node.json"), str(data.next_epoch()), name]
                        children[name] = Process(self, name, partial(module.main, arguments))
                        stack.callback(children[name].end)
                sleep(0.2)
        return None
