"""The asyncio client's view under a key prefix."""

from __future__ import annotations

from typing import Unpack

from kvorum._client.namespace import BaseView
from kvorum.aio.lease import LeaseKeeper
from kvorum.aio.watch import Responses
from kvorum.core.namespace import Namespace
from kvorum.core.watch import WatchOptions
from kvorum.results import WatchResponse
from kvorum.txn import Key


class View(BaseView):
    def _new_keeper(self) -> LeaseKeeper:
        return LeaseKeeper(self.call)

    async def close(self) -> None:
        """Do nothing, because the connections belong to the underlying client."""

    def watch_response(self, key: Key, **options: Unpack[WatchOptions]) -> Responses:
        key, options = self._namespace.watch(key, options)
        return _ViewResponses(self._root.watch_response(key, **options), self._namespace)


class _ViewResponses(Responses):
    def __init__(self, responses: Responses, namespace: Namespace) -> None:
        self._responses = responses
        self._watch = responses._watch
        self._namespace = namespace

    async def start(self) -> None:
        await self._responses.start()

    def cancel(self) -> None:
        self._responses.cancel()

    async def __anext__(self) -> WatchResponse:
        return self._namespace.watch_response(await anext(self._responses))
