"""The decoder gives what the protobuf library and the validation give, and it accepts all ordinary requests."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import protobuf
from storage.state import decoder, requests
from storage.state.ops import Compare, Delete, Get, Put, Txn
from tests.storage.requests_at_random import Dice
from tests.storage.support import delete_op, exists, put_op, range_op, txn_op

FIELDS = {
    Put: "key value lease prev_kv ignore_value ignore_lease",
    Delete: "key range_end prev_kv",
    Get: "key range_end limit revision serializable keys_only count_only filtered",
    Compare: "key range_end target result number value",
    Txn: "compare success failure",
}
LEASE = 2**63 - 1


def shown(request: Any) -> Any:
    if isinstance(request, list):
        return [shown(each) for each in request]
    if type(request) not in FIELDS:
        return request
    fields = {name: shown(getattr(request, name)) for name in FIELDS[type(request)].split()}
    return type(request), fields, request.message() if isinstance(request, Get) else None


def is_accepted(kind: type, payload: bytes, ops_max: int | None = None) -> bool:
    """Whether the decoder accepts the payload. If so, the library must accept it too, with the same result."""
    if kind is pb.TxnRequest:
        found: Any = decoder.txn(payload, ops_max)
        expected: Any = found and requests.validated_txn(pb.TxnRequest.FromString(payload), ops_max)
    elif kind is pb.PutRequest:
        found = decoder.put(payload)
        expected = found and requests.validated_put(pb.PutRequest.FromString(payload))
    else:
        found = decoder.delete(payload)
        expected = found and requests.validated_delete(pb.DeleteRangeRequest.FromString(payload))
    assert shown(found) == shown(expected), payload
    return found is not None


def test_random_requests_and_damaged_ones() -> None:
    dice, seen = Dice(1), Counter[tuple[type, str, bool]]()
    dice.revision, dice.leases = 300, [*dice.leases, LEASE]
    for _ in range(2500):
        draw = dice.random.choice([dice.put, dice.delete, dice.txn, dice.txn, dice.read_only_txn])
        message = draw()
        payload = message.SerializeToString()
        at, byte = dice.random.randrange(len(payload) + 1), bytes([dice.random.randrange(256)])
        variants = {
            "intact": payload,
            "merged": payload + draw().SerializeToString(),
            "cut": payload[:at],
            "changed": payload[:at] + byte + payload[at + dice.random.randrange(2) :],
        }
        for name, variant in variants.items():
            seen[type(message), name, is_accepted(type(message), variant, dice.random.choice([None, None, 2]))] += 1
    assert len(seen) == 3 * 4 * 2 - 2, "every kind of request and variant is accepted and declined, but valid deletions"
    assert min(seen.values()) >= 10, seen


OWNER = range_op(b"l/", b"l0", limit=1, sort_order="ASCEND", sort_target="CREATE")
ORDINARY: list[Any] = [
    pb.PutRequest(key=b"k", value=bytes(200), lease=LEASE, prev_kv=True),
    pb.DeleteRangeRequest(key=b"a", range_end=b"b", prev_kv=True),
    pb.TxnRequest(  # a mutex
        compare=[pb.Compare(key=b"l/1", target="CREATE", create_revision=0)],
        success=[put_op(b"l/1", lease=LEASE), OWNER],
        failure=[range_op(b"l/1"), OWNER],
    ),
    pb.TxnRequest(  # Kubernetes
        compare=[pb.Compare(key=b"k", target="MOD", mod_revision=1 << 40)],
        success=[delete_op(b"k")],
        failure=[range_op(b"k")],
    ),
    pb.TxnRequest(compare=[pb.Compare(key=b"k", target="VALUE", value=b"me")], success=[put_op(b"k", lease=7)]),
    pb.TxnRequest(
        compare=[pb.Compare(key=b"a", range_end=b"b", target="LEASE", result="NOT_EQUAL", lease=7), exists(b"a")],
        failure=[range_op(b"a", revision=5, serializable=True, keys_only=True, count_only=True)],
    ),
]


@pytest.mark.parametrize("message", ORDINARY)
def test_an_ordinary_request_is_accepted_and_no_changed_byte_misleads_the_decoder(message: Any) -> None:
    payload = message.SerializeToString()
    assert is_accepted(type(message), payload)
    for at, old in enumerate(payload):
        for new in {0, 0x7F, 0xFF, old ^ 0x80, old ^ 2, (old + 1) % 256, (old - 1) % 256, (old + 8) % 256}:
            is_accepted(type(message), payload[:at] + bytes([new]) + payload[at + 1 :])


def test_the_last_field_of_a_comparisons_union_counts() -> None:
    members = [pb.Compare(version=1), pb.Compare(mod_revision=2), pb.Compare(value=b"v"), pb.Compare(lease=3)]
    for target in pb.Compare.CompareTarget.keys():  # noqa: SIM118
        for first in members:
            for last in members:
                parts = (pb.Compare(key=b"k", target=target), first, last)
                compare = b"".join(part.SerializeToString() for part in parts)
                assert is_accepted(pb.TxnRequest, protobuf.field(b"\x0a", compare))


def test_rare_encodings_are_left_to_the_library() -> None:
    two_requests = put_op(b"a").SerializeToString() + delete_op(b"a").SerializeToString()
    assert not is_accepted(pb.TxnRequest, protobuf.field(b"\x12", two_requests))
    assert not is_accepted(pb.TxnRequest, pb.TxnRequest(success=[txn_op()]).SerializeToString())
    assert not is_accepted(pb.PutRequest, b"\x0a\x81\x00k")
    assert not is_accepted(pb.PutRequest, pb.PutRequest(key=b"k", lease=-1).SerializeToString())
    with pytest.raises(errors.TooManyOps):
        requests.validated_txn(ORDINARY[2], 1)
    assert [is_accepted(pb.TxnRequest, ORDINARY[2].SerializeToString(), most) for most in (1, 2)] == [False, True]
