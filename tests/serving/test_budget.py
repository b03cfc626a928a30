"""The budget against a model: clients whose responses are built in steps, and read at their own pace."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from cluster import scheduler
from cluster.scheduler import Scheduler, Share
from cluster.serving import budget
from cluster.serving.budget import PATIENCE_TICKS, WITHHELD_TICKS, Budget
from storage.sizes.memory import SIZES
from tests.support.sizes import scale_budget

BYTES, SMALL, STEP = 12_000, 20, 100


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    scale_budget(monkeypatch, BYTES)
    monkeypatch.setattr(budget, "SMALL_BYTES", SMALL)
    monkeypatch.setattr(scheduler, "TURN_SECONDS", 10 * scheduler.STEP_SECONDS_MIN)


class Response:
    def __init__(self, client, size):
        self.client, self.size, self.built = client, size, 0
        self.reached = 0
        self.job = Share(client.share, self.step)

    def step(self):
        client, holder = self.client, self.client.holder
        was_passing = self.job is holder.passing
        if not client.process.budget.may_build(holder, self.job, self.reached):
            if was_passing:
                holder.add_building(-self.built)
                self.built = 0
            return False
        holder.add_building(STEP)
        self.built += STEP
        self.reached = max(self.reached, self.built)
        if self.built < self.size:
            return True
        if self.job is holder.passing:
            client.passed += self.size
        client.process.budget.finish(holder, self.job, self.size)
        self.end()
        client.hold(self.size)
        client.finished += 1
        return False

    def end(self):
        self.client.responses.remove(self)
        self.client.holder.add_building(-self.built)
        self.client.process.budget.end_building(self.client.holder, self.job)
        self.job.step = None


class Client:
    """Reads `pace` bytes in each tick. `unread` is the model's count. One that `withholds` reads nothing until all
    its responses are finished."""

    def __init__(self, process, address, pace=0, unread=0, withholds=False):
        self.withholds, self.refused, self.passed = withholds, 0, 0
        self.process, self.address, self.pace = process, address, pace
        self.holder = process.budget.open(address, self.disconnect if address else None)
        self.share = process.scheduler.connect(address)
        self.responses, self.unread, self.finished, self.gone = [], 0, 0, False
        self.hold(unread)
        process.clients.append(self)

    def hold(self, size):
        self.unread += size
        self.holder.add_unread(size)

    def read(self):
        self.holder.withholds = bool(self.withholds and self.responses and self.unread)
        if not self.holder.withholds:
            self.hold(-min(self.pace, self.unread))

    def ask(self, size):
        self.responses.append(Response(self, size))
        self.process.scheduler.wake(self.responses[-1].job)
        return self

    def disconnect(self):
        self.gone = True
        self.hold(-self.unread)
        for response in list(self.responses):
            response.end()
        self.process.budget.close(self.holder)

    @property
    def held(self):
        return self.unread + sum(response.built for response in self.responses)


class Process:
    def __init__(self):
        self.clients, self.dropped = [], []
        self.scheduler = Scheduler(float)
        self.budget = Budget(self.scheduler, lambda: self.dropped.append(self.budget.total.unread))
        self.budget.on_refuse.append(self.refuse)

    def refuse(self, holder):
        for response in [each for client in self.clients for each in client.responses if each.job in holder.parked]:
            response.client.refused += 1
            response.end()

    def settle(self):
        """Run turns until the process would sleep."""
        self.budget.turn()
        while self.scheduler.busy:
            self.scheduler.turn()
            self.budget.turn()

    def tick(self, count=1):
        for _ in range(count):
            self.settle()
            for client in self.clients:
                client.read()
            self.budget.tick()
            self.settle()


@pytest.mark.parametrize(
    ("has_room", "add", "size"),
    [
        (Budget.has_room, "add_building", BYTES // 4),
        (Budget.has_room, "add_unread", BYTES),
        (Budget.keeps_up, "add_unread", BYTES),
        (Budget.accepts_request, "add_requests", BYTES // 4),
    ],
)
@pytest.mark.parametrize(("addresses", "connections"), [(1, 1), (1, 4), (1, 50), (2, 1), (5, 2)])
def test_greedy_clients_get_equal_shares_and_leave_room_for_a_light_one(has_room, add, size, addresses, connections):
    memory = Process().budget
    greedy = [memory.open(str(address), None) for address in range(addresses) for _ in range(connections)]
    while growing := [holder for holder in greedy if has_room(memory, holder)]:
        getattr(min(growing, key=lambda holder: holder.held), add)(1)
    share = size / (4 + connections + len(greedy))
    assert [holder.held for holder in greedy] == pytest.approx([share] * len(greedy), abs=2)
    light, neighbour = memory.open("light", None), memory.open("0", None)
    getattr(light, add)(SMALL)
    assert has_room(memory, light)
    assert has_room(memory, neighbour)


def test_requests_and_responses_have_separate_room():
    memory = Process().budget
    holder = memory.open("a", None)
    for add in (holder.add_requests, holder.add_unread):
        add(SMALL)
    holder.add_building(BYTES)
    assert (memory.accepts_request(holder), memory.keeps_up(holder), memory.has_room(holder)) == (True, True, False)
    holder.add_building(-BYTES)
    holder.add_unread(BYTES)
    assert (memory.accepts_request(holder), memory.keeps_up(holder), memory.has_room(holder)) == (True, False, False)
    holder.add_unread(-BYTES)
    holder.add_requests(BYTES)
    assert (memory.accepts_request(holder), memory.keeps_up(holder), memory.has_room(holder)) == (False, True, True)


def test_job_is_woken_when_its_client_has_read():
    process, steps = Process(), []
    client = Client(process, "a", pace=BYTES // 4, unread=BYTES // 2)
    assert not process.budget.may_respond(client.holder, Share(client.share, lambda: bool(steps.append(1))))
    process.tick()
    assert steps == []
    process.tick(3)
    assert steps == [1]


def test_first_response_exceeds_its_share_and_gives_up_its_place_before_it_is_read():
    process = Process()
    clients = [Client(process, name).ask(BYTES // 3) for name in "abc"]
    process.settle()
    assert [client.finished for client in clients] == [1, 1, 1]


def test_client_that_does_not_read_never_becomes_first():
    process = Process()
    stalled = Client(process, "a", unread=BYTES // 3).ask(STEP)
    other = Client(process, "b").ask(BYTES // 2)
    process.tick(3 * PATIENCE_TICKS)
    assert (stalled.finished, other.finished, process.dropped) == (0, 1, [])


def test_lone_huge_response_is_kept_however_long_it_is_not_read():
    process = Process()
    huge = Client(process, "a").ask(SIZES.unread_max - STEP)
    process.settle()
    huge.ask(10 * STEP)
    light = Client(process, "b").ask(STEP)
    process.tick(5 * PATIENCE_TICKS)
    assert (huge.finished, light.finished, process.dropped) == (1, 1, [])


@pytest.mark.parametrize("sizes", [[BYTES // 3], [BYTES // 20] * 8, [3 * BYTES // 2]])
def test_calls_and_short_responses_pass_the_large_ones_of_their_connection(sizes):
    process = Process()
    client = Client(process, "a")
    for size in [*sizes, sizes[0]]:
        client.ask(size)
    process.tick(2)
    waiting = list(client.responses)
    assert waiting
    client.ask(2 * STEP)
    process.tick()
    assert client.responses == waiting
    assert process.budget.keeps_up(client.holder)


def test_client_that_never_reads_holds_two_shares_and_its_calls_stop_last():
    process = Process()
    client = Client(process, "a")
    for _ in range(100):
        client.ask(STEP)
    process.tick(2)
    assert client.unread == pytest.approx(BYTES / 6 + BYTES / 24, abs=2 * STEP)
    while process.budget.keeps_up(client.holder):
        client.hold(1)
    assert client.unread == pytest.approx(BYTES / 3, abs=STEP)


def test_grant_ends_when_its_response_is_read():
    process = Process()
    client = Client(process, "a", pace=BYTES).ask(BYTES // 2)
    process.tick()
    client.hold(BYTES // 6)
    assert not process.budget.keeps_up(client.holder)


@pytest.mark.parametrize(("count", "refused"), [(8, 0), (15, 0), (20, 5)])
def test_client_that_withholds_is_served_up_to_its_limit_and_delays_no_other(count, refused):
    process = Process()
    client = Client(process, "a", withholds=True)
    for _ in range(count):
        client.ask(BYTES // 20)
    process.tick(WITHHELD_TICKS)
    assert (client.finished, client.refused) == (count - refused, 0)
    others = [Client(process, address).ask(BYTES // 10) for address in "ab"]
    process.settle()
    assert [other.finished for other in others] == [1, 1]
    process.tick(2)
    assert (client.refused, client.responses, process.dropped) == (refused, [], [])


def test_steady_reader_is_not_disconnected_while_others_wait():
    process = Process()
    Client(process, "a", pace=BYTES // 32 // (PATIENCE_TICKS - 2), unread=BYTES * 5 // 4)
    waiting = Client(process, "b").ask(BYTES // 4)
    process.tick(5 * PATIENCE_TICKS)
    assert not waiting.finished
    process.tick(5 * PATIENCE_TICKS)
    assert (waiting.finished, process.dropped) == (1, [])


@pytest.mark.parametrize("pace", [0, 1])
def test_largest_holders_are_disconnected_when_others_have_waited_long_enough(pace):
    process = Process()
    sizes = [("a", 3000), ("a", 2900), ("a", 2800), ("b", 4000), ("c", 500)]
    holders = [Client(process, address, pace, unread) for address, unread in sizes]
    process.tick(2 * PATIENCE_TICKS)
    waiting = Client(process, "d").ask(BYTES // 4)
    process.tick(PATIENCE_TICKS)
    assert (waiting.finished, process.dropped) == (0, [])
    process.tick()
    assert [client.gone for client in holders] == [True, True, True, False, False]
    assert (waiting.finished, len(process.dropped)) == (1, 3)


def test_largest_holder_that_reads_slowly_is_spared_if_others_read_nothing():
    process = Process()
    steady, stalled = Client(process, "a", pace=1, unread=5000), [Client(process, "a", unread=2000) for _ in range(4)]
    waiting = Client(process, "a").ask(BYTES // 4)
    process.tick(PATIENCE_TICKS + 1)
    assert (waiting.finished, steady.gone, [client.gone for client in stalled]) == (1, False, [True] * 4)


def test_beyond_the_hard_limit_the_largest_client_is_disconnected_at_once_but_no_own_process():
    process = Process()
    clients = [Client(process, address, unread=size) for address, size in (("", 12_000), ("a", 7000), ("b", 5000))]
    process.settle()
    assert not process.dropped
    clients[2].hold(1)
    process.settle()
    assert [client.gone for client in clients] == [False, True, False]


def test_memory_that_is_released_after_a_disconnection_costs_no_other_connection():
    memory, dropped = Budget(Scheduler(lambda: 0.0), lambda: None), []

    def connect(unread):
        holder = memory.open("a", lambda: (dropped.append(unread), memory.close(holder)))
        holder.add_unread(unread)

    for unread in (BYTES + 1, BYTES - 100, 100):
        connect(unread)
    memory.turn()
    memory.turn()
    assert dropped == [BYTES + 1]


def check_against_the_model(process, seen):
    memory, clients = process.budget, [client for client in process.clients if not client.gone]
    held, unread = sum(client.held for client in clients), sum(client.unread for client in clients)
    built_at, unread_at = Counter(), Counter()
    for client in clients:
        built_at[client.address] += client.held - client.unread
        unread_at[client.address] += client.unread
    assert memory.total.held == held
    assert memory.total.unread <= SIZES.unread_max
    assert memory.total.ungranted == sum(client.holder.ungranted for client in clients)
    for client in clients:
        assert client.holder.ungranted <= min(client.unread, client.passed)
        assert client.withholds or not client.refused
        built, free = client.held - client.unread, BYTES // 4 - (held - unread)
        keeps_up = client.unread < SMALL or 4 * client.unread + unread_at[client.address] < BYTES - unread
        has_room = keeps_up and (built < SMALL or (unread < BYTES and 4 * built + built_at[client.address] < free))
        assert memory.has_room(client.holder) == has_room
        if client.responses:  # the process sleeps, so they wait for a reader
            assert not has_room
            assert client.unread >= SMALL or memory.total.unread >= BYTES
            assert not client.holder.withholds or unread >= BYTES * 3 // 4
            assert client.holder.ungranted or all(each.reached > budget.short_bytes() for each in client.responses)
            seen["waits for itself" if client.unread else "waits for others"] += 1


@pytest.mark.parametrize(("paces", "withholding"), [((300, 3000), 0), ((0, 0, 300, 3000), 0), ((0, 300, 3000), 3)])
def test_every_client_that_reads_gets_its_responses(paces, withholding):
    seen = Counter()
    for seed in range(20):
        dice, process = random.Random(seed), Process()
        clients = [Client(process, dice.choice("abc"), dice.choice(paces), withholds=n < withholding) for n in range(8)]
        for tick in range(3000):
            client = dice.choice(clients)
            if tick < 40 and not client.gone:
                client.ask(dice.choice([STEP, 10 * STEP, 30 * STEP, 80 * STEP]))
                if dice.random() < 0.1:
                    dice.choice(client.responses).end()
            process.tick()
            check_against_the_model(process, seen)
            if tick > 40 and not any(each.pace and each.held + len(each.responses) for each in clients):
                break
        else:
            pytest.fail(f"seed {seed}: a client that reads still waits")
        assert all(unread > BYTES // 2 for unread in process.dropped)
        seen["passed"] += any(client.passed for client in clients)
        seen["refused"] += any(client.refused for client in clients)
        seen["disconnected"] += len(process.dropped)
        for client in clients:
            if not client.gone:
                client.disconnect()
        process.settle()
        memory = process.budget
        assert (memory.total.held, memory._addresses, memory._waiting, memory._first) == (0, {}, {}, None)
    assert seen["waits for itself"] > 10 < seen["waits for others"]
    assert seen["passed"]
    assert bool(seen["refused"]) == bool(withholding)
    assert bool(seen["disconnected"]) == (0 in paces)


@pytest.mark.parametrize("size", [3 * STEP, 20 * STEP])
def test_unfinished_responses_do_not_grow_with_the_number_of_connections(monkeypatch, size):
    """Each connection has room for a little, and may have a response that passes. The smaller size can pass."""
    process, peaks, add = Process(), [], budget.Holder.add_building

    def add_and_measure(holder, size):
        add(holder, size)
        peaks.append(process.budget.total.building)

    monkeypatch.setattr(budget.Holder, "add_building", add_and_measure)
    clients = [Client(process, "a", pace=size).ask(size) for _ in range(300)]
    process.tick(300)
    assert [client.finished for client in clients] == [1] * 300
    assert max(peaks) <= SIZES.building + SIZES.unread + size < 300 * STEP
