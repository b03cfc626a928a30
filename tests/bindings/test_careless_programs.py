"""Random programs whose faults are on the client's side. At most one contender may believe that it holds a lock.

Each contender has its own client and link. It waits for a lock, gives up at random moments, holds the lock through
outages and slow links, and has callbacks that fail. The checker reads what the bindings tell their applications.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from random import Random
from typing import NamedTuple

import pytest

from tests.bindings.driver import Failed, Handle
from tests.bindings.locks import await_queue
from tests.seeds import fixed_or_new
from tests.support.relay import Relay

TTL = 2
STATES = ("held", "cancelled", "timed out", "abandoned", "lost in an outage", "released in an outage", "slow link")


class Belief(NamedTuple):
    """A holder was told that it holds the lock, at some moment between `asked` and `answered`."""

    token: int
    asked: float
    answered: float
    language: str


def overlaps(beliefs):
    """A holder believes in its lock from the grant on. So none may still do so after a later one has been granted."""
    return [
        (earlier, later)
        for earlier in beliefs
        for later in beliefs
        if earlier.token < later.token and later.answered < earlier.asked
    ]


class Contender:
    def __init__(self, client, relay, name, random):
        self._client, self._relay, self._name, self._random = client, relay, name, random
        self.beliefs, self.seen = [], Counter()

    def run(self, ways):
        for way in ways:
            with contextlib.suppress(Failed):  # a fault can fail any command; the checker judges what remains
                self._misbehave()
                getattr(self, way)()

    def _misbehave(self):
        listener = self._random.choice(["raise", "fatal"])
        self._client.create("watch", key=self._name, prefix=True, listener=listener)
        self._client("revoke", lease=self._client.create("lease", ttl=TTL, listener=listener)["lease"])

    def _wait(self, op="lock", **fields):
        shares = self._random.random() < 0.5
        lease = {"lease_handle": self._client.create("lease", ttl=TTL).name} if shares else {"ttl": TTL}
        return Handle(self._client, op, name=self._name, **lease, **fields)

    def _moment(self):
        """Between the steps of an acquisition, or during the wait."""
        return self._random.choice([0.003, 0.03, 0.3]) * self._random.random()

    def _believes(self, holder):
        asked = time.monotonic()
        held = self._client("held", handle=holder.name)["held"]
        if held:
            self.beliefs.append(Belief(holder["token"], asked, time.monotonic(), self._client.language))
        return held

    def _hold(self, holder, seconds):
        """Returns whether the lock was held throughout."""
        holder.created.answer()
        until = time.monotonic() + seconds
        while self._believes(holder):
            self.seen["held"] += 1
            if time.monotonic() > until:
                return True
            time.sleep(0.05)
        return False

    def _end(self, waiter, state):
        """The wait may have succeeded just before it was given up."""
        if waiter.created.exception():
            self.seen[state] += 1
        else:
            self._hold(waiter, 0)
            waiter.end()

    def cancel(self):
        waiter = self._wait()
        time.sleep(self._moment())
        self._client.cancel(waiter.created)
        self._end(waiter, "cancelled")

    def time_out(self):
        self._end(self._wait(timeout_ms=1 + int(1000 * self._moment())), "timed out")

    def abandon(self):
        self._wait("abandon", timeout_ms=1 + int(1000 * self._moment())).created.answer()
        self.seen["abandoned"] += 1

    def outlast_the_ttl(self):
        holder = self._wait()
        self._hold(holder, 0)
        with self._relay.outage(silent=self._random.random() < 0.5):
            assert not self._hold(holder, TTL + 1), f"{self._client.language} holds a lock without renewals"
            time.sleep(1)
        self.seen["lost in an outage"] += 1
        self._believes(holder)
        holder.end()

    def release_in_an_outage(self):
        holder = self._wait()
        self._hold(holder, 0)
        with self._relay.outage():
            ending = self._client.start("end", handle=holder.name)
            time.sleep(self._random.random())
        self.seen["released in an outage"] += 1
        ending.answer()

    def use_a_slow_link(self):
        holder = self._wait()
        self._hold(holder, 0)
        self._relay.bytes_per_second = 200_000
        try:
            put = self._client.start("put", key=self._name + b"!", value=bytes(100_000))
            self._hold(holder, 0.5)
            self.seen["slow link"] += 1
            put.answer()
        finally:
            self._relay.bytes_per_second = 0
            holder.end()


WAYS = ("cancel", "cancel", "time_out", "abandon", "outlast_the_ttl", "release_in_an_outage", "use_a_slow_link")


def check_program(route, connect, cluster, prefix, seed):
    """Two locks, each with two contenders. On the native route, all four have different languages."""
    languages = list(islice(cycle(route.languages), 4))
    random, seen = Random(seed), Counter()
    names = random.sample([prefix + b"a", prefix + b"b"] * 2, len(languages))
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(languages)) as threads:
        contenders = []
        for language, name in zip(languages, names, strict=True):
            relay = stack.enter_context(Relay(random.choice(cluster.endpoints)))
            client = stack.enter_context(connect(language, [relay.address], discover=False, timeout_ms=2000))
            contenders.append(Contender(client, relay, name, Random(random.random())))
        for future in [threads.submit(one.run, random.sample(WAYS, len(WAYS))) for one in contenders]:
            future.result()
        witness = connect("python", cluster.endpoints)
        for name in set(names):
            await_queue(witness, name, 0)  # no lock without an owner, although all clients are still open
            assert not overlaps([belief for one in contenders if one._name == name for belief in one.beliefs])
    for one in contenders:
        seen += one.seen
    return seen


def test_at_most_one_holder_and_no_lock_without_an_owner(route, connect, cluster, prefix):
    seen = Counter()
    for seed in range(5):
        seen += check_program(route, connect, cluster, prefix + b"%d/" % seed, seed)
        if set(seen) == set(STATES):
            break
    assert set(seen) == set(STATES)


def test_the_checker_finds_two_holders():
    first, second = Belief(1, 0.0, 0.1, "a"), Belief(2, 1.0, 1.1, "b")
    assert not overlaps([first, second, Belief(1, 1.05, 1.2, "a")])
    assert overlaps([first, second, Belief(1, 1.15, 1.2, "a")])


@fixed_or_new(range(100, 104))
@pytest.mark.routes("native")
def test_further_seeds(route, connect, cluster, prefix, seeds):
    for seed in seeds():
        print(f"seed {seed}")
        check_program(route, connect, cluster, prefix + b"%d/" % seed, seed)
