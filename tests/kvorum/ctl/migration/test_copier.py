"""The copier between two clusters in memory, while others write and while it dies."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from kvorum import errors
from kvorum.ctl.migration import copier as module
from kvorum.ctl.migration import pages
from kvorum.ctl.migration.copier import Copier, Stop
from kvorum.ctl.migration.finish import Report, finish
from kvorum.wire import Method
from storage.state.requests import Limits
from tests.kvorum.ctl.migration.memory import Clock, Cluster
from tests.seeds import fixed_or_new
from tests.support.stores import delete_op, put_op


class Killed(BaseException):
    """The copier's process has died."""


LASTING = 15
"""The keys with a smaller number have no lease. Those of a lease may end a moment earlier in the target."""


LAST = 30
"""The writers stop before so many last calls."""


class Writers:
    """Programs that use the source. Each of their transactions puts the same value into two keys, far apart, or deletes
    both."""

    def __init__(self, source: Cluster, dice: Random) -> None:
        self._source, self._dice = source, dice
        self._leases = 0

    def write(self) -> None:
        store, dice = self._source.store, self._dice
        leases = list(self._source.leases)
        number = dice.randrange(30)
        pair = [b"a/%d" % number, b"z/%d" % number]
        what = dice.random()
        if what < 0.6:
            lease = dice.choice([0, *leases]) if number >= LASTING else 0
            value = b"%d" % self._source.revision
            store.txn(success=[put_op(key, value, lease=lease) for key in pair])
        elif what < 0.75:
            store.txn(success=[delete_op(key) for key in pair])
        elif what < 0.85:
            self._leases += 1
            store.grant(self._leases, dice.randrange(5, 60))
        elif what < 0.95 and leases:
            store.revoke(dice.choice(leases))
        elif self._source.revision > 1:
            self._compact(dice.randrange(20))

    def _compact(self, kept: int) -> None:
        revision = self._source.revision - kept
        if revision > self._source.store.keyspace.compacted:
            self._source.store.compact(revision)
            self._source.store.sweep()


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Few keys make many pages and steps."""
    monkeypatch.setattr(pages, "KEYS_FIRST", 3)
    monkeypatch.setattr(pages, "KEYS_MAX", 7)
    monkeypatch.setattr(module, "STEP_KEYS", 5)


@pytest.mark.soak(except_every=7)
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize(("seed", "prefix"), [(seed, prefix) for prefix in (b"", b"a/") for seed in range(50)])
def test_a_copier_may_die_at_any_time(seed: int, prefix: bytes) -> None:
    """While others write, compact the history, and end leases, and while it is finished after they have stopped.

    Then both clusters are equal. Once everything is copied, the target never shows half a transaction of the source.
    """
    dice, clock = Random(seed), Clock()
    source, target = Cluster(1, clock, expires=False), Cluster(2, clock)
    writers = Writers(source, dice)
    for _ in range(dice.randrange(100)):
        writers.write()
    left = dice.choice([50, 300])
    deadly, busy = dice.choice([0.0, 0.01, 0.1]), dice.choice([0.05, 0.9])

    def disturb(method: Method) -> None:
        nonlocal left
        if left > 0:
            left -= 1
            while left > LAST and dice.random() < busy / 2:
                writers.write()
            clock.now += dice.choice([0.01, 0.1, 2])
            if dice.random() < deadly:
                raise dice.choice([Killed, errors.ConnectionLost])

    for cluster in (source, target):
        cluster.before = cluster.after = disturb
        cluster.happens = lambda what: left > 0 and dice.random() < 0.1
    for life in range(1000):
        try:
            report = live(Copier(source, target, prefix, f"life {life}", clock), lambda: left > LAST)
            break
        except Killed:
            clock.now += dice.choice([0, 1, 100])
    assert source.contents(prefix) == target.contents()
    if not prefix:
        assert source.leases.items() <= target.leases.items()
        assert (report.keys, report.leases) == (len(source.contents()), len(source.leases))


@fixed_or_new(range(50, 400))
@pytest.mark.usefixtures("small")
def test_a_copier_may_die_at_any_time_with_more_seeds(seeds) -> None:
    for seed in seeds():
        print("seed", seed)  # shown if it fails
        for prefix in (b"", b"a/"):
            test_a_copier_may_die_at_any_time(seed, prefix)


def live(copier: Copier, in_use: Callable[[], bool]) -> Report:
    """Run a copier as kvorumctl does, finish when the source is not in use any more, and check the target after each
    step."""

    def check(_: str) -> None:
        if copier.position.next is None and not copier.prefix:
            check_pairs(copier.target.contents())

    while True:
        try:
            copier.begin()
            while in_use():
                copier.step(0.1)
                check("")
            return finish(copier, check)
        except errors.Unavailable, errors.Ambiguous:
            pass


def check_pairs(contents: dict[bytes, tuple[bytes, int]]) -> None:
    for number in range(LASTING):
        assert contents.get(b"a/%d" % number) == contents.get(b"z/%d" % number)


# ---- what it refuses, and the target's limits


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def source(clock: Clock) -> Cluster:
    cluster = Cluster(1, clock, expires=False)
    for number in range(10):
        cluster.store.put(b"app/%d" % number, b"%d" % number)
    return cluster


def copy(source: Cluster, target: Cluster, clock: Clock, prefix: bytes = b"", *, overwrite: bool = False) -> Report:
    copier = Copier(source, target, prefix, f"copier {source.id}", clock)
    copier.begin(overwrite)
    return finish(copier, lambda text: None)


@pytest.mark.parametrize(("stalls", "compares_again"), [(1, False), (module.SILENT_FEEDS_MAX, True)])
def test_a_silent_feed_is_replaced(
    source: Cluster, clock: Clock, monkeypatch: pytest.MonkeyPatch, stalls: int, compares_again: bool
) -> None:
    target, working = Cluster(2, clock, expires=False), source.feed
    silent = [working(10**9) for _ in range(stalls)]
    monkeypatch.setattr(source, "feed", lambda revision: silent.pop() if silent else working(revision))
    copier, events = Copier(source, target, b"", "copier", clock), []
    copier.on_event = events.append
    copier.begin()
    for _ in range(200):
        copier.step(0.5)
    assert len(silent) == stalls - 1, "an idle feed is kept"
    source.store.put(b"new", b"1")
    written_at = clock()
    while copier.behind(source.revision):
        copier.step(0.5)
    assert copier.changed == 11
    assert [event.key for event in events] == ([] if compares_again else [b"new"])
    assert compares_again or clock() < written_at + 8


def test_only_a_prefix_is_copied(source: Cluster, clock: Clock) -> None:
    target = Cluster(2, clock)
    target.store.put(b"other", b"stays")
    source.store.put(b"apq", b"not copied")
    source.store.put(b"ap", b"not copied")
    assert copy(source, target, clock, b"app/").keys == 10
    assert target.contents() == source.contents(b"app/") | {b"other": (b"stays", 0)}


def test_other_keys_are_overwritten_only_on_request(source: Cluster, clock: Clock) -> None:
    target = Cluster(2, clock)
    target.store.put(b"app/3", b"other")
    target.store.put(b"zone", b"other")
    with pytest.raises(Stop, match="the target has 2 other keys in the whole keyspace"):
        copy(source, target, clock)
    copy(source, target, clock, overwrite=True)
    assert target.contents() == source.contents()


def test_a_finished_target_is_left_alone(source: Cluster, clock: Clock) -> None:
    """Its clients write there now. A copier that is started again, perhaps by a supervisor, must not undo this."""
    target = Cluster(2, clock)
    copy(source, target, clock)
    with pytest.raises(Stop, match="this migration was finished at revision 11"):
        copy(source, target, clock, overwrite=True)


def test_a_copier_that_was_interrupted_does_not_come_back(source: Cluster, clock: Clock) -> None:
    target = Cluster(2, clock)
    first = Copier(source, target, b"", "first", clock)
    first.begin()
    copy(source, target, clock)
    for attempt in (lambda: first.step(0), first.begin):
        with pytest.raises(Stop, match="has taken over"):
            attempt()


def test_a_target_follows_one_source(source: Cluster, clock: Clock) -> None:
    target = Cluster(2, clock)
    Copier(source, target, b"", "first", clock).begin()
    with pytest.raises(Stop, match="the target follows another cluster, 1"):
        copy(Cluster(3, clock), target, clock)
    with pytest.raises(Stop, match="the source and the target are the same cluster"):
        copy(target, target, clock)


def interrupt_and_compact(source, target, clock):
    """Copy all keys, and let the source change app/1 and compact that change, so that the next run compares again."""
    copier = Copier(source, target, b"", "interrupted", clock)
    copier.begin()
    copier.step(0)
    source.store.put(b"app/1", b"new")
    source.store.delete(b"app/2")
    source.store.compact(source.revision)
    source.store.sweep()


@pytest.mark.parametrize("key", [b"app/3", b"zone"])
def test_a_resumed_copy_keeps_what_others_have_written_in_the_target(source, clock, key):
    target = Cluster(2, clock)
    interrupt_and_compact(source, target, clock)
    target.store.put(key, b"moved early")
    for _ in range(2):
        with pytest.raises(Stop, match=f"key {key.decode()}, but another client has written it"):
            copy(source, target, clock)
    assert target.contents()[key] == (b"moved early", 0)
    copy(source, target, clock, overwrite=True)
    assert target.contents() == source.contents()


def test_a_key_of_unknown_origin_is_replaced_only_on_request(source, clock):
    target = Cluster(2, clock)
    interrupt_and_compact(source, target, clock)
    target.store.compact(target.store.put(b"zone", b"1").header.revision)
    with pytest.raises(Stop, match="no longer shows who has written it"):
        copy(source, target, clock)
    copy(source, target, clock, overwrite=True)
    assert target.contents() == source.contents()


def test_an_interrupted_overwrite_resumes_without_the_option(source, clock):
    target = Cluster(2, clock)
    target.store.put(b"zone", b"other")
    Copier(source, target, b"", "interrupted", clock).begin(overwrite=True)
    copy(source, target, clock)
    assert target.contents() == source.contents()


def test_differences_are_named(source: Cluster, clock: Clock) -> None:
    target = Cluster(2, clock)
    copier = Copier(source, target, b"", "copier", clock)
    copier.begin()
    copier.step(0)
    copier.step(0)
    target.store.put(b"app/3", b"other")
    target.store.put(b"zone", b"other")
    target.store.delete(b"app/7")
    text = "3 differences: b'app/3' differs, b'app/7' only in the source, b'zone' only in the target"
    with pytest.raises(Stop, match=text):
        finish(copier, lambda text: None)
    copy(source, target, clock, overwrite=True)
    assert target.contents() == source.contents()


@pytest.mark.parametrize(
    ("limits", "keys", "size", "transactions"),
    [
        (Limits(), 4000, 10, 1),  # a revision of so many keys, as when a lease ends
        (Limits(max_txn_ops=16), 200, 10, 16),
        (Limits(max_request_bytes=10_000), 100, 300, 4),
    ],
)
def test_a_revision_stays_whole_if_the_limits_allow(
    limits: Limits, keys: int, size: int, transactions: int, clock: Clock
) -> None:
    source, target = Cluster(1, clock), Cluster(2, clock, limits)
    copier = Copier(source, target, b"", "copier", clock)
    copier.begin()
    copier.step(0)
    before = target.revision
    source.store.txn(success=[put_op(b"%d" % number, b"v" * size) for number in range(keys)])
    copier.step(0)
    assert (target.revision - before, target.contents()) == (transactions, source.contents())


def test_a_value_that_the_target_refuses_is_named(source: Cluster, clock: Clock) -> None:
    source.store.put(b"large", b"v" * 20_000)
    with pytest.raises(Stop, match="the target refuses b'large' with 20000 bytes"):
        copy(source, Cluster(2, clock, Limits(max_request_bytes=10_000)), clock)
