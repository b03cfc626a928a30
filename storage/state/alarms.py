"""Alarms as replicated state. An alarm of any member restricts the whole cluster.

    m | alarm/ | type u32 | member u64     big-endian     -> this member's alarm of this type is active. The value is a
                                                          QuotaExcess if the quota raised it, and otherwise empty.

    NOSPACE   rejects requests that grow the store (puts, transactions with a put, lease grants)
    CORRUPT   rejects every change of keys, leases and history
    others    are listed, but reject nothing

Only log entries activate and deactivate alarms, and alarms are enforced when entries are applied
(storage.state.write_txn). So all members accept and reject the same requests, and a client that has seen an alarm
cleared can write through any member. Each member decides for itself when to raise NOSPACE
(cluster/apply/space/quota.py), because the sizes of the stores differ. This module never looks at a size.

Why a crash between any two steps is harmless:

  - The proposal that activates an alarm is lost: no client has seen the alarm, and the next request that exceeds the
    quota proposes it again.
  - It is in the log but not applied: it is applied before all later entries.
  - It was applied but its batch is lost: the applied index is in the same batch (storage.state.write_txn), so the entry
    is applied again. Activating an active alarm or deactivating an inactive one changes nothing, so a duplicate is
    harmless.

A member also lists local, unreplicated alarms (`Alarms.local`), so that the operator can see why it rejects writes
while its disk is full. Local alarms reject nothing here, and clear automatically.

As in etcd, an active alarm survives restarts and stays until an operator deactivates it. --auto-reclaim also
deactivates those that have a QuotaExcess. An operator who activates such an alarm removes its QuotaExcess, and a
deactivation that is already in flight then has no effect. Earlier releases ignore the field, so this condition applies
only to alarms that were raised after all members had been upgraded (`QuotaExcess.agreed`).

A QuotaExcess is a message with the member's quota and the size of the write that did not fit.

`Alarms` holds the state of the last commit, and `Changes` that of an open WriteTxn. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from kvorum import etcd_pb2 as pb
from storage import tags
from storage.engine.base import Batch, Engine
from storage.protobuf import field

_ALARM, _ALARM_END = b"malarm/", b"malarm0"
_KEY = struct.Struct(">IQ")
_MASK = (1 << 32) - 1

NOSPACE = int(pb.NOSPACE)
CORRUPT = int(pb.CORRUPT)
_GET = pb.AlarmRequest.GET
_ACTIVATE = pb.AlarmRequest.ACTIVATE
_DEACTIVATE = pb.AlarmRequest.DEACTIVATE

Raised = frozenset[tuple[int, int]]
"""A set of active alarms, each as (type, member)."""


class Alarms:
    """All alarms as of the last commit."""

    local: Raised = frozenset()
    """Unreplicated alarms that this process also lists."""

    def __init__(self, engine: Engine) -> None:
        rows = {_unpacked(key[len(_ALARM) :]): value for key, value in engine.scan(_ALARM, _ALARM_END)}
        self._set_active(frozenset(rows))
        self.by_quota = {member: pb.QuotaExcess.FromString(value) for (_, member), value in rows.items() if value}
        """The QuotaExcess of each member whose NOSPACE alarm was raised by its quota, and not by an operator. The dict
        is replaced, never modified."""

    def is_active(self, type: int, member: int) -> bool:
        return (type, member) in self.raised

    @property
    def with_local(self) -> Raised:
        return self.raised | self.local

    def listed(self) -> list[pb.AlarmMember]:
        """The replicated and local alarms, sorted by type and then by member."""
        return _listed(self.with_local)

    def list_response(self, request: pb.AlarmRequest) -> bytes:
        """The AlarmResponse to a GET, without its header."""
        return _body(_of_type(self.with_local, request.alarm))

    def update(self, changes: Changes) -> None:
        """Adopt the changes of a committed transaction."""
        if changes.raised is not self.raised:
            self._set_active(changes.raised)
        self.by_quota = changes.by_quota

    def _set_active(self, raised: Raised) -> None:
        self.raised = raised
        self.corrupt = any(type == CORRUPT for type, _ in raised)
        """Whether any member has a CORRUPT alarm."""


class Changes:
    """The alarms as one WriteTxn sees and changes them."""

    def __init__(self, alarms: Alarms, batch: Batch) -> None:
        self.raised = alarms.raised
        self.by_quota = alarms.by_quota
        self._batch = batch
        self.corrupt = False
        self.no_space = False
        self.restricts = False
        if self.raised:
            self._update_flags()

    def _update_flags(self) -> None:
        types = {type for type, _ in self.raised}
        self.corrupt = CORRUPT in types
        self.no_space = NOSPACE in types
        self.restricts = self.corrupt or self.no_space
        """Whether an active alarm rejects some requests."""

    def apply(self, request: pb.AlarmRequest) -> bytes:
        """Activate, deactivate or list alarms. Returns the AlarmResponse without its header: the listed alarms, the
        alarm that was activated or deactivated, or none if nothing was deactivated.

        Activating an active alarm succeeds and keeps it active. An automatic deactivation names the QuotaExcess that it
        is meant for. If that has `agreed` set and is no longer the stored one, the alarm stays.
        """
        alarm = (request.alarm, request.memberID)
        stored = self.by_quota.get(request.memberID) if request.alarm == NOSPACE else None
        excess = request.excess if request.alarm == NOSPACE and request.excess.quota else None
        if request.action == _GET:
            return _body(_of_type(self.raised, request.alarm))
        if request.action == _ACTIVATE and request.alarm != pb.NONE:
            # An active alarm is rewritten only to drop its QuotaExcess, when an operator activates it.
            if alarm not in self.raised or (stored is not None and excess is None):
                self.raised |= {alarm}
                self._batch.put(_key_of(*alarm), b"" if excess is None else excess.SerializeToString())
                self._set_excess(request, excess)
                self._update_flags()
            return _body([alarm])
        if request.action == _DEACTIVATE and alarm in self.raised:
            if excess is not None and excess.agreed and excess != stored:
                return b""
            self.raised -= {alarm}
            self._set_excess(request, None)
            self._batch.delete(_key_of(*alarm))
            self._update_flags()
            return _body([alarm])
        return b""

    def _set_excess(self, request: pb.AlarmRequest, excess: pb.QuotaExcess | None) -> None:
        if request.alarm == NOSPACE:
            self.by_quota = {member: stored for member, stored in self.by_quota.items() if member != request.memberID}
            if excess is not None:
                self.by_quota[request.memberID] = excess


def _of_type(raised: Raised, type: int) -> Iterable[tuple[int, int]]:
    """The alarms of this type; NONE selects all types. As in etcd, a GET does not filter by member."""
    return [alarm for alarm in raised if type in (pb.NONE, alarm[0])]


def _listed(alarms: Iterable[tuple[int, int]]) -> list[pb.AlarmMember]:
    return [pb.AlarmMember(memberID=member, alarm=type) for type, member in sorted(alarms)]  # type: ignore[arg-type]


def _body(alarms: Iterable[tuple[int, int]]) -> bytes:
    return b"".join([field(tags.ALARM_RESPONSE_ALARMS, alarm.SerializeToString()) for alarm in _listed(alarms)])


def _key_of(type: int, member: int) -> bytes:
    return _ALARM + _KEY.pack(type & _MASK, member)


def _unpacked(key: bytes) -> tuple[int, int]:
    type, member = _KEY.unpack(key)
    return type - (1 << 32) if type >> 31 else type, member
