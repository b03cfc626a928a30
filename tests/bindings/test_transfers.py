"""Transfers between accounts by the updates of all languages at once, while members fail and responses are lost.

Each run of a transfer's function puts a receipt under a key of its own, so a transfer that is applied twice has two.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from random import Random

import pytest

from tests.bindings.driver import Client, Connect, Failed, Json
from tests.bindings.faults import member
from tests.bindings.locks import LosingRelay
from tests.bindings.routes import Route
from tests.bindings.updates import Run, Update
from tests.system.harness.cluster import Cluster, eventually

pytestmark = pytest.mark.soak

ACCOUNTS = [b"account/%d" % number for number in range(12)]
OPENING_BALANCE = 100
TOTAL = OPENING_BALANCE * len(ACCOUNTS)
PAUSE_SECONDS = 0.05


@dataclass
class Transfer:
    name: bytes
    source: bytes
    target: bytes
    amount: int
    outcome: str = ""
    """`done`, or the class of the error."""


class Teller:
    """Makes transfers with one client, through a relay to each member, and audits the accounts in between."""

    def __init__(self, name: bytes, client: Client, relays: list[LosingRelay], is_exactly_once: bool) -> None:
        self.name, self.client, self.relays, self.is_exactly_once = name, client, relays, is_exactly_once
        self.transfers: list[Transfer] = []
        self.done = 0
        self._random = Random(name)

    def work(self, over: threading.Event) -> None:
        for number in itertools.count():
            if over.wait(PAUSE_SECONDS):
                return
            self._transfer(b"%s-%d" % (self.name, number))
            if number % 8 == 0:
                self._audit()

    def _transfer(self, name: bytes) -> None:
        source, target = self._random.sample(ACCOUNTS, 2)
        transfer = Transfer(name, source, target, self._random.randint(1, 20))
        self.transfers.append(transfer)
        runs = itertools.count()

        def move(run: Run) -> None:
            run("put", key=b"receipt/%s/%d" % (name, next(runs)), value=name)
            for account, change in (source, -transfer.amount), (target, transfer.amount):
                run("put", key=account, value=b"%d" % (int(run.value(account) or b"") + change))

        try:
            Update(self.client).play(move).answer()
        except Failed as failed:
            if self.is_exactly_once or failed.kind not in ("unavailable", "ambiguous"):
                raise
            transfer.outcome = failed.kind
        else:
            transfer.outcome = "done"
            self.done += 1

    def _audit(self) -> None:
        def add_up(run: Run) -> None:
            reads = [run.start("get", key=account) for account in ACCOUNTS]
            assert sum(int(read.answer()["pair"]["value"]) for read in reads) == TOTAL, self.name

        Update(self.client).play(add_up).answer()


@contextlib.contextmanager
def killed(cluster: Cluster, victim: int) -> Iterator[None]:
    cluster.destroy(victim)
    try:
        yield
    finally:
        cluster.start(victim)


@contextlib.contextmanager
def frozen(cluster: Cluster, victim: int, route: Route) -> Iterator[None]:
    for process in ["supervisor"] if route.is_etcd else cluster.pids(victim):
        cluster.pause(victim, process)
    try:
        yield
    finally:
        cluster.resume()


def lose_a_response(teller: Teller, witness: Client) -> None:
    """Lose the response to a commit, and end its connection after a later write of another client."""
    for relay in teller.relays:
        relay.has_struck.clear()
        relay.lose("response", b"receipt/")
    eventually(lambda: any(relay.has_struck.is_set() for relay in teller.relays), what=f"a commit of {teller.name!r}")
    witness("put", key=b"barrier", value=b"")
    for relay in teller.relays:
        relay.has_struck.set()
        relay.reset()


def has_hidden_commit(tellers: list[Teller], witness: Client) -> bool:
    """Whether a transfer that was reported as ambiguous has been applied. Running it again would have doubled it."""
    ambiguous = {one.name for teller in tellers for one in teller.transfers if one.outcome == "ambiguous"}
    return any(receipt["value"] in ambiguous for receipt in witness("get", key=b"receipt/", prefix=True)["pairs"])


def await_progress(tellers: list[Teller], working: list[Future[None]]) -> None:
    """Wait until each teller has made a transfer that began after this call. Raises the error that has ended one."""
    goals = [(teller, teller.done + 2) for teller in tellers]

    def has_progressed() -> bool:
        for work in working:
            if work.done():
                work.result()
        return all(teller.done >= goal for teller, goal in goals)

    eventually(has_progressed, what="transfers by every teller")


def check(transfers: list[Transfer], history: list[Json]) -> None:
    """Replay the events: each revision must be one whole transfer on the balances before it, which keeps the total."""
    by_name = {transfer.name: transfer for transfer in transfers}
    balances = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
    applied: Counter[bytes] = Counter()
    pairs = [event["pair"] for event in history]
    for _, revision in itertools.groupby(pairs, lambda pair: pair["mod"]):
        written = {pair["key"]: pair["value"] for pair in revision}
        if b"barrier" in written:
            continue
        (name,) = [written.pop(key) for key in list(written) if key.startswith(b"receipt/")]
        transfer = by_name[name]
        applied[name] += 1
        balances[transfer.source] -= transfer.amount
        balances[transfer.target] += transfer.amount
        assert written == {account: b"%d" % balances[account] for account in (transfer.source, transfer.target)}
    allowed = {"done": {1}, "ambiguous": {0, 1}, "unavailable": {0}}
    assert [one for one in transfers if applied[one.name] not in allowed[one.outcome]] == []
    print("outcome and times applied:", Counter((one.outcome, applied[one.name]) for one in transfers))


def test_transfers_keep_the_total_and_are_applied_once(
    route: Route, cluster: Cluster, connect: Connect, prefix: bytes
) -> None:
    cluster.await_ready()
    witness = connect("python", cluster.endpoints, namespace=prefix)
    opening = [{"op": "put", "key": account, "value": b"%d" % OPENING_BALANCE} for account in ACCOUNTS]
    opened = witness("txn", then=opening)["revision"]
    watch = witness.create("watch", key=b"", prefix=True, revision=opened + 1)
    over = threading.Event()
    with contextlib.ExitStack() as stack:
        tellers = []
        for language, exactly_once in itertools.product(route.languages, (True, False)):
            relays = [stack.enter_context(LosingRelay(endpoint)) for endpoint in cluster.endpoints]
            first = len(tellers) % len(relays)
            endpoints = [relay.address for relay in relays[first:] + relays[:first]]
            client = connect(language, endpoints, namespace=prefix, discover=False, exactly_once=exactly_once)
            name = f"{language}-{exactly_once}".encode()
            tellers.append(Teller(name, client, relays, exactly_once and route.is_native))
        pool = stack.enter_context(ThreadPoolExecutor(len(tellers)))
        stack.callback(over.set)
        working = [pool.submit(teller.work, over) for teller in tellers]

        def lose_responses() -> None:
            for teller in tellers:
                lose_a_response(teller, witness)
            await_progress(tellers, working)

        for role in "leader", "follower":
            lose_responses()
            with killed(cluster, member(cluster, role)):
                await_progress(tellers, working)
            with frozen(cluster, member(cluster, role), route):
                await_progress(tellers, working)
        cluster.await_ready()
        await_progress(tellers, working)
        eventually(
            lambda: has_hidden_commit(tellers, witness), step=lose_responses, what="an applied, ambiguous commit"
        )
    for work in working:
        work.result()
    end = witness("put", key=b"barrier", value=b"")["revision"]
    eventually(lambda: watch.events(1)[-1]["pair"]["mod"] >= end, what="the end of the history")
    check([transfer for teller in tellers for transfer in teller.transfers], watch.events())
