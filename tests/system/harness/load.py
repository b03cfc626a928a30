"""A load of clients on a real cluster. They record their calls and answers for tests/checkers.

    with Load(cluster.endpoints, seed=1) as load:      threads, each with a client and one call under way
        ...kill processes...
    load.history                                       Operations, in the order of their calls

Each of the first clients uses only one node, so that its failure shows. The others change to another node when theirs
fails, as real programs do. The clients retry writes in their sessions, except for every third one, which sends each
write once, so that histories also have ambiguous outcomes. Every value is written only once in a cluster (it contains
the `name` of the Load). The keys are few and in groups ("g1/a"), so calls collide. Transactions stay within a group, so
linearizability.py can check small groups. The time of a call is taken before the request is built, that of its end
after the answer is read.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections.abc import Iterable, Sequence
from types import TracebackType

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.wire import METHODS, Method
from tests.checkers.history import Operation, Request, deletes, pairs_seen, values_put
from tests.system.harness.stalls import Stalls

_METHOD_OF = {
    pb.PutRequest: Method.PUT,
    pb.RangeRequest: Method.RANGE,
    pb.DeleteRangeRequest: Method.DELETE_RANGE,
    pb.TxnRequest: Method.TXN,
}
_WEIGHTS = {"put": 6, "get": 6, "group": 2, "peek": 2, "delete": 1, "swap": 6, "create": 1, "both": 3}
GROUPS, KEYS = 4, 3

_ids = itertools.count()  # ids of operations, unique in this process, so that histories can be joined


def changes_anything(request: Request) -> bool:
    return deletes(request) or any(values_put(request))


class Load:
    """Runs from `start` to `stop`, or for a `with` block. `pause` is a client's mean time between two calls, in
    seconds."""

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        seed: int,
        name: str = "",
        clients: int = 6,
        pause: float = 0.02,
        timeout: float = 4.0,
    ) -> None:
        self.history: list[Operation] = []
        self.endpoints = list(endpoints)
        self._name = name or str(seed)
        self._seed, self._pause, self._timeout = seed, pause, timeout
        self._over = threading.Event()
        self._broken: list[BaseException] = []
        self._threads = [
            threading.Thread(target=self._guarded, args=(number,), daemon=True) for number in range(clients)
        ]
        self.stalls = Stalls()
        self._threads.append(threading.Thread(target=self.stalls.measure, args=(self._over,), daemon=True))

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Let each client finish its last call. Raises an unexpected exception of a client, but no error answers."""
        self._over.set()
        for thread in self._threads:
            thread.join()
        if self._broken:
            raise self._broken[0]

    def __enter__(self) -> Load:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._over.set()
        if error is None:
            self.stop()
        else:
            for thread in self._threads:
                thread.join()

    # ---- queries of the history

    def answered_writes(self, member: int, since: float) -> Iterable[Operation]:
        """Acknowledged changes through `member` that were called after `since`, by clients that use only this
        member."""
        for op in list(self.history):
            tied = op.client < len(self.endpoints) and op.member == member
            if tied and op.called >= since and op.answer is not None and changes_anything(op.request):
                yield op

    def served_after(self, member: int, since: float, seconds: float) -> float:
        """Wait up to `seconds` for an acknowledged change through `member`. Returns the seconds from `since` to its
        answer.

        Only changes that were called after `since` count.
        """
        deadline = since + seconds
        while True:
            first = min((op.returned or 0.0 for op in self.answered_writes(member, since)), default=None)
            if first is not None:
                return first - since
            assert time.monotonic() < deadline, f"node {member} acknowledged nothing for {seconds} s"
            time.sleep(0.02)

    # ---- the clients

    def _guarded(self, number: int) -> None:
        try:
            self._run(number)
        except BaseException as error:
            self._broken.append(error)

    def _run(self, number: int) -> None:
        rng = random.Random(f"{self._seed}/{number}")
        tied = number < len(self.endpoints)
        member = number % len(self.endpoints)
        habits = Habits(rng, f"{self._name}.{number}")
        where = [self.endpoints[member]] if tied else self.endpoints[member:] + self.endpoints[:member]
        sessions = (number + self._seed) % 3 != 0
        with kvorum.client(
            where, discover=not tied, spread=False, timeout=self._timeout, exactly_once=sessions
        ) as client:
            while not self._over.wait(rng.expovariate(1 / self._pause) if self._pause else 0.0):
                request = habits.request()
                method = _METHOD_OF[type(request)]
                again = not changes_anything(request)
                ask = api.Request(method, request.SerializeToString(), METHODS[method].response.FromString, again, None)
                op = Operation(next(_ids), number, member, time.monotonic(), request)
                self.history.append(op)
                try:
                    answer = client.call(ask)
                except errors.KvorumError as error:
                    op.error, op.returned = error, time.monotonic()
                else:
                    op.answer, op.returned = answer, time.monotonic()  # type: ignore[assignment]
                    habits.saw(answer)


class Habits:
    """Makes a client's requests, also from the answers that it has seen."""

    def __init__(self, rng: random.Random, name: str) -> None:
        self.rng, self._name = rng, name
        self._values = itertools.count(1)
        self._seen: dict[bytes, pb.KeyValue] = {}

    def saw(self, answer: object) -> None:
        for kv in pairs_seen(answer):
            self._seen[kv.key] = kv

    def request(self) -> Request:
        rng = self.rng
        kind = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))[0]
        group = rng.randrange(GROUPS)
        key = self._key(group)
        prefix, end = b"g%d/" % group, b"g%d0" % group
        if kind == "put":
            return pb.PutRequest(key=key, value=self._value(), prev_kv=rng.random() < 0.5)
        if kind == "get":
            return pb.RangeRequest(key=key)
        if kind == "group":
            return pb.RangeRequest(key=prefix, range_end=end, limit=rng.choice((0, 2)))
        if kind == "peek":
            return pb.RangeRequest(key=prefix, range_end=end, serializable=True)
        if kind == "delete":
            whole = rng.random() < 0.3
            return pb.DeleteRangeRequest(key=prefix if whole else key, range_end=end if whole else b"", prev_kv=True)
        return self._txn(kind, group, key)

    def _txn(self, kind: str, group: int, key: bytes) -> pb.TxnRequest:
        rng = self.rng
        look = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._value(), prev_kv=rng.random() < 0.3))
        if kind == "create":
            absent = pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=0)
            return pb.TxnRequest(compare=[absent], success=[put], failure=[look])
        if kind == "swap":
            seen = self._seen.get(key)
            if seen is not None and rng.random() < 0.5:
                compare = pb.Compare(key=key, target=pb.Compare.VALUE, value=seen.value)
            else:
                compare = pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=seen.mod_revision if seen else 0)
            return pb.TxnRequest(compare=[compare], success=[put, look], failure=[look])
        other = self._key(group)
        ops = [put]
        if other != key:
            if rng.random() < 0.3:
                ops.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=other)))
            else:
                ops.append(pb.RequestOp(request_put=pb.PutRequest(key=other, value=self._value())))
        ops.append(pb.RequestOp(request_range=pb.RangeRequest(key=b"g%d/" % group, range_end=b"g%d0" % group)))
        return pb.TxnRequest(success=ops)

    def _key(self, group: int) -> bytes:
        return b"g%d/%c" % (group, ord("a") + self.rng.randrange(KEYS))

    def _value(self) -> bytes:
        return f"{self._name}.{next(self._values)}".encode()
