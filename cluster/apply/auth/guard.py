"""Checks permissions for the requests that this member serves itself, by their definitions and routes.

A read is checked against the same state of the store that serves it. So a user never sees data to which access was
revoked before the read began. All members check writes in the same way when they apply them
(storage/state/write_txn.py).
"""

from __future__ import annotations

from collections.abc import Iterable

from cluster.apply.calls.requests import parsed
from cluster.apply.calls.routes import Routes
from cluster.apply.proposer.callers import Caller, Principal
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import DEFINITIONS, Access, Method
from storage.keyspace import Keyspace
from storage.state import methods, requests
from storage.state.auth import is_replaced
from storage.state.permissions import Ranges, Rights, check


class Guard:
    """Checks the permissions of requests.

    A failed check raises PermissionDenied, or etcd's error for a missing user.
    """

    def __init__(self, keyspace: Keyspace, routes: Routes) -> None:
        self._keyspace = keyspace
        self._routes = routes

    def check_call(self, principal: Principal, method: int, payload: bytes) -> None:
        """Check that the user may make this request, at the time of its arrival."""
        rights = self._rights(principal, DEFINITIONS[method].access)
        check_call = self._routes[method].check_call
        if rights is not None and check_call is not None:
            check_call(rights, payload)

    def check_read(self, caller: Caller, payload: bytes) -> None:
        """Check that the user may perform this read, by the current state of the store."""
        access = DEFINITIONS[caller.method].access
        if access is Access.ANYONE or not self._keyspace.auth.on:
            return
        if caller.principal is None:  # auth was enabled after the request arrived
            raise errors.UserEmpty
        rights = self._rights(caller.principal, access)
        check_read = self._routes[caller.method].check_read
        if rights is None:
            return
        if check_read is not None:
            check_read(rights, payload)
        elif access is not Access.USER:  # which needs only an authenticated user
            check(rights, methods.parse(caller.method, payload), self._keyspace.attached)

    def check_write(self, principal: Principal, key: bytes) -> None:
        """Check that the user may write a key now, without writing it."""
        rights = self._rights(principal, Access.KEYS)
        if rights is not None and not rights.write.has(key):
            raise errors.PermissionDenied

    def readable(self, caller: Caller) -> Ranges | None:
        """The keys that the caller may read, or None if it is unrestricted."""
        if not self._keyspace.auth.on:
            return None
        if caller.principal is None:
            raise errors.UserEmpty
        rights = self._rights(caller.principal, Access.KEYS)
        return None if rights is None else rights.read

    def _rights(self, principal: Principal, access: Access) -> Rights | None:
        """The permissions that restrict the request, or None for root and for members, which are unrestricted.

        Raises an error if `access` needs the root role and the user lacks it, or needs an existing user and there is
        none. It also raises if the user has been deleted and added again since the operation began.
        """
        if principal.began and is_replaced(self._keyspace.auth, principal.user, principal.began):
            raise errors.PermissionDenied
        rights = None if principal.node else self._keyspace.permissions.of(self._keyspace.auth, principal.user)
        if rights is None or rights.root:
            return None
        if access is Access.ROOT or access is Access.SELF:
            if principal.user not in self._keyspace.auth.users:
                raise errors.UserNotFound if principal.user else errors.UserEmpty
            if access is Access.ROOT:
                raise errors.PermissionDenied
        return rights

    # ---- checks for single methods (cluster.apply.calls.routes.PermissionCheck)

    def check_range(self, rights: Rights, payload: bytes) -> None:
        key = requests.single_key(payload)
        if key is None:
            check(rights, methods.parse(Method.RANGE, payload), self._keyspace.attached)
        elif not rights.read.has(key):
            raise errors.PermissionDenied

    def check_status(self, rights: Rights, payload: bytes) -> None:
        if payload and parsed(pb.StatusRequest, payload).changes:
            raise errors.PermissionDenied  # the response would reveal key prefixes

    def check_keep_alive(self, rights: Rights, payload: bytes) -> None:
        check(rights, parsed(pb.LeaseKeepAliveRequest, payload), self._keyspace.attached)

    def check_lease_keys(self, rights: Rights, payload: bytes) -> None:
        """Check a LeaseTimeToLive that asks for keys. `payload` begins with the lease ID, in 8 bytes."""
        self._check_leases(rights, [int.from_bytes(payload[:8], "little", signed=True)])

    def check_all_leases(self, rights: Rights, payload: bytes) -> None:
        if not rights.read.cover(b"\0", None):  # a user who may read all keys needs no check of each lease
            self._check_leases(rights, self._keyspace.leases.granted)

    def _check_leases(self, rights: Rights, leases: Iterable[int]) -> None:
        """Raise PermissionDenied unless the user may read every key of these leases."""
        for lease in leases:
            if not all(map(rights.read.has, self._keyspace.attached(lease))):
                raise errors.PermissionDenied
