"""The synchronous client's view under a key prefix."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Unpack, cast

from kvorum._client.namespace import BaseView
from kvorum.core.call import Call
from kvorum.core.namespace import Namespace
from kvorum.core.watch import WatchOptions
from kvorum.results import WatchResponse
from kvorum.sync.lease import LeaseKeeper
from kvorum.sync.watch import Callback, Responses
from kvorum.txn import Key


class View(BaseView):
    def _new_keeper(self) -> LeaseKeeper:
        return LeaseKeeper(cast(Any, self))

    def close(self) -> None:
        """Do nothing, because the connections belong to the underlying client."""

    def submit(
        self, method: int, request: bytes, callback: Callable[[Any], None] | None = None, **options: Any
    ) -> _ViewCall:
        namespace = self._namespace
        finished = None if callback is None else lambda call: callback(_ViewCall(call, namespace))
        return _ViewCall(self._root.submit(method, namespace.payload(method, request), finished, **options), namespace)

    def wait(self, call: Call | _ViewCall) -> None:
        self._root.wait(call.call if isinstance(call, _ViewCall) else call)

    def drive(self, timeout: float = 0.0) -> int:
        return int(self._root.drive(timeout))

    def _start_watch(self, key: Key, options: WatchOptions, timeout: float) -> Responses:
        key, options = self._namespace.watch(key, options)
        return _ViewResponses(self._root._start_watch(key, options, timeout), self._namespace)

    def add_watch_callback(self, key: Key, callback: Callback, **options: Unpack[WatchOptions]) -> int:
        def translate(what: Any) -> None:
            callback(self._namespace.watch_response(what) if isinstance(what, WatchResponse) else what)

        key, options = self._namespace.watch(key, options)
        return int(self._root.add_watch_callback(key, translate, **options))

    def cancel_watch(self, watch_id: int) -> None:
        self._root.cancel_watch(watch_id)


class _ViewCall:
    """A proxy of a Call that removes the namespace's prefix from the keys in its reply."""

    def __init__(self, call: Call, namespace: Namespace) -> None:
        self.call = call
        self._namespace = namespace

    def __getattr__(self, name: str) -> Any:
        return getattr(self.call, name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ViewCall) and other.call is self.call

    def __hash__(self) -> int:
        return hash(self.call)

    @property
    def reply(self) -> bytes:
        return self._namespace.reply(self.call.method, self.call.reply)


class _ViewResponses(Responses):
    def __init__(self, responses: Responses, namespace: Namespace) -> None:
        self._responses = responses
        self._watch = responses._watch
        self._namespace = namespace

    def cancel(self) -> None:
        self._responses.cancel()

    def get(self, timeout: float | None = None) -> WatchResponse:
        return self._namespace.watch_response(self._responses.get(timeout))

    def __next__(self) -> WatchResponse:
        return self.get()
