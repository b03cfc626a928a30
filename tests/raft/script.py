"""The language of golden scripts.

A script consists of blocks with blank lines between them:

    # Comments explain the case.
    command
    command
    ---
    the output, one line for each event

Commands (N and M are members; commands joined by `;` belong to one turn of the member):

    cluster nodes=3 [learners=1] [election_ticks=10 ...]
                                               a new cluster with this Config; member n times out n - 1 ticks later
    disk N terms=1,1,2 [term= vote= commit=]   restart N with these data on its disk
    campaign N | tick N [count] | propose N DATA [context] | read N CONTEXT | transfer N M | eligible N yes|no
    change N v4 l5 r2 [context=DATA]           propose at N: make 4 a voter, 5 a learner, remove 2
    join N                                     start a new member with an empty disk
    release N INDEX                            N's store is durable up to INDEX, and its log releases these entries
    snapshot N M [index]                       give M a snapshot of N's store, up to index or all that N has applied
    ended N M                                  tell N that the transfer of M's snapshot has ended, successful or not
    turn N                                     take one turn; every other command does this by itself
    deliver N [from=M] [type=T] [at=K]         deliver N's waiting messages, or only these (the Kth one), in one turn
    repeat N [from=M] [type=T] [at=K]          the same, and keep the messages for another delivery
    drop N [from=M] [type=T] [at=K]            lose these messages
    sync N [count]                             complete all pending writes of N, or the oldest ones
    stabilize [N M ...]                        turns, deliveries and syncs until nothing changes; no time passes
    cut N M | cut N | heal                     cut links in both directions; `cut N`: all links of N
    crash N [down=count]                       kill and restart; pending writes are lost, except the oldest `count`
    status [N ...] | members [N ...] | log N   show the state

After `quiet`, the rest of a block shows only roles, commits and reads. In the output, `n1@2 → n3` is a message of term
2 on its way. `✗` marks a message that is lost on a cut link.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.raft.core import Change, ChangeKind, ChangeRefused, ProposalDropped, Raft, TransferRefused
from cluster.raft.message import Message
from storage.log.configuration import decode
from storage.log.entry import EntryKind, HardState
from tests.raft.harness import Cluster, Disk, describe, describe_configuration, describe_places, describe_role

KINDS = {"v": ChangeKind.VOTER, "l": ChangeKind.LEARNER, "r": ChangeKind.REMOVED}


class ScriptError(Exception):
    """The script has an invalid command."""


class Runner:
    def __init__(self, raft: type[Raft] = Raft) -> None:
        self.cluster = Cluster(0)
        self.raft = raft

    def run(self, text: str) -> str:
        """Run a script. Returns it with the present output."""
        blocks = [block for block in text.strip("\n").split("\n\n") if block.strip()]
        return "\n\n".join(self._block(block) for block in blocks) + "\n"

    def _block(self, block: str) -> str:
        commands = block.split("\n---")[0].splitlines()
        self.cluster.trace = []
        quiet = False
        output: list[str] = []
        for line in commands:
            if line.startswith("#") or not line.strip():
                continue
            if line == "quiet":
                quiet = True
                continue
            self._line(line)
            trace, self.cluster.trace = self.cluster.trace, []
            if quiet:
                trace = [line for line in trace if not any(word in line for word in ("→", "✗", "writes", "holds"))]
            output += trace
        if all(line.startswith("#") for line in commands):
            return "\n".join(commands)
        return "\n".join([*commands, "---", *(output or ["(nothing)"])])

    def _line(self, line: str) -> None:
        touched: list[int] = []
        for command in line.split(";"):
            name, *words = command.split()
            plain = [word for word in words if "=" not in word]
            named = dict(word.split("=", 1) for word in words if "=" in word)
            method = getattr(self, "_" + name, None)
            if method is None or name in ("line", "block", "wanted"):
                raise ScriptError(f"no such command: {line}")
            id = method(plain, named)
            if id is not None and id not in touched:
                touched.append(id)
        for id in touched:
            self.cluster.turn(id)

    # A command that returns a member leaves the turn of this member to the end of the line

    def _cluster(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster = Cluster(raft=self.raft, **{key: int(value) for key, value in named.items()})  # type: ignore[arg-type]

    def _disk(self, plain: list[str], named: dict[str, str]) -> None:
        terms = [int(term) for term in named["terms"].split(",") if term]
        term = int(named.get("term", max(terms, default=0)))
        state = HardState(term, int(named.get("vote", 0)), int(named.get("commit", 0)))
        self.cluster.boot(int(plain[0]), Disk(terms, state))

    def _campaign(self, plain: list[str], named: dict[str, str]) -> int:
        self.cluster[int(plain[0])].campaign()
        return int(plain[0])

    def _tick(self, plain: list[str], named: dict[str, str]) -> int | None:
        if len(plain) == 1:
            self.cluster[int(plain[0])].tick()
            return int(plain[0])
        self.cluster.tick(int(plain[0]), int(plain[1]))
        return None

    def _propose(self, plain: list[str], named: dict[str, str]) -> int:
        try:
            self.cluster[int(plain[0])].propose(plain[1].encode(), int(plain[2]) if len(plain) > 2 else 0)
        except ProposalDropped as dropped:
            self.cluster.trace.append(f"n{plain[0]} drops {plain[1]}: {dropped}")
        return int(plain[0])

    def _read(self, plain: list[str], named: dict[str, str]) -> int:
        self.cluster[int(plain[0])].read_index(int(plain[1]))
        return int(plain[0])

    def _transfer(self, plain: list[str], named: dict[str, str]) -> int:
        try:
            self.cluster[int(plain[0])].transfer_leadership(int(plain[1]))
        except TransferRefused as refused:
            self.cluster.trace.append(f"n{plain[0]} refuses: {refused}")
        return int(plain[0])

    def _change(self, plain: list[str], named: dict[str, str]) -> int:
        id, trace = int(plain[0]), self.cluster.trace
        changes = [Change(KINDS[word[0]], int(word[1:])) for word in plain[1:]]
        try:
            index = self.cluster[id].change(changes, named.get("context", "").encode())
        except ChangeRefused as refused:
            trace.append(f"n{id} refuses: {refused}")
        else:
            (entry,) = self.cluster[id].log.slice(index, index, 1 << 40)
            trace.append(f"n{id} puts into entry {index}: {describe_configuration(decode(entry.data)[0])}")
        return id

    def _join(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster.join(int(plain[0]))

    def _release(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster.release(int(plain[0]), int(plain[1]))

    def _snapshot(self, plain: list[str], named: dict[str, str]) -> int:
        giver, taker, *index = map(int, plain)
        snapshot = self.cluster.take_snapshot(giver, *index)
        taken = self.cluster[taker].restore(snapshot)
        does = "restores the snapshot at" if taken else "ignores the snapshot at"
        self.cluster.trace.append(f"n{taker} {does} {snapshot.index}@{snapshot.term}")
        return taker

    def _ended(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster[int(plain[0])].snapshot_ended(int(plain[1]))

    def _eligible(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster[int(plain[0])].eligible = plain[1] == "yes"

    def _turn(self, plain: list[str], named: dict[str, str]) -> int:
        return int(plain[0])

    def _deliver(self, plain: list[str], named: dict[str, str]) -> None:
        if not self.cluster.deliver(int(plain[0]), self._wanted(plain, named)):
            raise ScriptError(f"nothing to deliver: {plain} {named}")

    def _repeat(self, plain: list[str], named: dict[str, str]) -> None:
        if not self.cluster.deliver(int(plain[0]), self._wanted(plain, named), keep=True):
            raise ScriptError(f"nothing to deliver: {plain} {named}")

    def _drop(self, plain: list[str], named: dict[str, str]) -> None:
        before = len(self.cluster.network)
        self.cluster.drop(int(plain[0]), self._wanted(plain, named))
        if len(self.cluster.network) == before:
            raise ScriptError(f"nothing to drop: {plain} {named}")

    def _sync(self, plain: list[str], named: dict[str, str]) -> None:
        if not self.cluster.disks[int(plain[0])].pending:
            raise ScriptError(f"nothing to sync: {plain}")
        self.cluster.sync(int(plain[0]), int(plain[1]) if len(plain) > 1 else None)

    def _stabilize(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster.stabilize(int(id) for id in plain)

    def _cut(self, plain: list[str], named: dict[str, str]) -> None:
        if len(plain) == 1:
            self.cluster.isolate(int(plain[0]))
        else:
            self.cluster.cut(int(plain[0]), int(plain[1]))

    def _heal(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster.heal()

    def _crash(self, plain: list[str], named: dict[str, str]) -> None:
        self.cluster.crash(int(plain[0]), int(named.get("down", 0)))

    def _status(self, plain: list[str], named: dict[str, str]) -> None:
        for id in map(int, plain or self.cluster.ids):
            raft = self.cluster[id]
            log = raft.log
            places = describe_places((i, log.term(i)) for i in range(log.first_index, log.last_index + 1))
            self.cluster.trace.append(
                f"n{id}@{raft.term} {describe_role(raft)}; voted {raft.vote}; log {places or 'empty'}; "
                f"stable {log.stable_index}; committed {raft.commit}; applicable {raft.applicable}"
            )

    def _members(self, plain: list[str], named: dict[str, str]) -> None:
        for id in map(int, plain or self.cluster.ids):
            self.cluster.trace.append(f"n{id} {describe_configuration(self.cluster[id].configuration)}")

    def _log(self, plain: list[str], named: dict[str, str]) -> None:
        log = self.cluster[int(plain[0])].log
        for entry in log.slice(log.first_index, log.last_index, 1 << 40):
            config = entry.kind == EntryKind.CONFIG
            text = describe_configuration(decode(entry.data)[0]) if config else entry.data.decode()
            self.cluster.trace.append(f"n{plain[0]} has {entry.index}@{entry.term} {text or '(empty)'}")

    def _wanted(self, plain: list[str], named: dict[str, str]) -> Callable[[Message], bool]:
        found = [m for m in self.cluster.network if m.to == int(plain[0])]
        if "from" in named:
            found = [m for m in found if m.sender == int(named["from"])]
        if "type" in named:
            found = [m for m in found if describe(m).split()[0] == named["type"]]
        if "at" in named:
            found = found[int(named["at"]) - 1 :][:1]
        return lambda m: any(m is other for other in found)
