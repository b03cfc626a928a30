"""Transactions: compare, choose the branches, check, then execute.

    comparisons, nested ones too ──▶ the path: which branch each transaction takes     all against the state before
    preconditions and cost of it ──▶ the first failure rejects the whole transaction   nothing has changed yet
    operations in order          ──▶ each sees what the ones before it wrote           nothing can fail any more

Every error is raised in the first two steps, so a transaction is never partly applied. Only the member whose client is
waiting executes the reads and builds the response.

The bodies built here are TxnResponses without their header. The headers of nested responses hold only the revision.
Pure.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from kvorum import errors
from kvorum import etcd_pb2 as pb
from native.key_cache import KeyMeta
from storage import key_values, protobuf, row_keys, tags
from storage.mvcc import limits
from storage.mvcc.reads import KEY_COST, Meter, ResponseBody, Steps, check_revision, range_response, range_steps
from storage.mvcc.states import Entries, View
from storage.state.changes import Changes, meta_of
from storage.state.costs import Estimate
from storage.state.operations import Operations
from storage.state.ops import Compare, Delete, Get, Op, Put, Txn

SUCCEEDED: Final = tags.TXN_RESPONSE_SUCCEEDED + tags.TRUE

_VERSION: Final[int] = pb.Compare.VERSION
_CREATE: Final[int] = pb.Compare.CREATE
_MOD: Final[int] = pb.Compare.MOD
VALUE: Final[int] = pb.Compare.VALUE
_LEASE: Final[int] = pb.Compare.LEASE

_EQUAL: Final[int] = pb.Compare.EQUAL
_GREATER: Final[int] = pb.Compare.GREATER
_LESS: Final[int] = pb.Compare.LESS
_NOT_EQUAL: Final[int] = pb.Compare.NOT_EQUAL


def check_put(writer: Changes, request: Put) -> None:
    """Raises LeaseNotFound or KeyNotFound."""
    if request.lease and writer.leases.ttl(request.lease) is None:
        raise errors.LeaseNotFound
    if (request.ignore_value or request.ignore_lease) and not writer.meta(request.key).size:
        raise errors.KeyNotFound


# ---- compare


def compared(view: View, compare: Compare, meter: Meter) -> Steps[bool]:
    """Evaluate a comparison; for a range, it must hold for every key. Later writes do not affect the result."""
    latest, end, brief = view.latest, compare.range_end, compare.target != VALUE
    if not end:
        kv = latest.find(compare.key) if brief else latest.get(compare.key)
        return _compared(compare, iter(() if kv is None else ((b"", kv),)), meter)
    return _compared(compare, latest.entries(compare.key, None if end == b"\0" else end, brief=brief), meter)


def _compared(compare: Compare, entries: Entries, meter: Meter) -> Steps[bool]:
    empty = True
    for entry in entries:
        if entry is not None:
            empty = False
            if not _holds(compare, entry[1]):
                return False
        if meter.charge(KEY_COST + len(entry[1]) if entry is not None else KEY_COST):
            yield
    return not empty or _holds(compare, None)


def _all_hold(writer: Changes, compares: list[Compare]) -> bool:
    """Evaluate the comparisons of a write. Single-key comparisons add to its cost even after one has failed."""
    succeeded = True
    for compare in compares:
        if succeeded:
            writer.operations.range()
        if compare.range_end:
            succeeded = succeeded and _range_holds(writer, compare)
            continue
        meta = writer.meta(compare.key)
        writer.cost.examine(meta.size)
        if succeeded and compare.target == VALUE:
            succeeded = meta.size > 0 and _holds(compare, writer.overlay.get(compare.key))
        elif succeeded:
            succeeded = _number_holds(compare, meta)
    return succeeded


def _range_holds(writer: Changes, compare: Compare) -> bool:
    cost, empty = writer.cost, True
    cost.examine(0, limits.SCAN_BYTES)
    end = row_keys.exclusive_end(compare.key, compare.range_end)
    for entry in writer.latest.entries(compare.key, end, brief=compare.target != VALUE):
        if entry is not None:
            empty = False
            cost.examine(key_values.size_of(entry[1]))
            if not _holds(compare, entry[1]):
                return False
    return not empty or _holds(compare, None)


def _holds(compare: Compare, kv: bytes | None) -> bool:
    """Evaluate a comparison for an encoded KeyValue, or for a missing key."""
    if compare.target != VALUE:
        return _number_holds(compare, meta_of(kv))
    if kv is None:
        return False  # whatever the operator is, as in etcd
    stored, value = protobuf.value_of(kv), compare.value
    return _operator_holds(compare.result, 0 if stored == value else 1 if stored > value else -1, 0)


def _number_holds(compare: Compare, meta: KeyMeta) -> bool:
    """Unknown targets compare as equal, as in etcd."""
    target, number = compare.target, compare.number
    if target == _MOD:
        number = meta.mod
    elif target == _CREATE:
        number = meta.create
    elif target == _VERSION:
        number = meta.version
    elif target == _LEASE:
        number = meta.lease
    return _operator_holds(compare.result, number, compare.number)


def _operator_holds(result: int, have: int, want: int) -> bool:
    """Unknown operators hold, as in etcd."""
    if result == _EQUAL:
        return have == want
    if result == _GREATER:
        return have > want
    if result == _LESS:
        return have < want
    return result != _NOT_EQUAL or have != want


# ---- reading only


def read(view: View, txn: Txn, meter: Meter, operations: Operations) -> Steps[bytes]:
    """Execute a read-only transaction (requests.read_only). The iterators of both branches are opened now, because the
    comparisons can take many slices and later writes must not affect either branch."""
    compares = [compared(view, compare, meter) for compare in txn.compare]
    branches = [[_prepare_range(view, op, meter) for op in ops] for ops in (txn.failure, txn.success)]
    return _read(compares, branches, view.revision, operations)


def _prepare_range(view: View, request: Op, meter: Meter) -> Steps[bytes] | errors.KvorumError:
    assert isinstance(request, Get)
    try:
        return range_steps(view, request.message(), meter)
    except errors.KvorumError as error:
        return error  # matters only if this branch is taken


def _read(
    compares: list[Steps[bool]],
    branches: list[list[Steps[bytes] | errors.KvorumError]],
    revision: int,
    operations: Operations,
) -> Steps[bytes]:
    succeeded, evaluated = True, 0
    for compare in compares:
        evaluated += 1
        if not (yield from compare):
            succeeded = False
            break
    taken = branches[succeeded]
    operations.range(evaluated + len(taken))
    operations.end_txn()
    for steps in taken:
        if isinstance(steps, errors.KvorumError):
            raise steps
    header, size = _header(revision), 0
    parts = [SUCCEEDED] if succeeded else []
    for steps in taken:
        assert isinstance(steps, Generator)
        if size > limits.RETURNED_BYTES_MAX:  # like a Range call, the last range has no size limit
            raise errors.ReturnsTooMuch
        body = yield from steps
        size += len(body)
        _append(parts, tags.RESPONSE_OP_RESPONSE_RANGE, header, body)
    return b"".join(parts)


# ---- writing


def write(writer: Changes, txn: Txn) -> ResponseBody:
    """Execute a transaction. Raises LeaseNotFound, KeyNotFound, FutureRevision, Compacted or an error of
    storage.mvcc.limits before it changes anything."""
    path: list[bool] = []
    _choose(writer, txn, path)
    writer.operations.end_txn()
    path.reverse()  # each walk pops the branches from its end
    _check(writer, txn, path.copy(), Estimate(writer))
    return _execute(writer, txn, path)


def _choose(writer: Changes, txn: Txn, path: list[bool]) -> None:
    """Append to `path` which branch this transaction takes, then those of the transactions inside it, in order."""
    succeeded = _all_hold(writer, txn.compare)
    path.append(succeeded)
    for op in txn.success if succeeded else txn.failure:
        if isinstance(op, Txn):
            _choose(writer, op, path)


def _check(writer: Changes, txn: Txn, path: list[bool], estimate: Estimate) -> None:
    for op in txn.success if path.pop() else txn.failure:
        if isinstance(op, Put):
            estimate.put(op)
            check_put(writer, op)
        elif isinstance(op, Get):
            if op.revision > 0:
                check_revision(writer, op.revision)
            estimate.range(op)
        elif isinstance(op, Delete):
            estimate.delete(op)
        else:
            assert isinstance(op, Txn)
            _check(writer, op, path, estimate)


def _execute(writer: Changes, txn: Txn, path: list[bool]) -> ResponseBody:
    succeeded, responds = path.pop(), writer.responds
    parts = [SUCCEEDED] if succeeded else []
    late: list[tuple[bytes, bytes, ResponseBody]] = []  # the responses from the first one on that takes steps
    for op in txn.success if succeeded else txn.failure:
        body: ResponseBody
        if isinstance(op, Put):
            tag, body = tags.RESPONSE_OP_RESPONSE_PUT, writer.put(op)
        elif isinstance(op, Get):
            writer.operations.range()
            tag, body = tags.RESPONSE_OP_RESPONSE_RANGE, _get(writer, op) if responds else b""
        elif isinstance(op, Delete):
            tag, body = tags.RESPONSE_OP_RESPONSE_DELETE_RANGE, writer.delete(op)
        else:
            assert isinstance(op, Txn)
            tag, body = tags.RESPONSE_OP_RESPONSE_TXN, _execute(writer, op, path)
        if not responds:
            continue
        if isinstance(body, bytes) and not late:
            _append(parts, tag, _header(writer.head), body)
        else:
            late.append((tag, _header(writer.head), body))
    if not responds:
        return b""
    return _finished(parts, late) if late else b"".join(parts)


def _get(writer: Changes, request: Get) -> bytes:
    if not request.is_plain:
        return range_response(writer, request.message())
    kv = writer.overlay.get(request.key)
    return b"" if kv is None else protobuf.single_kv_response(kv)


def _finished(parts: list[bytes], responses: list[tuple[bytes, bytes, ResponseBody]]) -> Steps[bytes]:
    for tag, header, response in responses:
        body = response if isinstance(response, bytes) else (yield from response)
        _append(parts, tag, header, body)
    return b"".join(parts)


def _append(parts: list[bytes], tag: bytes, header: bytes, body: bytes) -> None:
    """Add one of the responses in a TxnResponse, without a copy of its body."""
    size = len(header) + len(body)
    inner = tag + protobuf.varint(size)
    parts.append(b"".join([tags.TXN_RESPONSE_RESPONSES, protobuf.varint(len(inner) + size), inner, header]))
    parts.append(body)


def _header(revision: int) -> bytes:
    return protobuf.field(tags.HEADER, tags.RESPONSE_HEADER_REVISION + protobuf.varint(revision))
