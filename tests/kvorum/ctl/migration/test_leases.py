"""`migrate --finish` exits with 0 only if the target has kept every leased key. Both clusters are in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import Message

from kvorum import errors
from kvorum.ctl.migration import leases, migrate
from kvorum.wire import Method
from tests.kvorum.ctl.migration.memory import Clock, Cluster
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl

COUNT, TTL = 20, 15


class Migration:
    """`during_hold` runs in each pause of the command, with the number of the pause."""

    def __init__(self, address: str) -> None:
        self._address, self.clock = address, Clock()
        self.source, self.target = Cluster(1, self.clock, expires=False), Cluster(2, self.clock)
        for id in range(1, COUNT + 1):
            self.source.store.grant(id, TTL)
            self.source.store.put(b"k%d" % id, b"v", lease=id)
        self.during_hold: Callable[[int], object] = lambda pause: None
        self.pauses = 0

    def sleep(self, seconds: float) -> None:
        self.clock.now += seconds
        self.pauses += 1
        assert self.pauses < 1000, "the command does not end"
        self.during_hold(self.pauses)

    def run(self) -> tuple[int, str]:
        code, out, err = ctl(f"--endpoints={self._address}", "migrate", "--to=etcd", "--finish", "--hold=45s")
        return code, (out + err).decode()

    @property
    def kept(self) -> int:
        """The number of keys in the target, after its overdue leases have expired."""
        alive = self.target.leases
        return sum(lease in alive for _, lease in self.target.contents().values())


@pytest.fixture
def migration(monkeypatch: pytest.MonkeyPatch) -> Iterator[Migration]:
    with FakeNode() as node:
        made = Migration(node.address)
        monkeypatch.setattr(migrate, "Kvorum", lambda *_: made.source)
        monkeypatch.setattr(migrate, "Etcd", lambda *_: made.target)
        monkeypatch.setattr(migrate, "monotonic", made.clock)
        monkeypatch.setattr(migrate, "time", SimpleNamespace(sleep=made.sleep))
        yield made


def test_the_leases_are_held(migration: Migration) -> None:
    assert (migration.run()[0], migration.kept) == (0, COUNT)


def test_a_missing_response_to_a_renewal_is_not_an_expiry(
    migration: Migration, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, cut = migration.target.calls, list[bool]()

    def cut_once(method: Method, requests: Sequence[Message]) -> list[Any]:
        if method == Method.LEASE_KEEP_ALIVE and requests and migration.pauses and not cut:
            cut.append(True)
            return calls(method, requests[:3])
        return calls(method, requests)

    monkeypatch.setattr(migration.target, "calls", cut_once)
    assert (migration.run()[0], migration.kept, cut) == (0, COUNT, [True])


@pytest.mark.parametrize("interrupted", [False, True])
@pytest.mark.parametrize("stall", [TTL + 1, 100])
def test_leases_that_expire_during_the_hold_fail_it(migration: Migration, stall: int, interrupted: bool) -> None:
    def stalled(pause: int) -> None:
        if pause == 3:
            migration.clock.now += stall
            if interrupted:
                raise KeyboardInterrupt

    migration.during_hold = stalled
    code, text = migration.run()
    assert (code, migration.kept) == (1, 0)
    assert f"{COUNT} leases were not renewed in time, and the target has deleted their keys: 1, 2" in text


class Terminated(KeyboardInterrupt):
    """As SIGTERM raises it."""


@pytest.mark.parametrize(("interrupt", "succeeds"), [(KeyboardInterrupt, True), (Terminated, False)])
def test_only_ctrl_c_ends_the_hold_with_success(migration, interrupt, succeeds):
    def stop(pause):
        raise interrupt

    migration.during_hold = stop
    assert (migration.run()[0] == 0) == succeeds


def test_a_target_that_stops_responding_fails_the_hold(migration: Migration) -> None:
    def down(method: Method) -> None:
        if migration.pauses:
            raise errors.ConnectionLost

    migration.target.before = down
    code, text = migration.run()
    assert (code, "the target has not confirmed its leases" in text) == (1, True)


def test_a_client_that_has_moved_may_revoke_its_lease(migration: Migration) -> None:
    migration.during_hold = lambda pause: pause == 3 and migration.target.store.revoke(7)
    code, text = migration.run()
    assert (code, migration.kept, "have revoked 1 lease\n" in text) == (0, COUNT - 1, True)


def test_a_lease_that_is_lost_just_before_the_end_is_copied_again(migration: Migration) -> None:
    lookups = list[Method]()

    def lose_one(method: Method) -> None:
        if method == Method.LEASE_TIME_TO_LIVE:  # the last step of the comparison
            lookups.append(method)
            if len(lookups) == 1:
                migration.target.store.revoke(7)

    migration.target.after = lose_one
    assert (migration.run()[0], migration.kept) == (0, COUNT)


def test_a_lost_response_to_the_last_transaction_does_not_skip_the_hold(migration: Migration) -> None:
    lost = list[Method]()

    def lose_once(method: Method) -> None:
        if not lost and b'"finished": true' in (migration.target.store.get(b"kvorum/migration/") or b""):
            lost.append(method)
            raise errors.ConnectionLost

    migration.target.after = lose_once
    assert (migration.run()[0], migration.kept, lost) == (0, COUNT, [Method.TXN])


def test_leases_are_renewed_while_many_are_granted(migration: Migration, monkeypatch: pytest.MonkeyPatch) -> None:
    """Granting all takes longer than their TTL."""
    monkeypatch.setattr(leases, "BATCH", 2, raising=False)
    calls, granted = migration.target.calls, list[Message]()

    def slow(method: Method, requests: Sequence[Message]) -> list[Any]:
        responses = calls(method, requests)
        if method == Method.LEASE_GRANT:
            migration.clock.now += len(requests)
            granted.extend(requests)
            assert len(granted) <= COUNT, "a lease has expired"
        return responses

    monkeypatch.setattr(migration.target, "calls", slow)
    assert (migration.run()[0], migration.kept) == (0, COUNT)
