"""Decides which requests fail because users or roles have changed since their user was authenticated.

As in etcd, only requests that touch keys do. Every other request needs the permission when it takes effect, and
credentials that are still the user's.

The store refuses a write whose ActFor record has an old auth revision, whatever the method (storage/state/changes.py).
So the member that proposes a write exempts it, by giving it a revision that is never old. The decision is then part of
the entry, and members of every release apply it alike. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.callers import Principal
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace
from storage.state import auth

KEY_METHODS: Final = frozenset(
    map(int, (Method.RANGE, Method.RANGE_STREAM, Method.PUT, Method.DELETE_RANGE, Method.TXN))
)
"""The methods of the apply process that need the current auth revision."""
NEVER_OLD: Final = (1 << 62) - 1
"""An auth revision that no store reaches."""


def logged_principal(keyspace: Keyspace, principal: Principal, method: int, payload: bytes) -> Principal:
    """The principal to name in the log for a valid write that is proposed now."""
    if method in KEY_METHODS or principal.node or _is_outdated(keyspace, principal):
        return principal
    if method == Method.LEASE_REVOKE and _needs_key_permissions(keyspace, principal.user, payload):
        return principal
    return Principal(principal.user, NEVER_OLD)


def _is_outdated(keyspace: Keyspace, principal: Principal) -> bool:
    """Whether the credentials have ceased to be the user's while the write waited to be proposed."""
    if principal.has_password:
        return not auth.keeps_password(keyspace.auth, principal.user, principal.auth_revision)
    return auth.is_replaced(keyspace.auth, principal.user, principal.auth_revision)


def _needs_key_permissions(keyspace: Keyspace, user: str, payload: bytes) -> bool:
    """Whether a LeaseRevoke deletes keys for a user without the root role."""
    if keyspace.permissions.of(keyspace.auth, user).root:
        return False
    return bool(keyspace.attached(parsed(pb.LeaseRevokeRequest, payload).ID))
