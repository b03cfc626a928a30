"""The base of what namespace() of either client returns."""

from __future__ import annotations

import functools
from typing import Any, TypeVar, cast

from kvorum.core.api import Request
from kvorum.core.namespace import Namespace
from kvorum.txn import Key, to_bytes

C = TypeVar("C")


class BaseView:
    """The mixin that turns either client into a view under a key prefix.

    A view's class derives from this mixin and from the class of its client. The mixin translates the few methods on
    which the others are built, so a client without a namespace pays nothing. A view has no state of its own: its
    attributes are the client's.
    """

    _root: Any
    _namespace: Namespace

    @classmethod
    def _of(cls, client: C, prefix: Key) -> C:
        """Create the view of `client` under `prefix`. If `client` is a view itself, the two prefixes are joined."""
        root, outer = (client._root, client._namespace.prefix) if isinstance(client, BaseView) else (client, b"")
        view = object.__new__(_mixed(cast(type, cls), cast(type, type(root))))
        # Through vars(), because __setattr__() would store these in the client.
        vars(view).update(_root=root, _namespace=Namespace(outer + to_bytes(prefix)))
        keeper = vars(view)["_keeper"] = view._new_keeper()
        keeper.prefix = view._namespace.prefix
        return cast(C, view)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._root, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._root, name, value)

    def call(self, request: Request[Any]) -> Any:
        return self._root.call(self._namespace.request(request))

    def read_stream(self, request: Request[Any]) -> Any:
        return self._root.read_stream(self._namespace.request(request))

    def snapshot(self, *args: Any, **options: Any) -> Any:
        return self._root.snapshot(*args, **options)

    def plan_undo(self, prefix: Key, **options: Any) -> Any:
        self._namespace.check_undo(options)
        return cast(Any, super()).plan_undo(prefix, **options)

    def request_progress(self) -> None:
        self._root.request_progress()


@functools.cache
def _mixed(mixin: type, client_class: type) -> type[Any]:
    return type(client_class.__name__, (mixin, client_class), {})
