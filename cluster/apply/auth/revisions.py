"""Decides which requests fail because users or roles have changed since their user was authenticated.

As in etcd, only requests that touch keys do. Every other request needs the permission when it takes effect, and
credentials that are still the user's.

The store refuses a write whose ActFor record has an old auth revision, whatever the method (storage/state/changes.py).
The member then proposes a write without keys once more, with a revision that is never old. The decision is thus part of
the entry, and members of every release apply it alike.

The first attempt is not exempt, because the member may lag behind a change of the password. Once it has applied the
refused entry, it knows every change that was made before the call began. A refused write has no effect, so it is
applied at most once. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.callers import Caller, Principal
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


def allow_repeating(
    keyspace: Keyspace, caller: Caller, method: int, payload: bytes, propose: Callable[[Caller], None]
) -> None:
    """Prepare the caller of a valid write without keys, which is about to be proposed. If the store finds its auth
    revision old, `propose` is called to propose it again."""
    if _renew(keyspace, caller, method, payload, keyspace.auth.revision):
        caller.repeat = partial(_repeat, keyspace, method, payload, propose)


def _repeat(keyspace: Keyspace, method: int, payload: bytes, propose: Callable[[Caller], None], caller: Caller) -> None:
    _renew(keyspace, caller, method, payload, NEVER_OLD)
    propose(caller)


def _renew(keyspace: Keyspace, caller: Caller, method: int, payload: bytes, revision: int) -> bool:
    """Raise the caller's auth revision to `revision`. Returns False instead if the write is not exempt."""
    principal = caller.principal
    if principal is None or principal.node or _is_outdated(keyspace, principal):
        return False
    if method == Method.LEASE_REVOKE and _needs_key_permissions(keyspace, principal.user, payload):
        return False
    if principal.auth_revision < revision:
        caller.principal = principal._replace(auth_revision=revision)
    return True


def _is_outdated(keyspace: Keyspace, principal: Principal) -> bool:
    """Whether the credentials have ceased to be the user's since they were checked."""
    if principal.has_password:
        return not auth.keeps_password(keyspace.auth, principal.user, principal.auth_revision)
    return auth.is_replaced(keyspace.auth, principal.user, principal.auth_revision)


def _needs_key_permissions(keyspace: Keyspace, user: str, payload: bytes) -> bool:
    """Whether a LeaseRevoke deletes keys for a user without the root role."""
    if keyspace.permissions.of(keyspace.auth, user).root:
        return False
    return bool(keyspace.attached(parsed(pb.LeaseRevokeRequest, payload).ID))
