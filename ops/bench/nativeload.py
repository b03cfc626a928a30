"""The load generator for kvorum: runs a workload with kvorum's own client and prints the result.

    python -m ops.bench.nativeload '{"endpoints": ["tcp://..."], "workload": "put", "clients": 256, ...}'

A *lane* is one `kvorum.Client` to one node and a thread that drives it. Each lane runs its share of the clients as
closed loops of callbacks: the callback parses and checks an answer, then submits the next call. All calls submitted
during one wake-up leave as one batch. These are `submit()` and `drive()`, which the client has for programs that
pipeline. If there is only one client, it uses the lanes in turn, so that it reaches every node.

The specification, the workloads, the checks and the printed events are the same as in etcdload. A latency begins before
the request is built and ends after its answer was parsed and checked, also as in etcdload.
"""

from __future__ import annotations

import heapq
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from random import Random
from typing import Any

from kvorum import Client, KvorumError
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method

SAMPLE_EVERY = 64
READ_BACK_MAX = 500
ERRORS_KEPT = 5
ERROR_PAUSE_SECONDS = 0.01
LEASES = 1000
LEASE_SECONDS = 3600

Check = Callable[[bytes], str]
"""Returns what is wrong with an answer, or an empty text."""
Operation = tuple[Method, bytes, Check]
clock = time.perf_counter


def key(number: int) -> bytes:
    return b"key-%08d" % number


class Written:
    """The newest revision of the load."""

    newest = 0


