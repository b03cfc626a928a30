"""The checks that the seeded and the coverage-guided fuzzer apply to a write request, and the requests they start from.

payload ──▶ normalizer, decoder, C scanner, protobuf library      `compare_parsers`: the same request or error
        └─▶ members that differ in all that is local              `Members`: the same results and rows
"""

from __future__ import annotations

import base64
from collections import Counter
from unittest import mock

from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native import scanner
from storage.keyspace import Keyspace
from storage.mvcc import limits
from storage.mvcc.selection import bounds_of
from storage.proposal_format import pack_proposal, time_record
from storage.requests.normalizer import normalize
from storage.requests.ops import Compare, Delete, Get, Op, Put, Txn
from storage.sizes.memory import SIZES
from storage.state import methods, requests
from tests.storage.encodings import is_repeated
from tests.storage.fast_paths import Counted, NoFastPath
from tests.support.memory_engine import MemoryEngine
from tests.support.requests_at_random import Dice
from tests.support.stores import complete, contents

IN_LOG = {method: row.request for method, row in methods.STORE_METHODS.items() if row.write or not row.read}
"""The message of every method that can be in a log entry."""
METHOD_OF = {kind: method for method, kind in IN_LOG.items()}
SESSION = b"s" * 16
_SCANNER = scanner.Scanner()

# ---- requests


def any_message(dice: Dice, kind, depth: int = 0):
    """A message with random fields, from few values so that requests refer to each other."""
    message, rng = kind(), dice.random
    for field in kind.DESCRIPTOR.fields:
        if dice.maybe(0.25) or (field.message_type and depth > 3):
            continue
        values = [_any_value(dice, field, depth) for _ in range(rng.randint(1, 2))]
        message.MergeFrom(kind(**{field.name: values if is_repeated(field) else values[0]}))
    return message


def _any_value(dice: Dice, field, depth: int):
    if field.message_type:
        return any_message(dice, getattr(pb, field.message_type.name), depth + 1)
    if field.name == "hashedPassword":
        return base64.b64encode(dice.value()).decode()
    if field.name == "session":
        return SESSION
    return dice.random.choice(
        {
            field.TYPE_BYTES: dice.keys,
            field.TYPE_STRING: ["ada", "ada", "røle", "root"],
            field.TYPE_BOOL: [False, True],
            field.TYPE_ENUM: [0, 1, 1, 2, 2, 3, 9, -1],
            field.TYPE_UINT32: [1, 3, 2**32 - 1],
            field.TYPE_UINT64: [1, 2, 300, 2**64 - 1],
            field.TYPE_INT64: [-1, 7, 8, 300, -(2**63), 2**63 - 1],
        }[field.type]
    )


def any_write(dice: Dice):
    if dice.maybe(0.3):
        return pb.PutRequest(key=dice.key(), value=dice.value())
    if dice.maybe(0.6):
        return dice.write()
    return any_message(dice, dice.random.choice([pb.TxnRequest] * 5 + list(IN_LOG.values())))


def record(method: int, payload: bytes, id: int = 0) -> bytes:
    return wire.encode(method, Kind.CALL, 0, id, payload)


def records(*messages) -> bytes:
    return b"".join(record(METHOD_OF[type(message)], message.SerializeToString()) for message in messages)


# ---- parsers


def by_library(message):
    """What methods.parse must return for a message, or the error that it must raise."""
    if isinstance(message, pb.TxnRequest):
        compares = [by_library(each) for each in message.compare]
        return Txn(compares, [by_library(op) for op in message.success], [by_library(op) for op in message.failure])
    if isinstance(message, pb.RequestOp):
        if not message.WhichOneof("request"):
            raise errors.KeyNotFound
        return by_library(getattr(message, message.WhichOneof("request")))
    if not message.key:
        raise errors.EmptyKey
    if isinstance(message, pb.Compare):
        name = {0: "version", 1: "create_revision", 2: "mod_revision", 4: "lease"}.get(message.target)
        value = message.value if message.target == pb.Compare.VALUE else b""
        number = getattr(message, name) if name else 0
        return Compare(message.key, message.range_end, message.target, message.result, number, value)
    if isinstance(message, pb.DeleteRangeRequest):
        return Delete(message.key, message.range_end, message.prev_kv)
    if isinstance(message, pb.PutRequest):
        if message.ignore_value and message.value:
            raise errors.ValueProvided
        if message.ignore_lease and message.lease:
            raise errors.LeaseProvided
        return Put(*(getattr(message, field.name) for field in message.DESCRIPTOR.fields))
    if message.sort_order not in range(3) or message.sort_target not in range(5):
        raise errors.InvalidSortOption
    get = Get(message.key, message.range_end, message.SerializeToString())
    for name in ("limit", "revision", "sort_order", "sort_target", "serializable", "keys_only", "count_only"):
        setattr(get, name, getattr(message, name))
    get.filtered = bounds_of(message) is not None
    return get


_ATTRIBUTES = {
    Put: "key value lease prev_kv ignore_value ignore_lease",
    Delete: "key range_end prev_kv",
    Get: "key range_end limit revision sort_order sort_target serializable keys_only count_only filtered",
    Compare: "key range_end target result number value",
    Txn: "compare success failure",
}


def shown(request):
    if isinstance(request, list):
        return [shown(each) for each in request]
    if isinstance(request, Op | Compare):
        values = [shown(getattr(request, name)) for name in _ATTRIBUTES[type(request)].split()]
        return type(request), values, isinstance(request, Get) and shown(request.message())
    if hasattr(request, "DiscardUnknownFields"):
        request.DiscardUnknownFields()
        return request.SerializeToString()
    return request


