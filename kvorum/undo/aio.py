"""Diff and undo for the asyncio client. See kvorum.undo."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Unpack

from kvorum._client.aio_steps import run
from kvorum._client.interfaces import AsyncClient
from kvorum._client.iterators import guarded_async
from kvorum._client.pacing import Pacer
from kvorum.txn import Key
from kvorum.undo.applying import Progress
from kvorum.undo.backups import Path
from kvorum.undo.plan import BasePlan, UndoOptions, target_of
from kvorum.undo.reading import Diff
from kvorum.undo.results import Difference

__all__ = ["Plan"]


class Plan(BasePlan):
    """The writes that put a range back: kvorum.undo.Plan for asyncio. Close it, or use it in a `with`."""

    def __init__(self, client: AsyncClient, state_file: Path | None) -> None:
        super().__init__(state_file)
        self._client = client

    async def apply(self, *, skip_conflicts: bool = False, progress: Progress | None = None) -> None:
        """Make the writes, as kvorum.undo.Plan.apply() does.

        A cancellation waits up to a second for the transaction in flight.

        With `skip_conflicts`, keys that others have changed are left as they are, instead of raising Conflict.
        """
        await run(self._client, self._apply(skip_conflicts, progress))


async def plan_undo(client: AsyncClient, prefix: Key, **options: Unpack[UndoOptions]) -> Plan:
    target = target_of(prefix, options)
    plan = Plan(client, options.get("state_file"))
    try:
        await run(client, plan._prepare(target, options.get("restart", False), options.get("check_writes", True)))
    except BaseException:  # also a cancellation during the last step
        plan.close()
        raise
    return plan


@guarded_async
async def differences(client: AsyncClient, diff: Diff) -> AsyncGenerator[Difference]:
    pacer = Pacer()
    while page := await run(client, diff.page()):
        for difference in page:
            if pacer.is_due():
                await asyncio.sleep(0)
            yield difference
