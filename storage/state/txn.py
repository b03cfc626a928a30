"""Transactions: compare, choose the branches, check, then execute.

    comparisons, nested ones too ──▶ the path: which branch each transaction takes     all against the state before
    preconditions and cost of it ──▶ the first failure rejects the whole transaction   nothing has changed yet
    operations in order          ──▶ each sees what the ones before it wrote           nothing can fail any more

Every error is raised in the first two steps, so a transaction is never partly applied. Only the member whose client is
waiting executes the reads and builds the response.

The bodies built here are TxnResponses without their header, in pieces: a response is never copied into the one that
contains it. The headers of nested responses hold only the revision. `Steps` are generators that work in *slices*: they
yield when the Meter has counted enough work, so that other requests can run (storage.mvcc.reads). Pure.
"""

from __future__ import annotations

from typing import Final

from kvorum import errors
from kvorum import etcd_pb2 as pb
from native.key_cache import KeyMeta
from storage import key_values, protobuf, row_keys, tags
from storage.mvcc import limits
from storage.mvcc.reads import KEY_COST, Meter, Pieces, Steps, check_revision, range_response, range_steps
from storage.mvcc.states import Entries, State, View, total_size
from storage.requests.ops import Compare, Delete, Get, Op, Put, Txn
from storage.state.changes import Changes, meta_of
from storage.state.costs import Estimate
from storage.state.operations import Operations

SUCCEEDED: Final = tags.TXN_RESPONSE_SUCCEEDED + tags.TRUE

READ_BYTES_MAX = 256 << 20
"""The size limit for the response of a read-only transaction. It is checked before each range, so the last one can
exceed it. The response could otherwise be 128 times the whole store."""

_Response = tuple[bytes, bytes, Pieces | Steps[Pieces]]
"""The response to one operation: its tag in ResponseOp, its header and its body."""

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
    """Raise LeaseNotFound if the put's lease does not exist, or KeyNotFound if it keeps the value or lease
    of a missing key."""
    if request.lease and writer.leases.ttl(request.lease) is None:
        raise errors.LeaseNotFound
    if (request.ignore_value or request.ignore_lease) and not writer.meta(request.key).size:
        raise errors.KeyNotFound


# ---- compare


def compared(view: View, compare: Compare, meter: Meter) -> Steps[bool]:
    """Evaluate a comparison; for a range, it must hold for every key. Later writes do not affect the result."""
    latest = view.latest
    end = compare.range_end
    if not end:
        handle = latest.find(compare.key)
        return _compared(compare, latest, iter(() if handle is None else ((b"", handle),)), meter)
    return _compared(compare, latest, latest.entries(compare.key, None if end == b"\0" else end, brief=True), meter)


def _compared(compare: Compare, state: State, entries: Entries, meter: Meter) -> Steps[bool]:
    """Evaluate a comparison for all keys of `entries`, in slices. Without any key, it is evaluated for a missing
    one."""
    empty = True
    for entry in entries:
        kv = b"" if entry is None else state.load_one(entry[1], compare.target != VALUE)
        if kv:
            empty = False
            if not _holds(compare, kv):
                return False
        if meter.charge(KEY_COST + len(kv)):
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
            # A size of 0 means that the key is missing, for which a comparison of values fails.
            succeeded = meta.size > 0 and _holds(compare, writer.overlay.get(compare.key))
        elif succeeded:
            succeeded = _number_holds(compare, meta)
    return succeeded


def _range_holds(writer: Changes, compare: Compare) -> bool:
    """Whether a write's comparison holds for every key of its range or, if the range is empty, for a missing key. The
    keys that it examines add to the request's cost."""
    cost = writer.cost
    empty = True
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
    stored = protobuf.value_of(kv)
    value = compare.value
    return _operator_holds(compare.result, 0 if stored == value else 1 if stored > value else -1, 0)


def _number_holds(compare: Compare, meta: KeyMeta) -> bool:
    """Whether a comparison of a key's revision, version or lease holds. Unknown targets compare as equal,
    as in etcd."""
    target = compare.target
    number = compare.number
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
    """Whether `have` and `want` satisfy the comparison operator `result`. Unknown operators hold, as in etcd."""
    if result == _EQUAL:
        return have == want
    if result == _GREATER:
        return have > want
    if result == _LESS:
        return have < want
    return result != _NOT_EQUAL or have != want


# ---- reading only


def read(view: View, txn: Txn, meter: Meter, operations: Operations) -> Steps[Pieces]:
    """Execute a read-only transaction (requests.read_only). The iterators of both branches are opened now, because the
    comparisons can take many slices and later writes must not affect either branch."""
    compares = [compared(view, compare, meter) for compare in txn.compare]
    branches = [[_prepare_range(view, op, meter) for op in ops] for ops in (txn.failure, txn.success)]
    return _read(compares, branches, view.revision, meter, operations)


def _prepare_range(view: View, request: Op, meter: Meter) -> Steps[Pieces] | errors.KvorumError:
    assert isinstance(request, Get)
    try:
        return range_steps(view, request.message(), meter)
    except errors.KvorumError as error:
        return error  # matters only if this branch is taken


