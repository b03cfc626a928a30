"""The second checker: searches for an order of the calls that explains all answers. It does not use revisions as the
order.

An operation takes effect at one instant between its call and its answer. An operation with an unknown outcome takes
effect at any instant after its call, or never. Wing and Gong's search tries the orders that real time allows, and
Lowe's cache remembers the failed ones:

    ──[put a]────────            take a call that was made before the first answer of the remaining operations, and run
       ──[get]──[put b]──        it on the model; if the answer is right, continue from there, else try the next one;
         ─[put c]─ ─ ─ ─ ─       never try the same set of placed operations with the same state twice

Linearizability is local (Herlihy and Wing, theorem 1), so keys that no operation uses together are checked separately.
Revisions are only labels here: a write gives its keys the revision that an answer has shown, or an own label if there
is none, and the answers must have the same labels, counts and values.

replay.py checks the rest: serializable reads, which may be old, and reads of past revisions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from kvorum import etcd_pb2 as pb
from tests.checkers.history import (
    Operation,
    deletes,
    pairs_seen,
    ranges_touched,
    revision_of,
    serializable,
    values_put,
    wrote,
)
from tests.checkers.model import Canonical, Pair, State, canonical, execute, inside


class Undecided(Exception):
    """The search has used its budget without a result. Use a shorter history, or pass `happened`."""


def check_linearizable(
    history: Iterable[Operation],
    *,
    happened: Mapping[int, int] | None = None,
    base: State | None = None,
    budget: int = 500_000,
) -> list[str]:
    """Search an order. Returns one sentence for each group of keys without one.

    Args:
      happened: the calls without an answer that took effect, by id, with the revision that each made; all others did
      not
        (etcd's robustness tests read this from the WAL, replay.py computes it from the truth). None: the search tries
        both, which may take too long.
      base: the state before the history.
      budget: the largest number of (placed operations, state) pairs to remember for a group.
    Raises:
      Undecided: the budget was too small.
    """
    operations = list(history)
    labels = _labels(operations, happened)
    judged = [op for op in operations if _counts(op, happened)]
    wrong = []
    for keys, members in _groups(judged, base or {}):
        state = tuple((base or {}).get(key) for key in keys)
        stuck = _Search(keys, members, labels, budget).run(state)
        if stuck is not None:
            wrong.append(f"no order explains {len(members)} operations on {b', '.join(keys).decode('latin1')}: {stuck}")
    return wrong


def _counts(op: Operation, happened: Mapping[int, int] | None) -> bool:
    if op.refused or isinstance(op.request, pb.CompactionRequest):
        return False
    if op.answer is not None:
        return not serializable(op.request) and not _reads_the_past(op.request)
    if happened is not None:
        return op.id in happened
    return deletes(op.request) or any(values_put(op.request))


def _reads_the_past(request: object) -> bool:
    if isinstance(request, pb.RangeRequest):
        return request.revision > 0
    if isinstance(request, pb.TxnRequest):
        inner = [getattr(op, str(op.WhichOneof("request"))) for op in [*request.success, *request.failure]]
        return any(_reads_the_past(one) for one in inner)
    return False


def _labels(operations: list[Operation], happened: Mapping[int, int] | None) -> dict[int, int]:
    """The label that each operation gives to the keys that it writes."""
    seen = {kv.value: kv.mod_revision for op in operations for kv in pairs_seen(op.answer)}
    labels = {}
    for op in operations:
        received = [seen[value] for value in values_put(op.request) if value in seen] if op.maybe else []
        if op.answer is not None and wrote(op.answer):
            labels[op.id] = revision_of(op.answer)
        elif happened is not None and op.id in happened:
            labels[op.id] = happened[op.id]
        else:
            labels[op.id] = received[0] if received else -1 - op.id
    return labels


def _groups(operations: list[Operation], base: State) -> list[tuple[list[bytes], list[Operation]]]:
    """Groups of keys that operations use together, with these operations."""
    universe = set(base)
    for op in operations:
        universe.update(key for key, end in ranges_touched(op.request) if not end)
        universe.update(kv.key for kv in pairs_seen(op.answer))
    ordered = sorted(universe)
    parent = {key: key for key in ordered}

    def root(key: bytes) -> bytes:
        while parent[key] != key:
            parent[key] = parent[parent[key]]
            key = parent[key]
        return key

    home = {}
    for op in operations:
        touched = []
        for key, end in ranges_touched(op.request):
            touched += [key] if not end else [one for one in ordered if inside(one, key, end)]
        if touched:
            home[op.id] = touched[0]
            for key in touched[1:]:
                parent[root(key)] = root(touched[0])
    keys, members = defaultdict(list), defaultdict(list)
    for key in ordered:
        keys[root(key)].append(key)
    for op in operations:
        if op.id in home:
            members[root(home[op.id])].append(op)
    return [(keys[at], members[at]) for at in sorted(members)]


class _Node:
    """A call or a return in the list of the operations that are not placed yet, by time."""

    __slots__ = ("after", "before", "bit", "hint", "op", "twin")

    def __init__(self, op: Operation | None, bit: int, hint: int) -> None:
        self.op, self.bit, self.hint = op, bit, hint
        self.twin: _Node | None = None  # the return of a call, if there was one
        self.before: _Node | None = None
        self.after: _Node | None = None

    def unlink(self) -> None:
        assert self.before is not None
        self.before.after = self.after
        if self.after is not None:
            self.after.before = self.before

    def relink(self) -> None:
        assert self.before is not None
        self.before.after = self
        if self.after is not None:
            self.after.before = self


Slots = tuple[Pair | None, ...]
_LAST = 1 << 62


class _Search:
    """The search. Revisions decide only which of the possible next operations is tried first."""

    def __init__(self, keys: list[bytes], operations: list[Operation], labels: dict[int, int], budget: int) -> None:
        self.slot = {key: at for at, key in enumerate(keys)}
        self.labels, self.budget = labels, budget
        self.wanted: dict[int, Canonical] = {op.id: canonical(op.answer) for op in operations if op.answer is not None}
        self.memo: dict[tuple[int, Slots], Slots | None] = {}
        events = []
        for at, op in enumerate(operations):
            call = _Node(op, 1 << at, self._hint(op))
            events.append((op.called, 0, at, call))
            if op.answer is not None:
                assert op.returned is not None
                call.twin = _Node(op, 0, 0)
                events.append((op.returned, 1, at, call.twin))
        self.head = last = _Node(None, 0, 0)
        for _, _, _, node in sorted(events, key=lambda event: event[:3]):
            last.after, node.before = node, last
            last = node

    def _hint(self, op: Operation) -> int:
        if op.answer is None:
            return 2 * self.labels[op.id] if self.labels[op.id] > 0 else _LAST
        return 2 * revision_of(op.answer) + (not wrote(op.answer))

    def run(self, state: Slots) -> str | None:
        """None if there is an order, else the place where the longest one ends."""
        placed, depth, deepest, stuck = 0, 0, -1, ""
        tried: set[tuple[int, Slots]] = set()
        candidates, blocker = self._next()
        stack: list[tuple[_Node, Slots, list[_Node]]] = []
        while depth < len(self.wanted):
            if not candidates:
                if depth > deepest:
                    deepest, stuck = depth, f"{depth} can be put in order, then nothing gives {blocker}; state {state}"
                if not stack:
                    return stuck
                node, state, candidates = stack.pop()
                self._put_back(node)
                placed &= ~node.bit
                depth -= node.twin is not None
                continue
            node = candidates.pop()
            after = self._step(node.op, state)
            if after is None or (placed | node.bit, after) in tried:
                continue
            tried.add((placed | node.bit, after))
            if len(tried) > self.budget:
                raise Undecided(f"{len(self.wanted)} answers on {len(self.slot)} keys outgrew {self.budget}")
            stack.append((node, state, candidates))
            self._take_out(node)
            placed |= node.bit
            depth += node.twin is not None
            state = after
            candidates, blocker = self._next()
        return None

    def _next(self) -> tuple[list[_Node], Operation | None]:
        """The calls that may be next, the most likely one last, and the operation whose return comes first."""
        found = []
        node = self.head.after
        while node is not None and node.bit:
            found.append(node)
            node = node.after
        found.sort(key=lambda node: -node.hint)
        return found, node.op if node is not None else None

    def _take_out(self, node: _Node) -> None:
        node.unlink()
        if node.twin is not None:
            node.twin.unlink()

    def _put_back(self, node: _Node) -> None:
        if node.twin is not None:
            node.twin.relink()
        node.relink()

    def _step(self, op: Operation | None, state: Slots) -> Slots | None:
        """The state after `op`. None if its answer would be different, or if a call without an answer would change
        nothing."""
        assert op is not None
        known = self.memo.get((op.id, state), False)
        if known is not False:
            return known  # type: ignore[return-value]
        expected, changes = execute(
            {pair.key: pair for pair in state if pair is not None}, op.request, self.labels[op.id]
        )
        after: Slots | None = None
        if op.answer is None:
            after = self._changed(state, changes) if changes else None
        elif bool(changes) == wrote(op.answer) and _agree(expected, self.wanted[op.id]):
            after = self._changed(state, changes)
        self.memo[op.id, state] = after
        return after

    def _changed(self, state: Slots, changes: dict[bytes, Pair | None]) -> Slots:
        slots = list(state)
        for key, pair in changes.items():
            slots[self.slot[key]] = pair
        return tuple(slots)


def _agree(expected: object, seen: object) -> bool:
    """Whether the answers are equal. An unknown label equals any revision."""
    if isinstance(expected, Pair) and isinstance(seen, Pair):
        create = seen.create if expected.create < 0 < seen.create else expected.create
        return expected._replace(create=create) == seen
    if isinstance(expected, tuple) and isinstance(seen, tuple):
        return len(expected) == len(seen) and all(map(_agree, expected, seen, strict=True))
    return expected == seen
