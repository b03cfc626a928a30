"""The scanner splits a batch as kvorum.wire does, and recognizes the plain puts. tests/storage/requests/test_parsers.py
compares it with the other parsers on unusual encodings."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.offsets import RECORD_NUMBERS
from native.scanner import OTHER, PUT, Scanner
from tests.native.batches import some_batch


def put(key: bytes, value: bytes = b"", status: int = 0) -> bytes:
    return wire.encode(Method.PUT, Kind.CALL, status, 7, pb.PutRequest(key=key, value=value).SerializeToString())


def test_the_scanner_finds_the_records_and_their_plain_puts() -> None:
    scanner, puts = Scanner(), 0
    for batch in [*map(some_batch, range(50)), put(b"\0" * 200, b"v" * 100_000) + put(b"")]:
        assert scanner.load(batch)
        numbers, records = scanner.numbers(), wire.decode(batch)
        assert len(numbers) == RECORD_NUMBERS * len(records)
        assert scanner.others == numbers[::RECORD_NUMBERS].count(OTHER)
        for at, record in zip(range(0, len(numbers), RECORD_NUMBERS), records, strict=True):
            payload, key, value = (batch[numbers[at + i] : numbers[at + i + 1]] for i in (2, 4, 6))
            assert (numbers[at + 1], payload) == (record.id, record.payload)
            if numbers[at] == PUT:
                assert (record.method, record.kind, bool(key)) == (Method.PUT, Kind.CALL, True)
                assert pb.PutRequest.FromString(payload) == pb.PutRequest(key=key, value=value)
                puts += 1
    assert puts > 400
    assert scanner.numbers()[::RECORD_NUMBERS] == [PUT, OTHER]


def test_a_request_over_the_size_limit_is_left_to_the_caller() -> None:
    batch = put(b"k", bytes(100))
    for excess in (0, 1):
        scanner = Scanner(payload_max=len(batch) - wire.HEADER.size - excess)
        assert scanner.load(batch)
        assert scanner.others == excess


def test_a_batch_that_breaks_off_is_refused() -> None:
    batch = some_batch(3, 8)
    for cut in range(len(batch)):
        try:
            wire.decode(batch[:cut])
        except wire.MalformedBatch:
            assert not Scanner().load(batch[:cut])
        else:
            assert Scanner().load(batch[:cut])


def test_the_array_grows_up_to_the_callers_limit() -> None:
    scanner = Scanner(records_max=16_384)
    for count in (1, 10_000, 3, 16_384):
        assert scanner.load(put(b"k") * count)
        assert len(scanner.numbers()) == RECORD_NUMBERS * count
    assert not scanner.load(put(b"k") * 16_385)
    assert scanner.load(put(b"k"))
    assert Scanner().load(put(b"k") * 100_000)


def test_numbers_are_made_once_for_a_batch() -> None:
    scanner = Scanner()
    assert scanner.load(some_batch(3))
    assert scanner.numbers() is scanner.numbers()
    assert scanner.load(b"")
    assert scanner.numbers() == []


def test_a_common_status_is_found() -> None:
    def status(*statuses: int) -> int | None:
        scanner, batch = Scanner(), b"".join(put(b"k", status=status) for status in statuses)
        assert scanner.load(batch)
        return scanner.status(batch)

    assert (status(7, 7, 7), status(0), status(65535), status(1, 2, 1), status()) == (7, 0, 65535, None, None)
