"""Transactions: comparisons, operations and a builder.

    from kvorum.txn import get, mod, put, value
    ok, responses = client.txn().if_(value("seat") == "free").then(put("seat", "ada")).else_(get("seat")).commit()

If all comparisons hold, the `then` operations run, otherwise the `else_` operations. Without comparisons, the `then`
operations run. The chosen list is applied atomically, at one revision. Comparisons see the state before the
transaction. A get sees the changes of the operations before it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Literal, Protocol, TypedDict, Unpack

from kvorum import etcd_pb2 as pb
from kvorum.keys import prefix_end

__all__ = [
    "AnyLease",
    "Comparable",
    "Key",
    "LeaseLike",
    "RangeOptions",
    "SortOrder",
    "SortTarget",
    "Transactions",
    "Txn",
    "create",
    "delete",
    "delete_request",
    "get",
    "lease",
    "lease_id",
    "mod",
    "prefix_end",
    "prefix_range",
    "put",
    "put_request",
    "range_request",
    "reads_only",
    "to_bytes",
    "txn",
    "txn_request",
    "value",
    "version",
]

Key = str | bytes
"""A key or a value. A str is encoded as UTF-8."""


class LeaseLike(Protocol):
    """A Lease of either client."""

    @property
    def id(self) -> int:
        """The ID of the lease."""


AnyLease = int | LeaseLike
"""A lease, or its ID."""
SortOrder = Literal["none", "ascend", "descend"]
"""The direction in which a read sorts its keys."""
SortTarget = Literal["key", "version", "create", "mod", "value"]
"""The attribute by which a read sorts its keys. "create" and "mod" are revisions."""

_ORDERS = {
    "none": pb.RangeRequest.NONE,
    "ascend": pb.RangeRequest.ASCEND,
    "descend": pb.RangeRequest.DESCEND,
}
_TARGETS = {
    "key": pb.RangeRequest.KEY,
    "version": pb.RangeRequest.VERSION,
    "create": pb.RangeRequest.CREATE,
    "mod": pb.RangeRequest.MOD,
    "value": pb.RangeRequest.VALUE,
}


class RangeOptions(TypedDict, total=False):
    """The options of a read, which are passed as keyword arguments. By default, a read is linearizable.
    None stands for an option's default.

    Args:
      revision: read the store as of this revision. The default, 0, is the latest. The read raises Compacted or
        FutureRevision if the revision is not available.
      limit: return at most this many keys. The default, 0, returns all. The response's `count` still counts the whole
        range.
      serializable: read the connected node's local state. This is faster and works without a quorum, but can be stale.
        The default is False.
      keys_only: omit the values. The default is False.
      count_only: return no keys, only the `count` in the result of a `_response` method. The default is False.
      min_create_revision, max_create_revision, min_mod_revision, max_mod_revision: inclusive bounds on the keys'
        revisions. The default, 0, means no bound.
      sort_order: "ascend" or "descend". The default is ascending.
      sort_target: "key", which is the default, "version", "create", "mod" or "value".
    """

    limit: int | None
    revision: int | None
    sort_order: SortOrder | None
    sort_target: SortTarget | None
    serializable: bool | None
    keys_only: bool | None
    count_only: bool | None
    min_mod_revision: int | None
    max_mod_revision: int | None
    min_create_revision: int | None
    max_create_revision: int | None


def to_bytes(text: Key) -> bytes:
    """Encode a str as UTF-8. Bytes stay as they are.

    Raises:
      TypeError: `text` is neither.
    """
    if isinstance(text, bytes):
        return text
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, bytearray | memoryview):
        return bytes(text)
    raise TypeError(f"keys and values are str or bytes, not {type(text).__name__}")


def prefix_range(prefix: Key) -> tuple[bytes, bytes]:
    """(key, range_end) for all keys that start with `prefix`. An empty prefix means every key."""
    key = to_bytes(prefix)
    return key or b"\0", prefix_end(key)


def range_request(key: Key, range_end: Key | None = None, **options: Unpack[RangeOptions]) -> pb.RangeRequest:
    """Build the RangeRequest for `key`, or for [key, range_end).

    Raises:
      TypeError: an option is unknown or has the wrong type.
      ValueError: limit or a revision is negative or too large, or sort_order or sort_target is unknown.
    """
    request = pb.RangeRequest(key=to_bytes(key))
    if range_end is not None:
        request.range_end = to_bytes(range_end)
    for name, option in options.items():
        if name not in RangeOptions.__annotations__:
            raise TypeError(f"unknown option {name!r}")
        if option is None:
            continue
        if name == "sort_order":
            request.sort_order = _named(_ORDERS, option or "none", name)
        elif name == "sort_target":
            request.sort_target = _named(_TARGETS, option, name)
        elif isinstance(option, int) and option < 0:
            raise ValueError(f"{name} must not be negative, not {option}")
        else:
            setattr(request, name, option)
    return request


def _named[E](table: dict[str, E], name: object, option: str) -> E:
    if name not in table:
        raise ValueError(f"{option} is one of {', '.join(table)}, not {name!r}")
    return table[str(name)]


def lease_id(lease: AnyLease | None) -> int:
    """The id of a lease. 0 for None.

    Raises:
      TypeError: `lease` is neither a lease nor an id.
    """
    id = lease or 0 if lease is None or isinstance(lease, int) else getattr(lease, "id", None)
    if not isinstance(id, int):
        raise TypeError(f"expected a lease or its id, not {lease!r}")
    return id


def put_request(
    key: Key,
    value: Key,
    lease: AnyLease | None = None,
    prev_kv: bool = False,
    *,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> pb.PutRequest:
    """Build the PutRequest for a key. The arguments are those of Client.put()."""
    return pb.PutRequest(
        key=to_bytes(key),
        value=to_bytes(value),
        lease=lease_id(lease),
        prev_kv=prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )


def delete_request(key: Key, range_end: Key | None = None, prev_kv: bool = False) -> pb.DeleteRangeRequest:
    """Build the DeleteRangeRequest for `key`, or for [key, range_end)."""
    end = b"" if range_end is None else to_bytes(range_end)
    return pb.DeleteRangeRequest(key=to_bytes(key), range_end=end, prev_kv=prev_kv)


# ---- operations


def put(
    key: Key,
    value: Key,
    lease: AnyLease | None = None,
    prev_kv: bool = False,
    *,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> pb.RequestOp:
    """A put operation, with the arguments of Client.put(). Its response is a PutResponse.

    With `ignore_value` the key keeps its value, and with `ignore_lease` its lease.
    """
    request = put_request(key, value, lease, prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease)
    return pb.RequestOp(request_put=request)


def get(key: Key, range_end: Key | None = None, **options: Unpack[RangeOptions]) -> pb.RequestOp:
    """A get operation. Its response is a list of (value, KVMetadata)."""
    return pb.RequestOp(request_range=range_request(key, range_end, **options))


def delete(key: Key, range_end: Key | None = None, prev_kv: bool = False) -> pb.RequestOp:
    """A delete operation. Its response is a DeleteRangeResponse."""
    return pb.RequestOp(request_delete_range=delete_request(key, range_end, prev_kv))


def txn(
    compare: Iterable[pb.Compare] = (),
    success: Iterable[pb.RequestOp] | None = (),
    failure: Iterable[pb.RequestOp] | None = (),
) -> pb.RequestOp:
    """A nested transaction. Its response is (succeeded, responses)."""
    return pb.RequestOp(request_txn=txn_request(compare, success, failure))


def txn_request(
    compare: Iterable[pb.Compare], success: Iterable[pb.RequestOp] | None, failure: Iterable[pb.RequestOp] | None
) -> pb.TxnRequest:
    """Build the TxnRequest. The arguments are those of Client.transaction()."""
    return pb.TxnRequest(compare=compare, success=success, failure=failure)


def reads_only(request: pb.TxnRequest) -> bool:
    """Whether both branches only read, so that the transaction may be sent twice."""
    for op in (*request.success, *request.failure):
        which = op.WhichOneof("request")
        if which != "request_range" and not (which == "request_txn" and reads_only(op.request_txn)):
            return False
    return True


# ---- comparisons


class Comparable:
    """An attribute of a key, for a comparison: `mod("k") == 3`, `value("k") > "a"`.

    A key that does not exist has version, create, mod and lease 0. Every comparison of its value fails.

    The operators are `==`, `!=`, `<` and `>`. With a `range_end`, the comparison must hold for every key in the range.
    """

    __slots__ = ("_compare_field", "_key", "_range_end", "_target")

    def __init__(self, target: pb.Compare.CompareTarget, field: str, key: bytes, range_end: bytes) -> None:
        self._target = target
        self._compare_field = field
        self._key = key
        self._range_end = range_end

    def _compare(self, result: pb.Compare.CompareResult, with_: Any) -> pb.Compare:
        compare = pb.Compare(key=self._key, range_end=self._range_end)
        compare.target = self._target
        compare.result = result
        field = self._compare_field
        setattr(compare, field, to_bytes(with_) if field == "value" else with_)
        return compare

    def __eq__(self, with_: object) -> pb.Compare:  # type: ignore[override]
        return self._compare(pb.Compare.EQUAL, with_)

    def __ne__(self, with_: object) -> pb.Compare:  # type: ignore[override]
        return self._compare(pb.Compare.NOT_EQUAL, with_)

    def __gt__(self, with_: object) -> pb.Compare:
        return self._compare(pb.Compare.GREATER, with_)

    def __lt__(self, with_: object) -> pb.Compare:
        return self._compare(pb.Compare.LESS, with_)

    __hash__ = None  # type: ignore[assignment]


def _comparable(target: pb.Compare.CompareTarget, field: str, key: Key, range_end: Key | None) -> Comparable:
    return Comparable(target, field, to_bytes(key), b"" if range_end is None else to_bytes(range_end))


def value(key: Key, range_end: Key | None = None) -> Comparable:
    """The key's value, compared byte by byte. With `range_end`, the comparison must hold for all keys in the range."""
    return _comparable(pb.Compare.VALUE, "value", key, range_end)