def verdict(function, *arguments):
    """The function's result in a comparable form, or the class of the client's error."""
    try:
        return shown(function(*arguments))
    except errors.KvorumError as error:
        return type(error)


def _expected(method: int, canonical: bytes):
    row = methods.STORE_METHODS[method]
    request = row.request.FromString(canonical)
    if row.parsed is not row.request:
        request = by_library(request)
    if isinstance(request, Txn):
        requests.check_duplicates(request)
    if row.validate:
        row.validate(request)
    return request


def _library_form(kind, payload: bytes):
    try:
        return shown(kind.FromString(payload))
    except DecodeError:
        return errors.Malformed


def compare_parsers(method: int, payload: bytes) -> list[str]:
    """Assert that all parsers agree on the payload. Returns which of them have accepted it."""
    kind, accepted = IN_LOG[method], []
    canonical = verdict(normalize, kind, payload)
    if api_implementation.Type() == "upb" and (form := _library_form(kind, payload)) is not errors.Malformed:
        assert canonical == form, "what an earlier release has applied keeps its meaning"
        accepted.append("library")
    found = verdict(methods.parse, method, payload)
    if canonical is errors.Malformed:
        assert found is errors.Malformed
    else:
        accepted.append("normalizer")
        assert _library_form(kind, canonical) == canonical == normalize(kind, canonical)
        assert found == verdict(_expected, method, canonical)
    received = verdict(methods.accept, method, payload, requests.Limits(max_txn_ops=1 << 20))
    if isinstance(received, type):
        assert found is received or method == Method.ALARM  # an unknown action is refused only here
    else:
        proposed = received[1]
        assert _library_form(kind, proposed) == canonical, "an earlier release must understand what is proposed"
        assert verdict(methods.parse, method, proposed) == found
        if proposed is payload and payload != canonical:
            accepted.append("decoder")
    batch = record(method, payload)
    assert _SCANNER.load(batch)
    numbers = _SCANNER.numbers()
    if numbers[0] != scanner.OTHER:
        accepted.append("scanner")
        assert methods.accept(method, payload, requests.Limits())[1] is payload, "the scanner's requests are plain"
    if numbers[0] == scanner.PUT:
        key, value = batch[numbers[4] : numbers[5]], batch[numbers[6] : numbers[7]]
        assert found == shown(Put(key, value, 0, False, False, False))
    return accepted


# ---- members


class Members:
    """Three stores get the same entries. A fourth, the model, gets their canonical form and has no fast path."""

    def __init__(self) -> None:
        self.stores = self.warm, self.cold, self.follower, self.model = [Keyspace(MemoryEngine()) for _ in range(4)]
        for store, path in zip(self.stores, (Counted, Counted, NoFastPath, NoFastPath), strict=True):
            store._fast = path(store._cache)
        self.reached = Counter[str]()

    def apply(self, batch: bytes) -> list:
        """Apply an entry everywhere, and return its results."""
        index = self.model.applied[0] + 1

        def apply(store: Keyspace, batch: bytes, *, proposer: bool = True, prev: bool = False):
            txn = store.begin(prev=prev)
            data = pack_proposal(1, 1, index, limits.MARK, time_record(1000), batch)
            outcome = txn.apply(index, 1, data, needs_results=proposer)
            store.commit(txn)
            return txn.spent, [complete(store, result) for result in outcome.results] if proposer else None

        expected = apply(self.model, b"".join(map(_canonical_record, wire.decode(batch))))
        before = self.warm._fast.done - self.cold._fast.done
        assert apply(self.warm, batch, prev=True) == expected
        self.cold._cache.clear()
        with mock.patch.object(SIZES, "transaction_cache", 0):  # as after large values: no keys are loaded in advance
            assert apply(self.cold, batch) == expected
        assert apply(self.follower, batch, proposer=False)[0] == expected[0]
        self.reached["in C only if warm"] += self.warm._fast.done - self.cold._fast.done - before
        return expected[1]

    def compare_rows(self) -> None:
        expected = _rows(self.model)
        for store in self.stores:
            assert _rows(store) == expected


def _canonical_record(each: wire.Record) -> bytes:
    canonical = verdict(normalize, IN_LOG[each.method], each.payload, True)
    return record(each.method, b"\xff" if canonical is errors.Malformed else canonical, each.id)


def _rows(store: Keyspace) -> dict[bytes, bytes]:
    """Without the ID of the journal's history, which is a hash of an entry's bytes."""
    return {key: row[16:] if key == b"mjournal" else row for key, row in contents(store.engine).items()}


def with_users() -> Members:
    """Members with auth enabled. The user ada has a session, and may read and write a part of the keys."""
    members = Members()
    permission = pb.Permission(permType="READWRITE", key=b"a", range_end=b"b\xff")
    results = members.apply(
        records(
            *(pb.AuthUserAddRequest(name="root"), pb.AuthUserGrantRoleRequest(user="root", role="root")),
            *(pb.AuthUserAddRequest(name="ada"), pb.AuthRoleAddRequest(name="some")),
            pb.AuthRoleGrantPermissionRequest(name="some", perm=permission),
            *(pb.AuthUserGrantRoleRequest(user="ada", role="some"), pb.AuthEnableRequest()),
            *(act_for("ada"), pb.SessionCreate(session=SESSION)),
        )
    )
    assert not any(result.status for result in results)
    return members


def act_for(user: str) -> pb.ActFor:
    return pb.ActFor(user=user, auth_revision=1 << 40)
