"""Flags that take a revision or a time."""

from __future__ import annotations

import re
import time
from typing import Any, NamedTuple

import click

from kvorum._client.steps import run
from kvorum._shared.cli import times
from kvorum._shared.overview.addresses import is_etcd
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.parameter_types import Revision
from kvorum.sync.client import Client
from kvorum.undo import moments


class Moment(NamedTuple):
    """A point in the history: a revision or a time. With neither, it is the newest state."""

    revision: int | None = None
    time: float | None = None


class RevisionOrTime(click.ParamType[Moment]):
    name = "rev|time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Moment:
        if isinstance(value, Moment):
            return value
        if re.fullmatch(r"[+-]?(0[xob][0-9a-f_]+|[0-9_]+)", text := str(value).strip(), re.IGNORECASE):
            return Moment(revision=Revision().convert(text, param, ctx))
        return Moment(time=times.Time().convert(value, param, ctx))


def announce(flag: str, seconds: float) -> None:
    """Print which instant the flag's time stands for. Raises Failure if that is in the future."""
    times.announce(flag, seconds)
    if seconds > time.time():
        raise Failure(Exit.BAD_ARGS, f"the time of {flag} is in the future")


def revision_of(client: Client, moment: Moment | None, flag: str) -> int:
    """The revision that `moment` stands for, or 0 for the newest. A time is printed, and looked up in the cluster."""
    if moment is None:
        return 0
    if moment.time is None:
        return moment.revision or 0
    announce(flag, moment.time)
    if is_etcd(client.hello()):
        raise Failure(Exit.BAD_FEATURE, f"etcd does not record the times of revisions: give {flag} a revision")
    return run(client, moments.revision_at(moment.time, flag, warn, has_archive=False))