def version(key: Key, range_end: Key | None = None) -> Comparable:
    """How often the key was put since it was created. 0 if it does not exist."""
    return _comparable(pb.Compare.VERSION, "version", key, range_end)


def create(key: Key, range_end: Key | None = None) -> Comparable:
    """The revision that created the key. 0 if it does not exist."""
    return _comparable(pb.Compare.CREATE, "create_revision", key, range_end)


def mod(key: Key, range_end: Key | None = None) -> Comparable:
    """The revision of the key's last change. 0 if it does not exist."""
    return _comparable(pb.Compare.MOD, "mod_revision", key, range_end)


def lease(key: Key, range_end: Key | None = None) -> Comparable:
    """The id of the key's lease. 0 if it has none."""
    return _comparable(pb.Compare.LEASE, "lease", key, range_end)


class Transactions:
    """`client.transactions`: the functions of this module, for compatibility with python-etcd3."""

    value = staticmethod(value)
    version = staticmethod(version)
    create = staticmethod(create)
    mod = staticmethod(mod)
    lease = staticmethod(lease)
    put = staticmethod(put)
    get = staticmethod(get)
    delete = staticmethod(delete)
    txn = staticmethod(txn)


class Txn[R]:
    """Builds a transaction. if_(), then() and else_() may be called several times; commit() sends it."""

    def __init__(self, commit: Callable[[list[pb.Compare], list[pb.RequestOp], list[pb.RequestOp]], R]) -> None:
        self._commit = commit
        self._compare: list[pb.Compare] = []
        self._success: list[pb.RequestOp] = []
        self._failure: list[pb.RequestOp] = []

    def if_(self, *compare: pb.Compare) -> Txn[R]:
        """Add comparisons, all of which must hold."""
        self._compare += compare
        return self

    def then(self, *operations: pb.RequestOp) -> Txn[R]:
        """Add operations that run if all comparisons hold."""
        self._success += operations
        return self

    def else_(self, *operations: pb.RequestOp) -> Txn[R]:
        """Add operations that run if a comparison fails."""
        self._failure += operations
        return self

    def commit(self) -> R:
        """Send the transaction.

        Returns (succeeded, responses): whether the comparisons held, and one response for each operation that ran.
        """
        return self._commit(self._compare, self._success, self._failure)
