"""Which rules for log entries all members apply.

During a rolling upgrade, an entry must mean the same to every member. So each member publishes its feature level
(cluster/version.py), and a proposer uses a rule only when every member has published a level that includes it.

A member that has never published has never run with this cluster. It does not count: it must be started with a version
that is at least as new as the oldest running member. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.version import FEATURE_LEVEL
from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.state import journal

LIMITS: Final = 1
"""The feature level from which members limit the work of one request and one entry (storage/mvcc/limits.py)."""
SESSIONS: Final = 2
"""The feature level from which members apply client sessions (storage/state/client_sessions.py)."""
JOURNAL: Final = journal.LEVEL
"""The feature level from which entries have a time, and members keep the change feed's journal
(storage/state/journal.py)."""
NESTED_DELETIONS: Final = 4
"""The feature level from which a nested transaction can delete a key that an earlier nested one puts."""


class Features:
    """Finds the feature level that all members support, from the levels that they have published in the log.

    `level_max` is the level that this member publishes. It caps `level` at once, even while the store still has a
    higher level that this member published before --compatible-with was set.
    """

    def __init__(self, keyspace: Keyspace, member_id: int, level_max: int) -> None:
        self._level_max = level_max
        self._keyspace = keyspace
        self._member_id = member_id
        self._members: list[pb.MemberPublish] = []
        self._level = 0
        self._others_level = FEATURE_LEVEL
        self._known = False

    def level(self) -> int:
        """The lowest feature level of all members.

        It is 0 until the store has this member's own publication, because a member that is still catching up does not
        know the others.
        """
        self._update()
        return min(self._level, self._level_max)

    def known(self) -> bool:
        """Whether the store has this member's own publication, so that the members' levels are known."""
        self._update()
        return self._known

    def others_level(self) -> int:
        """The lowest level that another member has published, and at most that of this release."""
        self._update()
        return self._others_level

    def all_published(self) -> bool:
        published = {each.member.ID for each in self._keyspace.members}
        return all(member.ID in published for member in self._keyspace.membership.roster.members)

    def _update(self) -> None:
        members = self._keyspace.members
        if members is not self._members:
            self._members = members
            self._known = any(self._member_id == each.member.ID for each in members)
            self._level = min([each.feature_level for each in members]) if self._known else 0
            others = [each.feature_level for each in members if self._member_id != each.member.ID]
            self._others_level = min([FEATURE_LEVEL, *others])

    def limits(self) -> bool:
        return self.level() >= LIMITS