class Lane:
    """One node's share of the load. Used by one thread at a time, so nothing here takes a lock."""

    def __init__(self, spec: dict[str, Any], number: int, written: Written) -> None:
        self.spec, self.written = spec, written
        self.keys = spec["keys"]
        self.random = Random(spec["seed"] * 1000 + number)
        self.client = Client(spec["endpoints"][number], discover=False, timeout=spec["timeout_seconds"])
        self.client.hello()
        self.begin = self.end = 0.0
        self._paused: list[float] = []  # when paused loops continue: a heap
        self.latencies: list[float] = []
        self.errors = 0
        self.first_errors: list[str] = []
        self.samples: dict[int, tuple[int, bytes]] = {}
        """Revision and value of the newest acknowledged write to every 64th key."""
        self.replies: list[tuple[int, float]] = []  # revision of a put in the window, and when it was answered
        self.leases: list[int] = []
        self.make: Callable[[], Operation] = {
            "put": self.put,
            "txn": self.txn,
            "get": self.get,
            "get-serializable": lambda: self.get(serializable=True),
            "mixed": lambda: self.put() if self.random.random() < 0.1 else self.get(),
            "keep-alive": self.keep_alive,
            "fill": self.put,
        }[spec["workload"]]

    # ---- the loops

    def closed_loops(self, clients: int) -> None:
        """Run this number of closed loops until the window has closed and every answer has arrived."""
        for _ in range(clients):
            self._next()
        while self.client.inflight or self._paused:
            self.client.drive(max(0.0, self._paused[0] - clock()) if self._paused else 1.0)
            while self._paused and self._paused[0] <= clock():
                heapq.heappop(self._paused)
                self._next()

    def _next(self) -> None:
        started = clock()
        if started >= self.end:
            return
        method, request, check = self.make()

        def answered(call: Call) -> None:
            if self._count(call, check, started):
                self._next()
            else:
                heapq.heappush(self._paused, clock() + ERROR_PAUSE_SECONDS)

        self.client.submit(method, request, answered)

    def paced(self, number: int, count: int, share: int) -> None:
        """Put at a fixed rate. This lane makes every `count`th put, with at most `share` under way: if the rate is too
        high, the lane falls behind, as etcdload does, instead of having more and more calls under way."""
        every = count / self.spec["rate"]
        due = self.begin - self.spec["warmup_seconds"] + number / self.spec["rate"]
        while (now := clock()) < self.end:
            if now >= due and self.client.inflight < share:
                self._pace()
                due += every
            else:
                self.client.drive(max(0.0, due - now) or 1.0)
        while self.client.inflight:
            self.client.drive(1.0)

    def _pace(self) -> None:
        started = clock()
        method, request, check = self.make()

        def answered(call: Call) -> None:
            now = clock()
            if self._count(call, check, started) and self.begin <= now < self.end:
                self.replies.append((pb.PutResponse.FromString(call.reply).header.revision, now))

        self.client.submit(method, request, answered)

    def once(self) -> None:
        """Make one call and wait for its answer, with nothing else under way."""
        started = clock()
        method, request, check = self.make()
        call = self.client.submit(method, request, lambda _: None)
        while not call.finished:
            self.client.drive(1.0)
        if not self._count(call, check, started):
            time.sleep(ERROR_PAUSE_SECONDS)

    def _count(self, call: Call, check: Check, started: float) -> bool:
        """Count a finished call. Returns whether its answer was right."""
        wrong = call.error.text if call.error is not None else check(call.reply)
        now = clock()
        if wrong:
            self.failed(wrong)
        elif self.begin <= now < self.end:
            self.latencies.append(now - started)
        return not wrong

    def failed(self, why: str) -> None:
        self.errors += 1
        if len(self.first_errors) < ERRORS_KEPT:
            self.first_errors.append(why)

    # ---- the calls, each with the check of its answer

    def value(self, name: bytes) -> bytes:
        return name + self.random.randbytes(self.spec["value_bytes"] - len(name))

    def put(self) -> Operation:
        number = int(self.random.random() * self.keys)
        name = key(number)
        value = self.value(name)

        def check(reply: bytes) -> str:
            put = pb.PutResponse.FromString(reply)
            self.written.newest = max(self.written.newest, put.header.revision)
            self.remember(number, put.header.revision, value)
            return ""

        return Method.PUT, pb.PutRequest(key=name, value=value).SerializeToString(), check

    def get(self, serializable: bool = False) -> Operation:
        name = key(int(self.random.random() * self.keys))

        def check(reply: bytes) -> str:
            kvs = pb.RangeResponse.FromString(reply).kvs
            value = kvs[0].value if len(kvs) == 1 else b""
            right = len(value) == self.spec["value_bytes"] and value.startswith(name)
            return "" if right else f"get of {name.decode()} gave something else"

        return Method.RANGE, pb.RangeRequest(key=name, serializable=serializable).SerializeToString(), check

    def txn(self) -> Operation:
        """If the key exists (it always does), put it and read it; else read it."""
        number = int(self.random.random() * self.keys)
        name = key(number)
        value = self.value(name)
        exists = pb.Compare(key=name, target=pb.Compare.CREATE, result=pb.Compare.GREATER, create_revision=0)
        put = pb.RequestOp(request_put=pb.PutRequest(key=name, value=value))
        get = pb.RequestOp(request_range=pb.RangeRequest(key=name))

        def check(reply: bytes) -> str:
            txn = pb.TxnResponse.FromString(reply)
            if not txn.succeeded or len(txn.responses) != 2:
                return f"txn on {name.decode()} took the wrong branch"
            kvs = txn.responses[1].response_range.kvs
            if len(kvs) != 1 or kvs[0].value != value:
                return f"txn on {name.decode()} did not read what it put"
            self.remember(number, txn.header.revision, value)
            return ""

        request = pb.TxnRequest(compare=[exists], success=[put, get], failure=[get])
        return Method.TXN, request.SerializeToString(), check

    def keep_alive(self) -> Operation:
        id = self.random.choice(self.leases)

        def check(reply: bytes) -> str:
            answer = pb.LeaseKeepAliveResponse.FromString(reply)
            right = id == answer.ID and answer.TTL == LEASE_SECONDS
            return "" if right else f"lease {id:x} was renewed as {answer.ID:x} for {answer.TTL} s"

        return Method.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=id).SerializeToString(), check

    def remember(self, number: int, revision: int, value: bytes) -> None:
        if number % SAMPLE_EVERY == 0 and self.samples.get(number, (0,))[0] < revision:
            self.samples[number] = (revision, value)


