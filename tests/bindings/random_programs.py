"""Seeded random programs for a driver, and their check against the model."""

from __future__ import annotations

from random import Random
from typing import Any

from kvorum import etcd_pb2 as pb
from kvorum import txn
from tests.bindings.driver import Client, Json
from tests.bindings.messages import OPERANDS, command_of, response_of
from tests.checkers import model

STEPS = 150
SUFFIXES = (b"a", b"a\0", b"a\xff", b"a\xff\xff", b"ab", b"b", "é".encode(), b"\x80", b"\xff")
VALUES = (b"", b"\0", b"v", b"w", b"\xff\xfe", "\N{SNOWMAN}".encode(), bytes(range(256)))
LARGE = (2**31, 2**53 + 1, 2**63 - 1)
"""These do not fit into an int or a double."""


class Program:
    """Makes random requests. It refers to `revisions` and `leases` by position, so a seed gives the same program
    wherever the store stands. With leases, it also makes requests that the model lacks or the cluster refuses."""

    def __init__(self, seed: int, prefix: bytes, revision: int, leases: list[int]) -> None:
        self.random, self.prefix, self.revisions, self.leases = Random(seed), prefix, [revision], leases

    def request(self) -> Any:
        op = self._operation(self._keys(), depth=0)
        return getattr(op, str(op.WhichOneof("request")))

    def _keys(self) -> list[bytes]:
        return [self.prefix + suffix for suffix in self.random.sample(SUFFIXES, len(SUFFIXES))]

    def _operation(self, unwritten: list[bytes], depth: int) -> pb.RequestOp:
        """A transaction may write a key only once, so writes take their keys from `unwritten`."""
        random = self.random
        kind = random.choices(("get", "put", "delete", "txn"), (3, 4, 1, 3 if depth < 2 else 0))[0]
        if self.leases and random.random() < 0.1:
            unwritten = self._keys()
        if kind == "get" or not unwritten:
            return txn.get(*self._selection(), **self._range_options())
        if kind == "put":
            lease = random.choice([0, *self.leases])
            return txn.put(unwritten.pop(), random.choice(VALUES), lease, random.random() < 0.5)
        if kind == "delete":
            key, end = (unwritten.pop(), b"") if depth else self._selection()
            return txn.delete(key, end, random.random() < 0.5)
        then, otherwise = ([self._operation(unwritten, depth + 1) for _ in range(random.randrange(4))] for _ in "12")
        return txn.txn([self._comparison() for _ in range(random.randrange(3))], then, otherwise)

    def _selection(self) -> tuple[bytes, bytes]:
        low, high = sorted(self._keys()[:2])
        return self.random.choice([(low, b""), (low, high), txn.prefix_range(high), txn.prefix_range(self.prefix)])

    def _range_options(self) -> Any:
        random = self.random
        options: Json = {name: random.random() < 0.15 for name in ("keys_only", "count_only", "serializable")}
        options["limit"] = random.choice((0, 0, 1, 3, 2**53 + 1))
        if random.random() < 0.2:
            options["revision"] = random.choice(self.revisions)
        if self.leases and random.random() < 0.5:
            options["sort_order"] = random.choice(("ascend", "descend"))
            options["sort_target"] = random.choice(("key", "version", "create", "mod", "value"))
        if self.leases and random.random() < 0.05:
            options["revision"] = random.choice(LARGE)
        return options

    def _comparison(self) -> pb.Compare:
        random = self.random
        target = random.choice(list(OPERANDS))
        numbers = {"version": (0, 1, 2), "lease": (0, *self.leases)}.get(target, (0, *self.revisions[-5:]))
        operand = random.choice(VALUES if target == "value" else (*numbers, LARGE[-1]))
        key, end = self._selection()
        relation = random.choice(("EQUAL", "NOT_EQUAL", "LESS", "GREATER"))
        return pb.Compare(key=key, range_end=end, target=target.upper(), result=relation, **{OPERANDS[target]: operand})


def check_against_model(client: Client, prefix: bytes, seed: int) -> None:
    start = client("delete", key=prefix, prefix=True)["revision"]
    program = Program(seed, prefix, start, [])
    states: dict[int, model.State] = {start: {}}
    for step in range(STEPS):
        request = program.request()
        command = command_of(request)
        response = response_of(request, client(**command))
        latest, revision = program.revisions[-1], response.header.revision
        expected, changes = model.execute(states[latest], request, revision, states.__getitem__)
        assert model.canonical(response) == expected, f"seed {seed}, step {step}: {command}"
        assert revision >= latest + bool(changes)
        if changes:
            states[revision] = {key: pair for key, pair in {**states[latest], **changes}.items() if pair}
            program.revisions.append(revision)
