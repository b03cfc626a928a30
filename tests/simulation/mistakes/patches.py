"""Everything of a node that is replaced. All other code runs as it is shipped."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from types import SimpleNamespace

import pytest

from cluster.config.node import NodeConfig
from cluster.datadir.restore import first_start
from cluster.runtime.heap import Heap
from cluster.runtime.process import Process
from cluster.startup import launcher
from native.poller import Poller
from storage.engine.rocks import RocksEngine
from storage.log.wal import WriteAheadLog
from tests.apply.options import InlineWorker
from tests.simulation.mistakes import kernel, sockets, volumes
from tests.simulation.world import SECOND, World


class Idle:
    """A part whose methods do nothing."""

    explained = nullcontext

    def __init__(self, *arguments: object, **options: object) -> None: ...

    def __getattr__(self, name: str) -> object:
        return lambda *arguments: ()


def _run_job(job: launcher.Job, config: NodeConfig, environment: object) -> None:
    assert job is launcher.RESTORE, job
    first_start.restore_or_join(config)


@contextmanager
def simulated(world: World, poller: Callable[[], sockets.Poller] = sockets.Poller) -> Iterator[None]:
    clock = SimpleNamespace(**vars(time))
    clock.monotonic = clock.thread_time = clock.perf_counter = lambda: 1000 + world.now / SECOND
    clock.monotonic_ns = lambda: 10**12 + 1000 * world.now
    clock.time = lambda: 1.8e9 + world.now / SECOND
    clock.time_ns = lambda: 18 * 10**17 + 1000 * world.now
    clock.sleep = kernel.sleep
    by_name = {
        "os.fsync": lambda fd: None,
        "os.urandom": world.rng.randbytes,
        "random._urandom": world.rng.randbytes,
        "cluster.apply.main.CostClock": lambda: SimpleNamespace(seconds=clock.monotonic),
        "cluster.apply.main.FetcherProcess": volumes.Fetcher,
        "cluster.apply.main.Measurements": Idle,
        "cluster.apply.main.MemberListFile": Idle,
        "cluster.apply.main.ReserveFile": lambda *arguments: None,
        "cluster.apply.main.StoreRepair": volumes.StoreRepair,
        "cluster.apply.main.Thread": lambda wake_on: InlineWorker(),
        "cluster.apply.main.free_bytes": lambda path: 1 << 40,
        "cluster.datadir.restore.from_snapshot.Space": Idle,
        "cluster.ipc.passing.Passer": Idle,
        "cluster.ipc.sockets._listening": lambda url, **options: url,
        "cluster.replica.links.raft_link.VersionPage": Idle,
        "cluster.runtime.log._line": lambda level, text, wait_ms=0: kernel.current().host.on_line(level, text),
        "cluster.runtime.log.inherit": lambda name: None,
        "cluster.runtime.memory_limit.fit": lambda config: None,
        "cluster.startup.launcher.run": _run_job,
        "native.segments.dump": volumes.dump,
        "native.segments.walk": volumes.walk,
        "storage.snapshot.replacement.install": volumes.install,
    }
    wherever_imported = {
        id(time): clock,
        id(time.monotonic): clock.monotonic,
        id(threading): SimpleNamespace(Thread=kernel.Thread, Event=kernel.Event),
        id(Heap): Idle,
        id(Poller): poller,
        id(Process): lambda name: kernel.current(),
        id(RocksEngine): volumes.Store,
        id(WriteAheadLog): volumes.Wal,
    }
    with pytest.MonkeyPatch.context() as patch:
        for name, fake in by_name.items():
            patch.setattr(name, fake)
        for module in [module for name, module in sys.modules.items() if name.startswith("cluster.")]:
            for name, value in list(vars(module).items()):
                if id(value) in wherever_imported:
                    patch.setattr(module, name, wherever_imported[id(value)])
                elif isinstance(value, type) and (defaults := getattr(value.__init__, "__defaults__", None)):
                    fakes = tuple(wherever_imported.get(id(default), default) for default in defaults)
                    patch.setattr(value.__init__, "__defaults__", fakes)
        patch.setattr("cluster.datadir.restore.from_snapshot.print", Idle, raising=False)
        yield
