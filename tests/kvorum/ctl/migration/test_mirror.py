"""How make-mirror divides changes into transactions."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum.ctl.migration import mirror


def put(key: str, size: int = 1) -> pb.RequestOp:
    return txn.put(key, "v" * size)


def divided(*revisions: list[pb.RequestOp], ops_max: int = 4) -> list[str]:
    """The keys of each transaction."""
    return [
        "".join((one.request_put.key or one.request_delete_range.key).decode() for one in operations)
        for operations in mirror.transactions(revisions, ops_max)
    ]


def test_whole_revisions_go_together_as_many_as_fit() -> None:
    assert divided([put("a")], [put("b"), put("c")], [put("d"), put("e")], [put("f")]) == ["abc", "def"]


def test_a_key_that_changes_again_begins_a_new_transaction() -> None:
    """etcd refuses two puts of one key in a transaction."""
    assert divided([put("a")], [txn.delete("a")], [put("b")]) == ["a", "ab"]


def test_a_revision_that_is_too_large_is_taken_apart() -> None:
    assert divided([put("a")], [put(key) for key in "bcdefg"], [put("h")]) == ["a", "bcde", "fgh"]
    half = mirror.TXN_BYTES_MAX // 2
    assert divided([put("a", half), put("b", half), put("c")], [put("d", half)]) == ["a", "bc", "d"]
    assert divided() == []
