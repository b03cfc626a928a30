"""For the usual records of a batch, C finds the same permissions as storage.state.permissions does for parsed
requests."""

from __future__ import annotations

import random

import pytest

from kvorum import errors, wire
from native.key_ranges import KeyRanges, PermittedRanges
from native.scanner import HEAD_NUMBERS, OTHER, PUT, PUT_NUMBERS, Scanner
from storage.state import methods
from storage.state.permissions import Range, Ranges, Rights, check
from tests.native.batches import some_batch
from tests.storage.requests_at_random import Dice


def some_ranges(dice: Dice) -> Ranges:
    def one() -> Range:
        start = dice.key()
        return start, dice.random.choice([None, start + b"\0", dice.key(), dice.key()])

    return Ranges([one() for _ in range(dice.random.choice([0, 1, 2, 8]))])


def test_a_key_is_inside_or_not() -> None:
    for seed in range(50):
        print("seed", seed)
        dice = Dice(seed)
        ranges = some_ranges(dice)
        table = KeyRanges(ranges.pairs)
        edges = [part for pair in ranges.pairs for part in pair if part is not None]
        for key in [
            *edges,
            *(edge + b"\0" for edge in edges),
            *(edge[:-1] for edge in edges),
            *(dice.key() for _ in "1234"),
        ]:
            assert table.has(key) == ranges.has(key), (ranges.pairs, key)


@pytest.mark.parametrize("seed", range(100))
def test_a_batch_is_judged_as_its_requests_are(seed: int) -> None:
    """Up to the next record that isn't usual, wherever the check begins."""
    dice, batch, scanner = Dice(seed), some_batch(seed), Scanner()
    assert scanner.load(batch)
    numbers, records = scanner.numbers(), wire.decode(batch)
    rights = Rights("ada", [], False, some_ranges(dice), some_ranges(dice))
    if dice.maybe(0.5):
        rights = rights._replace(read=Ranges([(b"", None)]))
    permit = PermittedRanges(rights.read.pairs, rights.write.pairs)

    def allowed(record: wire.Record) -> bool:
        try:
            check(rights, methods.parse(record.method, record.payload), lambda lease: [])
        except errors.PermissionDenied:
            return False
        return True

    places, at = [], 0
    while at < len(numbers):
        places.append(at)
        at = at + PUT_NUMBERS if numbers[at] == PUT else at + HEAD_NUMBERS if numbers[at] == OTHER else numbers[at + 4]
    others = [at for at in places if numbers[at] == OTHER]
    assert scanner.other_records() == others
    assert [scanner.payload(at) for at in places] == [(numbers[at + 2], numbers[at + 3]) for at in places]
    for i, at in enumerate(places):
        end = next((other for other in others if other >= at), len(numbers))
        judged = [record for place, record in zip(places[i:], records[i:], strict=True) if place < end]
        assert permit.check(scanner, batch, at) == (all(map(allowed, judged)), end)


def test_a_common_status_is_found() -> None:
    def status(*statuses: int) -> int | None:
        scanner, put = Scanner(), b"\x0a\x01a"
        batch = b"".join(wire.encode(wire.Method.PUT, wire.Kind.CALL, status, 1, put) for status in statuses)
        assert scanner.load(batch)
        return scanner.status(batch)

    assert (status(7, 7, 7), status(0), status(65535), status(1, 2, 1), status()) == (7, 0, 65535, None, None)
    assert status(*[random.Random(1).randrange(65536)] * 100 + [0]) is None
