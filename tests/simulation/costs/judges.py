"""Reads the members' messages off the wires, and judges what a fault has cost."""

from __future__ import annotations

import re
from collections import Counter

from cluster.ipc.peer_protocol import HEAD, RAFT_WITH_SESSIONS
from cluster.raft.message import MessageType, decode
from tests.simulation.costs.load import Call
from tests.simulation.mistakes.clients import check
from tests.simulation.mistakes.host import Host
from tests.simulation.world import SECOND

_MARK = re.compile(rb"<value \d+>")


class Traffic:
    """What the members have sent. A new leader needs its own copy of everything, so copies count within a term."""

    def __init__(self) -> None:
        self.leader: Host | None = None
        self.term = 0
        self.messages: Counter[MessageType] = Counter()
        self._copies: Counter[tuple[str, str, int, str]] = Counter()

    def on_message(self, sender: Host, receiver: Host, frames: list[bytes]) -> None:
        if len(frames[0]) < HEAD.size or HEAD.unpack_from(frames[0])[1] != RAFT_WITH_SESSIONS:
            return
        message = decode(frames[0][HEAD.size :], b"".join(frames[1:]))
        self.messages[message.type] += 1
        if message.type in (MessageType.APPEND, MessageType.HEARTBEAT) and message.term >= self.term:
            self.leader = sender
            self.term = message.term
        items = [mark.decode() for mark in _MARK.findall(message.data)]
        items += [f"entry {entry.index}" for entry in message.entries if len(entry.data) > 512]
        for item in items:
            self._copies[sender.name, receiver.name, message.term, item] += 1

    def check_work(self, extra: int) -> None:
        """No batch or entry may be sent more than `extra` times too often. The core repeats only small probes."""
        for (sender, receiver, term, item), copies in self._copies.most_common(1):
            check(copies <= 1 + extra, f"work: {sender} has sent {item} to {receiver} {copies} times in term {term}")


def check_overload(calls: list[Call], model: list[Call]) -> None:
    """On a full link calls get slower, but none fails, and they complete nearly as fast as those of the `model`."""
    failed = [call for call in calls if not call.has_succeeded]
    check(not failed, f"overload: {len(failed)} of {len(calls)} calls have failed")
    rate = _rate(calls)
    check(rate >= 0.9 * _rate(model), f"overload: {rate:.0f} calls a second instead of {_rate(model):.0f}")


def _rate(calls: list[Call]) -> float:
    """The calls per second that succeed in the first ten seconds."""
    end = calls[0].sent_at + 10 * SECOND
    return sum(call.has_succeeded and call.ended_at <= end for call in calls) / 10