def _read(
    compares: list[Steps[bool]],
    branches: list[list[Steps[Pieces] | errors.KvorumError]],
    revision: int,
    meter: Meter,
    operations: Operations,
) -> Steps[Pieces]:
    """Evaluate the comparisons until one fails, and build the TxnResponse from the ranges of the chosen branch. A range
    that could not be opened is an error in `branches`, which is raised only if its branch is chosen."""
    succeeded = True
    evaluated = 0
    for compare in compares:
        evaluated += 1
        if not (yield from compare):
            succeeded = False
            break
    # `branches` is [failure, success].
    taken = branches[succeeded]
    operations.range(evaluated + len(taken))
    operations.end_txn()
    header = _header(revision)
    responses: list[_Response] = []
    for steps in taken:
        if isinstance(steps, errors.KvorumError):
            raise steps
        responses.append((tags.RESPONSE_OP_RESPONSE_RANGE, header, _limited(steps, meter)))
    return (yield from _finished([meter.keep(SUCCEEDED)] if succeeded else [], responses, meter))


def _limited(steps: Steps[Pieces], meter: Meter) -> Steps[Pieces]:
    if meter.kept > READ_BYTES_MAX:
        raise errors.ReturnsTooMuch(errors.READ_RETURNS_TOO_MUCH)
    return (yield from steps)


# ---- writing


def write(writer: Changes, txn: Txn) -> Pieces | Steps[Pieces]:
    """Execute a transaction. Raises LeaseNotFound, KeyNotFound, FutureRevision, Compacted or an error of
    storage.mvcc.limits before it changes anything."""
    path: list[bool] = []
    _choose(writer, txn, path)
    writer.operations.end_txn()
    path.reverse()  # _check and _execute pop the branches from its end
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
    """Add the cost of each operation in the chosen branches to `estimate`, and raise the client's error if one would
    fail. Pops the branch of this transaction and of each nested one from the end of `path`."""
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


def _execute(writer: Changes, txn: Txn, path: list[bool]) -> Pieces | Steps[Pieces]:
    """Execute the operations of the chosen branches, which are popped from the end of `path`. Returns the TxnResponse,
    or the steps that complete it after the commit if it includes the response to a mass deletion."""
    succeeded = path.pop()
    responds = writer.responds
    pieces = [SUCCEEDED] if succeeded and responds else []
    late: list[_Response] = []  # the first response that needs steps, and all later ones
    for op in txn.success if succeeded else txn.failure:
        body: Pieces | Steps[Pieces]
        if isinstance(op, Put):
            tag = tags.RESPONSE_OP_RESPONSE_PUT
            body = [writer.put(op)]
        elif isinstance(op, Get):
            writer.operations.range()
            tag = tags.RESPONSE_OP_RESPONSE_RANGE
            body = _get(writer, op) if responds else []
        elif isinstance(op, Delete):
            tag = tags.RESPONSE_OP_RESPONSE_DELETE_RANGE
            body = writer.delete(op)
        else:
            assert isinstance(op, Txn)
            tag = tags.RESPONSE_OP_RESPONSE_TXN
            body = _execute(writer, op, path)
        if not responds:
            continue
        if isinstance(body, list) and not late:
            pieces.append(_head(tag, _header(writer.head), body))
            pieces += body
        else:
            writer.meter.kept += total_size(body) if isinstance(body, list) else 0
            late.append((tag, _header(writer.head), body))
    if not late:
        return pieces
    writer.meter.kept += total_size(pieces)
    return _finished(pieces, late, writer.meter)


def _get(writer: Changes, request: Get) -> Pieces:
    if not request.is_plain:
        return range_response(writer, request.message())
    kv = writer.overlay.get(request.key)
    return [] if kv is None else [protobuf.single_kv_response(kv)]


# ---- the response


def _finished(pieces: Pieces, responses: list[_Response], meter: Meter) -> Steps[Pieces]:
    """Complete a TxnResponse: append `responses` to its first `pieces`, and run the steps of those whose bodies are not
    built yet. `meter` must have counted the memory of `pieces` and of the complete bodies already."""
    for tag, header, response in responses:
        # Yield here if an earlier response has used up the slice.
        if meter.charge(0):
            yield
        body = response if isinstance(response, list) else (yield from response)
        pieces.append(meter.keep(_head(tag, header, body)))
        pieces += body
    return pieces


def _head(tag: bytes, header: bytes, body: Pieces) -> bytes:
    """The bytes that precede `body` as one of the responses in a TxnResponse: the tags, the lengths and the header."""
    size = len(header) + total_size(body)
    inner = tag + protobuf.varint(size)
    return b"".join([tags.TXN_RESPONSE_RESPONSES, protobuf.varint(len(inner) + size), inner, header])


def _header(revision: int) -> bytes:
    return protobuf.field(tags.HEADER, tags.RESPONSE_HEADER_REVISION + protobuf.varint(revision))
