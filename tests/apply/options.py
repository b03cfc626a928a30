"""Options of the apply process for tests and the simulator. These values are unsafe on a real node."""

from __future__ import annotations

import random
from functools import partial
from itertools import count
from typing import Any

from cluster.apply.applyd import MemberOptions, Options
from cluster.apply.auth.builder import AuthOptions
from cluster.apply.auth.passwords import Job
from cluster.apply.calls.builder import CallOptions
from cluster.apply.proposer.builder import SessionOptions
from cluster.apply.proposer.high_water import HighWater
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.snapshots.builder import SnapshotOptions
from cluster.apply.snapshots.catch_up import Progress
from cluster.apply.snapshots.sender import Export, ExportOptions
from cluster.apply.snapshots.transfers import Transfers
from cluster.apply.space.builder import SpaceOptions
from cluster.ipc.snapshot_sources import Source
from cluster.runtime.metrics import ApplyMetrics
from cluster.version import FEATURE_LEVEL
from storage.keyspace import Keyspace
from storage.sizes.disk import DiskSizes
from storage.state.membership import Contents
from storage.state.requests import Limits

STEP_SECONDS = 0.0005
"""What every step of a job costs, so that a turn has eight."""


class NoFetcher:
    """For an apply process that cannot fetch snapshots."""

    progress = Progress(0, 0)

    def start(self, source: Source, index: int) -> None: ...

    def running(self) -> bool:
        return False

    def ready(self) -> Contents | None:
        return None

    def discard(self) -> None: ...

    def abandon(self) -> None: ...


class InlineWorker:
    """Hashes each password at once, without a thread."""

    def __init__(self) -> None:
        self._done: list[bytes] = []

    def begin(self, job: Job) -> None:
        self._done.append(job())

    def drain(self) -> list[bytes]:
        done, self._done = self._done, []
        return done


def _no_export(order: ExportOptions) -> Export:
    raise OSError("this process cannot export its store")


def apply_options(keyspace: Keyspace, metrics: ApplyMetrics, **given: Any) -> Options:
    """`given` sets fields of any group of options by name. It must have epoch, election_ticks and timeout_ticks.
    Without a `clock`, time stands still."""
    clock = given.get("clock", lambda: 1000.0)
    values: dict[str, Any] = {
        "nonce": 0,
        "next_epoch": lambda above: above + 1,
        "high_water": HighWater(),
        "clock": clock,
        "cost_clock": clock,
        "wall_clock": lambda: 1.7e9 + clock(),
        "rng": random.Random(),
        "audit": None,
        "work_clock": partial(next, count(0, STEP_SECONDS)),
        "secret": b"",
        "token_seconds": 300,
        "jwt": None,
        "bcrypt_cost": 4,
        "feature_level": FEATURE_LEVEL,
        "root_password_hash": "",
        "root_password_file": "",
        "hasher": InlineWorker(),
        "file_checker": InlineWorker(),
        "key_user": lambda identity: "",
        "publish_secret": lambda secret: None,
        "quota_bytes": 0,
        "flush_entries": 0,
        "auto_compaction": ("periodic", 0),
        "reclaim_min_age": None,
        "disk_free_bytes": lambda: 1 << 62,
        "rewriting_bytes": lambda: 0,
        "reserve": None,
        "disk": DiskSizes(),
        "export": _no_export,
        "fetcher": NoFetcher(),
        "transfers": Transfers(metrics, clock, keyspace),
        "health": StoreHealth(str),
        "limits": Limits(),
        "lease_seconds_min": 2,
        "tick_seconds": 0.1,
        "strict_reconfig": True,
        "learners_max": 1,
        "promotes_itself": False,
        "corruption_check": (0, False),
        "measure": tuple,
        **given,
    }
    groups: list[Any] = [SessionOptions, CallOptions, AuthOptions, SpaceOptions, SnapshotOptions, MemberOptions]
    options = Options(*[group(*[values.pop(field) for field in group._fields]) for group in groups])
    assert not values, f"unknown options: {sorted(values)}"
    return options
