"""The leases of a migration's source cluster, granted and kept alive at the target cluster.

A migration by prefix copies only the leases that have had a key with that prefix. The others belong to other
applications, and two migrations in opposite directions would keep them alive for ever.

A lease counts as gone only when a store reports that. A missing response is an error, and the lease stays due. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.ctl.migration.pages import KEY
from kvorum.ctl.migration.stores import Store
from kvorum.errors import KvorumError
from kvorum.wire import Method

LIST_SECONDS = 1.0
"""How often the source is asked for its leases."""
BATCH = 500
"""How many leases are granted or looked up between two rounds of renewals, so that none expires meanwhile."""


class Leases:
    """The copied leases. `id in leases` is true if the lease was granted at the target."""

    def __init__(self, source: Store, target: Store, prefix: bytes, clock: Callable[[], float]) -> None:
        self._source = source
        self._target = target
        self._prefix = prefix
        self._clock = clock
        self._examined: set[int] = set()  # the source's leases whose keys have been listed
        self._selected: set[int] = set()  # the source's leases that have had a key with the prefix
        self._renew_at: dict[int, float] = {}
        self._safe_until: dict[int, float] = {}  # the earliest time at which each can expire at the target
        self._list_at = 0.0
        self.expired: set[int] = set()
        """The leases that the target no longer has, and that may have expired there for lack of a timely renewal. The
        target has deleted their keys."""
        self.revoked: set[int] = set()
        """Leases that the target has lost before they could expire: one of its clients has revoked them."""
        self.source_revision = 0
        """The source's revision at the last listing."""

    def __contains__(self, id: int) -> bool:
        return id in self._renew_at

    def forget(self) -> None:
        """Forget which leases the target has, so that the next keep() checks them again."""
        self._retain(set())
        self._examined = set()
        self._list_at = 0.0

    def _retain(self, ids: set[int]) -> None:
        self._renew_at = {id: at for id, at in self._renew_at.items() if id in ids}
        self._safe_until = {id: at for id, at in self._safe_until.items() if id in ids}
        self.expired &= ids
        self.revoked &= ids

    def keep(self) -> None:
        """Grant new leases and renew those that are due. Call it at least every second.

        A lease that has ended at the source isn't renewed any more, so it expires at the target too.

        Raises:
          LeaseNotFound: a lease has ended at the target too early, with its keys.
        """
        if self._clock() >= self._list_at:
            ids = self.listed()
            self._retain(ids)
            self.grant(ids)
            self._list_at = self._clock() + LIST_SECONDS
        self.renew()
        if self.expired or self.revoked:
            raise errors.LeaseNotFound

    def listed(self) -> set[int]:
        """The ids of the source's leases that belong to this migration."""
        # etcd lists leases from local state. This linearizable read first brings the member up to date.
        self.source_revision = self._source.call(Method.RANGE, pb.RangeRequest(key=KEY)).header.revision
        ids = {lease.ID for lease in self._source.call(Method.LEASE_LEASES, pb.LeaseLeasesRequest()).leases}
        if not self._prefix:
            return ids
        # A lease that gets its first such key later is selected by grant(), when that key is copied.
        for lease in self.times(self._source, ids - self._examined, keys=True):
            if any(key.startswith(self._prefix) for key in lease.keys):
                self._selected.add(lease.ID)
        self._examined = ids
        self._selected &= ids
        return set(self._selected)

    def grant(self, ids: Iterable[int]) -> None:
        """Grant these leases at the target, except those that have ended at the source."""
        for batch in _batches([id for id in ids if id not in self._renew_at]):
            alive = [lease for lease in self.times(self._source, batch) if lease.grantedTTL > 0]
            requests = [pb.LeaseGrantRequest(ID=lease.ID, TTL=lease.grantedTTL) for lease in alive]
            if self._prefix:
                self._selected.update(lease.ID for lease in alive)
            sent_at = self._clock()
            for lease, response in zip(alive, _responses(self._target, Method.LEASE_GRANT, requests), strict=True):
                if isinstance(response, errors.LeaseExists):
                    self._renew_at[lease.ID] = sent_at  # its remaining time is unknown
                elif isinstance(response, KvorumError):
                    raise response
                else:
                    self._confirmed(lease.ID, sent_at, lease.grantedTTL)

    def renew(self, *, everything: bool = False) -> None:
        """Renew the leases that are due or, with `everything`, also those that are not. Leases that the target has lost
        go into `expired` or `revoked`, and are not renewed again."""
        sent_at = self._clock()
        lost = self.expired | self.revoked
        due = [id for id, at in self._renew_at.items() if (everything or at <= sent_at) and id not in lost]
        responses = _responses(self._target, Method.LEASE_KEEP_ALIVE, [pb.LeaseKeepAliveRequest(ID=id) for id in due])
        received_at = self._clock()
        for id, response in zip(due, responses, strict=True):
            if isinstance(response, KvorumError):
                raise response
            if response.TTL > 0:
                self._confirmed(id, sent_at, response.TTL)
            elif id in self._safe_until and received_at < self._safe_until[id]:
                self.revoked.add(id)
            else:
                self.expired.add(id)

    def _confirmed(self, id: int, sent_at: float, ttl: int) -> None:
        self._renew_at[id] = sent_at + ttl / 3
        self._safe_until[id] = sent_at + ttl

    def lost(self) -> bool:
        """Whether the target lacks a lease that has keys at the source. The target may then lack those keys too.

        To find out, it rebuilds this object's state: it lists the source's leases, and renews each at the target.
        """
        self.forget()
        self._renew_at = dict.fromkeys(self.listed(), self._clock())
        self.renew()
        # forget() has cleared `_safe_until`, so every lease that the target lacks counts as expired.
        missing = set(self.expired)
        had_keys = any(lease.keys for lease in self.times(self._source, missing, keys=True))
        self._retain(self._renew_at.keys() - missing)  # so that the next keep() grants the missing ones
        return had_keys

    def times(self, store: Store, ids: Iterable[int], *, keys: bool = False) -> list[pb.LeaseTimeToLiveResponse]:
        """Ask `store` for the TTL of each lease; it is -1 for one that has ended. With `keys`, the responses also list
        the leases' keys. Between batches, it renews the leases that are due at the target."""
        found: list[pb.LeaseTimeToLiveResponse] = []
        for batch in _batches(list(ids)):
            self.renew()
            requests = [pb.LeaseTimeToLiveRequest(ID=id, keys=keys) for id in batch]
            for response in _responses(store, Method.LEASE_TIME_TO_LIVE, requests):
                if isinstance(response, KvorumError):
                    raise response
                found.append(response)
        return found


def _batches(ids: list[int]) -> list[list[int]]:
    return [ids[at : at + BATCH] for at in range(0, len(ids), BATCH)]


def _responses(store: Store, method: Method, requests: Sequence[Any]) -> list[Any]:
    """The response to each request about a lease, or its refusal. Raises Unavailable if one is missing."""
    responses = store.calls(method, requests) if requests else []
    if len(responses) != len(requests) or any(
        not isinstance(response, KvorumError) and response.ID != request.ID
        for request, response in zip(requests, responses, strict=True)
    ):
        raise errors.Unavailable(f"{store.name} has not responded to all of {len(requests)} requests about leases")
    return responses
