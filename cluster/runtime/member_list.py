"""The member list of the apply process, for /metrics. The names of members that are down come from here."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from cluster.runtime.state_file import StateFile

if TYPE_CHECKING:
    from kvorum import etcd_pb2 as pb

_NAME = "members"


class Listed(NamedTuple):
    """A member in the list. `id` is hexadecimal, and also serves as the name of a member that has never started."""

    id: str
    name: str
    is_learner: bool


class MemberListFile:
    def __init__(self, run_dir: str) -> None:
        self._file = StateFile(run_dir, _NAME, "the member list")

    def publish(self, members: Iterable[pb.Member]) -> None:
        self._file.write([Listed(f"{one.ID:x}", one.name or f"{one.ID:x}", one.isLearner) for one in members])


def read(run_dir: str) -> list[Listed]:
    """The member list that apply has published. It is empty until the apply process has opened its store."""
    try:
        return [Listed(*one) for one in json.loads(Path(run_dir, _NAME).read_bytes())]
    except FileNotFoundError:
        return []