class Load:
    def __init__(self, spec: dict[str, Any]) -> None:
        self.spec = spec
        self.written = Written()
        self.lanes = [Lane(spec, number, self.written) for number in range(len(spec["endpoints"]))]
        if spec["workload"] == "keep-alive":
            leases = [self.lanes[0].client.lease_grant(LEASE_SECONDS).ID for _ in range(LEASES)]
            for lane in self.lanes:
                lane.leases = leases

    def run(self) -> None:
        """Warm up, measure, wait for the calls under way, read back, report."""
        watchers = Watchers(self.spec) if self.spec["watchers"] else None
        begin = clock() + self.spec["warmup_seconds"]
        end = begin + self.spec["window_seconds"]
        for lane in self.lanes:
            lane.begin, lane.end = begin, end
        if watchers is not None:
            watchers.tell({"begin": begin, "end": end})
        clients, count = self.spec["clients"], len(self.lanes)
        shares = [len(range(number, clients, count)) for number in range(count)]
        if self.spec["rate"]:
            threads = [
                threading.Thread(target=lane.paced, args=(i, count, shares[i])) for i, lane in enumerate(self.lanes)
            ]
        elif clients == 1:
            threads = [threading.Thread(target=self._go_around, args=(end,))]
        else:
            threads = [
                threading.Thread(target=lane.closed_loops, args=(share,))
                for lane, share in zip(self.lanes, shares, strict=True)
            ]
        for thread in threads:
            thread.start()
        for name, when in (("begin", begin), ("end", end)):
            time.sleep(max(0.0, when - clock()))
            emit({"event": name})
        for thread in threads:
            thread.join()
        delivered = watchers.finish(self.lanes) if watchers is not None else None
        self._report(self._read_back(), delivered)

    def _go_around(self, end: float) -> None:
        while True:
            for lane in self.lanes:
                if clock() >= end:
                    return
                lane.once()

    def _read_back(self) -> int:
        """Read sampled keys from the nodes in turn. Returns how many have lost their newest acknowledged write.
        If calls failed, a key may hold a newer write, which is no loss."""
        newest: dict[int, tuple[int, bytes]] = {}
        for lane in self.lanes:
            for number, written in lane.samples.items():
                newest[number] = max(newest.get(number, written), written)
        failures, read, lost = sum(lane.errors for lane in self.lanes), 0, 0
        for number, (revision, value) in list(newest.items())[:READ_BACK_MAX]:
            lane = self.lanes[read % len(self.lanes)]
            read += 1
            try:
                kvs = lane.client.get_response(key(number)).kvs
            except KvorumError as error:
                lane.failed(error.text)
                continue
            found = kvs[0].mod_revision if kvs else 0
            same = found == revision and kvs[0].value == value
            lost += not (same or (found > revision and failures > 0))
        return lost

    def _report(self, lost: int, delivered: dict[str, Any] | None) -> None:
        latencies = sorted(latency for lane in self.lanes for latency in lane.latencies)
        operations = len(latencies)
        if delivered is not None:
            operations = delivered["events"]
            latencies = delivered["delays"] if self.spec["rate"] else latencies
            self.lanes[0].errors += delivered["errors"]
            self.lanes[0].first_errors += delivered["first_errors"]
        emit(
            {
                "event": "result",
                "operations": operations,
                "seconds": self.spec["window_seconds"],
                "p50_ms": rank(latencies, 0.5),
                "p99_ms": rank(latencies, 0.99),
                "errors": sum(lane.errors for lane in self.lanes),
                "first_errors": [text for lane in self.lanes for text in lane.first_errors][:ERRORS_KEPT],
                "lost": lost,
            }
        )


class Watchers:
    """The process with the watchers (ops/bench/watchers.py)."""

    def __init__(self, spec: dict[str, Any]) -> None:
        command = [sys.executable, "-m", "ops.bench.watchers", json.dumps(spec)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._receive()

    def _receive(self) -> dict[str, Any]:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise SystemExit(f"the watchers ended with {self._process.wait()}")
        answer: dict[str, Any] = json.loads(line)
        return answer

    def tell(self, what: dict[str, Any]) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(what) + "\n")
        self._process.stdin.flush()

    def finish(self, lanes: list[Lane]) -> dict[str, Any]:
        """After the load has ended: wait until every watcher has received all events. Returns the result."""
        self.tell({"newest": lanes[0].written.newest, "replies": [reply for lane in lanes for reply in lane.replies]})
        answer = self._receive()
        self._process.wait()
        return answer


def rank(ordered: list[float], share: float) -> float:
    """The nearest-rank percentile, in milliseconds."""
    if not ordered:
        return 0.0
    return ordered[min(max(int(share * len(ordered) + 0.999999) - 1, 0), len(ordered) - 1)] * 1e3


def emit(event: dict[str, Any]) -> None:
    print(json.dumps(event), flush=True)


def main() -> None:
    Load(json.loads(sys.argv[1])).run()


if __name__ == "__main__":
    main()
