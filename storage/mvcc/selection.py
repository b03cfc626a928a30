"""The filters and the sort order of a RangeRequest. Both work on encoded KeyValues. Except for a sort by value, they
also accept briefs, which lack the value (storage.key_values). Pure."""

from __future__ import annotations

from typing import Final

from kvorum import etcd_pb2 as pb
from storage import key_values, protobuf

_KEY: Final[int] = pb.RangeRequest.KEY
_CREATE: Final[int] = pb.RangeRequest.CREATE
_MOD: Final[int] = pb.RangeRequest.MOD
_VALUE: Final[int] = pb.RangeRequest.VALUE
_DESCEND: Final[int] = pb.RangeRequest.DESCEND


class Bounds:
    """A request's filters on mod_revision and create_revision. The bounds are inclusive; 0 means unset."""

    def __init__(self, low_mod: int, high_mod: int, low_create: int, high_create: int) -> None:
        self._low_mod = low_mod
        self._high_mod = high_mod
        self._low_create = low_create
        self._high_create = high_create

    def includes(self, kv: bytes) -> bool:
        create, mod, _ = key_values.numbers_of(kv)
        return (
            mod >= self._low_mod
            and (not self._high_mod or mod <= self._high_mod)
            and create >= self._low_create
            and (not self._high_create or create <= self._high_create)
        )


def bounds_of(request: pb.RangeRequest) -> Bounds | None:
    low_mod, high_mod = request.min_mod_revision, request.max_mod_revision
    low_create, high_create = request.min_create_revision, request.max_create_revision
    if low_mod or high_mod or low_create or high_create:
        return Bounds(low_mod, high_mod, low_create, high_create)
    return None


class Order:
    def __init__(self, target: int, backwards: bool) -> None:
        self._target = target
        self.backwards = backwards
        self.needs_values = target == _VALUE

    def rank(self, kv: bytes) -> object:
        """The sort key of an encoded KeyValue."""
        if self._target == _KEY:
            return key_values.key_of(kv)
        if self._target == _VALUE:
            return protobuf.value_of(kv)
        create, mod, version = key_values.numbers_of(kv)
        return create if self._target == _CREATE else mod if self._target == _MOD else version


def is_key_order(target: int, order: int) -> bool:
    """Whether a request's sort target and order amount to ascending key order. Any other target needs a sort, which is
    ascending by default."""
    return target == _KEY and order != _DESCEND


def order_of(request: pb.RangeRequest) -> Order | None:
    """The sort order of a request, or None for ascending key order."""
    target = request.sort_target
    order = request.sort_order
    return None if is_key_order(target, order) else Order(target, order == _DESCEND)
