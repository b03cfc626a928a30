"""The end of a migration while the source is still being written, and with a damaged state."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from kvorum.ctl.migration.copier import Copier, Position, Stop
from kvorum.ctl.migration.finish import PATIENCE_SECONDS, finish
from kvorum.ctl.migration.pages import KEY
from kvorum.wire import Method
from tests.kvorum.ctl.migration.memory import Clock, Cluster

QUIET = 3.0


class Migration:
    """Copies the prefix app/. Every request to the source takes 10 ms."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.source, self.target = Cluster(1, self.clock, expires=False), Cluster(2, self.clock)
        for number in range(100):
            self.source.store.put(b"app/%d" % number, b"v")
        self.warnings: list[str] = []

    def finish(self, change: Callable[[int], object], period: float, times: int = 10**6) -> None:
        """While `change` is called every `period` seconds."""
        began, done = self.clock.now, 0

        def before(_: Method) -> None:
            nonlocal done
            self.clock.now += 0.01
            assert self.clock.now < began + 1000, "it does not end"
            if done < times and self.clock.now >= began + done * period:
                change(done)
                done += 1

        self.source.before = before
        copier = Copier(self.source, self.target, b"app/", "copier", self.clock)
        copier.begin()
        finish(copier, lambda text: None, QUIET, self.warnings.append)


@pytest.mark.parametrize("period", [0.01, 1.0])
def test_a_forgotten_writer_ends_it_and_its_keys_are_named(period: float) -> None:
    migration = Migration()
    began = migration.clock.now
    with pytest.raises(Stop, match=r"cannot finish: .* is still being written: b'app/heartbeat' \(\d+x\)\. Stop"):
        migration.finish(lambda _: migration.source.store.put(b"app/heartbeat", b"v"), period)
    assert PATIENCE_SECONDS < migration.clock.now - began < 2 * PATIENCE_SECONDS
    assert ["app/heartbeat" in text for text in migration.warnings] == [True]
    assert not Position.decode(migration.target.store.get(KEY + b"app/") or b"").finished


def test_it_finishes_if_the_writer_is_stopped_in_time() -> None:
    migration = Migration()
    migration.finish(lambda number: migration.source.store.put(b"app/late", b"%d" % number), 1.0, times=10)
    assert migration.target.contents(b"app/")[b"app/late"] == (b"9", 0)


def test_deletions_are_waited_for() -> None:
    """Leases expire for as long as their TTL after the last writer has stopped."""
    migration = Migration()
    migration.finish(lambda number: migration.source.store.delete(b"app/%d" % number), 1.0, times=60)
    assert len(migration.target.contents(b"app/")) == 40


def test_writes_outside_the_prefix_do_not_count() -> None:
    migration = Migration()
    migration.finish(lambda _: migration.source.store.put(b"other", b"v"), 0.5)
    assert (migration.warnings, len(migration.target.contents(b"app/"))) == ([], 100)


SOUND = json.loads(Position(1, 1, None, "other").encode())
WRONG = [{"revision": "1"}, {"revision": 2**64}, {"next": 1}, {"next": "€"}, {"cluster": "x"}, {"writes": None}]


@pytest.mark.parametrize(
    "state", [b"", b"\xff", b"[]", b"{}", b'{"cluster": "1', *(json.dumps(SOUND | one).encode() for one in WRONG)]
)
def test_a_damaged_state_is_called_damaged_and_nothing_is_written(state: bytes) -> None:
    migration = Migration()
    migration.target.store.put(KEY, state)
    revision = migration.target.revision
    with pytest.raises(Stop, match="the state of this migration is damaged"):
        Copier(migration.source, migration.target, b"", "copier", migration.clock).begin()
    assert migration.target.revision == revision
