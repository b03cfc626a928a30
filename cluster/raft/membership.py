"""Membership changes: the rules for a new configuration, and the sequence of configurations in a log.

                       one voter more or less, any learners
    voters=(1 2 3) ------------------------------------------> voters=(1 2 3 4)
          |
          |  anything else                                the leader's own proposal
          +-----------> voters=(3 4 5) outgoing=(1 2 3) --------------------------> voters=(3 4 5)

A majority of one configuration must always have a member in common with every majority of the next one. Otherwise the
two could decide independently. The majorities overlap if only one voter is added or removed. For any other change, a
joint configuration requires both majorities (Ongaro's dissertation, 4.3).

A change is an entry with the whole new configuration. A member uses it as soon as it knows that the entry is committed,
never before. So a change that gets lost never took effect anywhere. A leader appends the next change only when the
previous one is committed (core.py).

This makes restarts harmless: **an entry with a configuration proves that the configuration before it was committed**,
even if the disk has forgotten the commit index. Otherwise a member could restart and campaign among the voters of two
changes ago, whose majorities may have no member in common with the present ones.

A request names the configuration that it was validated against, so a concurrent change is validated again and a
duplicate is applied once. A removal has four traps:

- A removed member can have a more up-to-date log than the last voter that still counts it, so that neither could win an
  election. It therefore answers a vote request with the commit index of its removal.
- A restarted voter may not know that its last change is committed, and would wait for removed voters. Every member that
  sees its candidacy sends it the commit index.
- An operator can switch a member off as soon as its removal is reported, and the others must restart without it. So a
  change is applied only when this member's WAL records that it is committed.
- A removed member's vote can still be needed, so it exits only after a remaining voter knows of the removal.

A promotion has one more: a new voter that has missed the commit still takes itself for a learner. If its log is the
most up-to-date, it refuses every candidate and never campaigns. So a candidate answers a refusal with its commit index.

The rules are those of etcd-io/raft's package confchange. Pure.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from storage.log.configuration import Configuration, decode
from storage.log.entry import Entry


class ChangeKind(Enum):
    """The new role of a member."""

    VOTER = "voter"
    LEARNER = "learner"
    REMOVED = "removed"


class Change(NamedTuple):
    """A request to make member `id` a voter or a learner, or to remove it. It may have that role already."""

    kind: ChangeKind
    id: int


class ChangeRefused(ValueError):
    """The error for a membership change that was refused. Nothing was appended to the log."""


NEVER: Final = 1 << 61
"""An index after every entry that a log can have, which stands for "no such entry". It is small enough for compiled
code to treat it as a machine integer."""


class Configurations:
    """The configurations in a log: the one at its beginning, and one for each CONFIG entry.

    Args:
      index: the entry before the log. `configuration` is in force there.
      entries: the CONFIG entries after `index`, ascending.
    """

    def __init__(self, index: int, configuration: Configuration, entries: Sequence[Entry] = ()) -> None:
        self._from = [index]
        self._all = [configuration]
        self.since = index
        """The index of the entry of the configuration in force."""
        self.next = NEVER
        """The index of the first configuration entry that is not in force yet; NEVER if there is none."""
        for entry in entries:
            self.add(entry)

    @property
    def known_committed(self) -> int:
        """An index that is certainly committed: that of the second newest configuration, or of the only one. A leader
        appends a configuration only after the previous one is committed."""
        return self._from[-2] if len(self._from) > 1 else self._from[0]

    def at(self, index: int) -> Configuration:
        """The configuration in force at entry `index`, if that entry is committed."""
        return self._all[bisect_right(self._from, index) - 1]

    def add(self, entry: Entry) -> None:
        configuration, _ = decode(entry.data)
        self._from.append(entry.index)
        self._all.append(configuration)
        self.next = min(self.next, entry.index)

    def commit(self, index: int) -> Configuration:
        """Commit up to `index`, and return the configuration now in force."""
        later = bisect_right(self._from, index)
        self.next = self._from[later] if later < len(self._from) else NEVER
        self.since = self._from[later - 1]
        return self._all[later - 1]

    def truncate(self, index: int) -> None:
        """Drop the configurations from the uncommitted entry `index` on."""
        while len(self._from) > 1 and self._from[-1] >= index:
            self._from.pop()
            self._all.pop()
        if self.next >= index:
            self.next = NEVER

    def release(self, index: int) -> None:
        """Drop the configurations before the one in force at `index`."""
        gone = bisect_right(self._from, index) - 1
        if gone > 0:
            del self._from[:gone]
            del self._all[:gone]


def changed(configuration: Configuration, changes: Sequence[Change]) -> Configuration:
    """The first configuration to append for these changes. If at most one voter changes, it is the final one; otherwise
    it is a joint one, which the leader ends by itself. Without changes, a joint configuration is ended.
    Raises ChangeRefused."""
    if configuration.outgoing and not changes:
        return leave_joint(configuration)
    if not configuration.outgoing:
        after = _apply(configuration, changes)
        if _voters_changed(configuration, after) <= 1:
            return after
    return enter_joint(configuration, changes, auto_leave=True)


def simple(configuration: Configuration, changes: Sequence[Change]) -> Configuration:
    """The configuration after changes of at most one voter, and of any learners. Raises ChangeRefused."""
    if configuration.outgoing:
        raise ChangeRefused("the configuration is joint")
    after = _apply(configuration, changes)
    if _voters_changed(configuration, after) > 1:
        raise ChangeRefused("more than one voter changes")
    return after


def enter_joint(configuration: Configuration, changes: Sequence[Change], *, auto_leave: bool) -> Configuration:
    """The joint configuration that makes these changes. The current voters become the outgoing ones. With `auto_leave`,
    the leader ends the joint configuration by itself once it is committed. Raises ChangeRefused."""
    if configuration.outgoing:
        raise ChangeRefused("the configuration is joint")
    if not configuration.voters:
        raise ChangeRefused("there are no voters yet")
    return _apply(configuration._replace(outgoing=configuration.voters), changes)._replace(auto_leave=auto_leave)


def leave_joint(configuration: Configuration) -> Configuration:
    """The configuration that ends a joint one. The outgoing voters are removed, or become learners if they are in
    learners_next. Raises ChangeRefused."""
    if not configuration.outgoing:
        raise ChangeRefused("the configuration is not joint")
    learners = {*configuration.learners, *configuration.learners_next}
    return Configuration(configuration.voters, learners=tuple(sorted(learners)))


def _apply(configuration: Configuration, changes: Sequence[Change]) -> Configuration:
    """Make the changes in order. The last change of a member wins."""
    voters = {*configuration.voters}
    learners = {*configuration.learners}
    learners_next = {*configuration.learners_next}
    for kind, id in changes:
        if not 0 < id < 1 << 64:
            raise ChangeRefused("a member's id is a positive number of 64 bits")
        for ids in (voters, learners, learners_next):
            ids.discard(id)
        if kind is ChangeKind.VOTER:
            voters.add(id)
        elif kind is ChangeKind.LEARNER:
            # A member can't be a voter and a learner, so an outgoing voter becomes a learner later.
            (learners_next if id in configuration.outgoing else learners).add(id)
    if not voters:
        raise ChangeRefused("no voter would be left")
    return configuration._replace(
        voters=tuple(sorted(voters)),
        learners=tuple(sorted(learners)),
        learners_next=tuple(sorted(learners_next)),
    )


def _voters_changed(before: Configuration, after: Configuration) -> int:
    return len({*before.voters} ^ {*after.voters})
