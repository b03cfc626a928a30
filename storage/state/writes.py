"""The handlers of the requests in log entries. storage.state.methods maps each method to its handler.

A handler returns the response without its header. If it raises the client's error, it must not have changed anything.
Its outcome must depend only on the request and the replicated state, so that all members agree.

The *journal* records the changes that are not events of keys, for the change feed (storage.state.journal). The *lessor*
is the leader's process that times the leases. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys, tags
from storage.mvcc.reads import ResponseBody
from storage.requests.ops import Delete, Put, Txn
from storage.state import auth, journal, permissions
from storage.state import txn as transactions
from storage.state.changes import Changes
from storage.state.client_sessions import NAME_BYTES
from storage.state.costs import Estimate
from storage.state.leases import LessorId
from storage.state.results import Check, Token

# ---- keys


def put(txn: Changes, request: Put) -> bytes:
    Estimate(txn).put(request)  # adds to the request's cost, and raises if that exceeds a limit
    transactions.check_put(txn, request)
    return txn.put(request)


def delete_range(txn: Changes, request: Delete) -> ResponseBody:
    Estimate(txn).delete(request)
    return txn.response(txn.delete(request))


def execute_txn(txn: Changes, request: Txn) -> ResponseBody:
    return txn.response(transactions.write(txn, request))


def compact(txn: Changes, request: pb.CompactionRequest) -> bytes:
    if request.revision <= txn.compacted:
        raise errors.Compacted
    if request.revision > txn.revision:
        raise errors.FutureRevision
    txn.compacted = request.revision
    txn.journal.compacted(txn.head, request.revision)
    return b""


# ---- leases


def grant_lease(txn: Changes, request: pb.LeaseGrantRequest) -> bytes:
    if not request.ID:
        raise errors.Malformed  # the proposer chooses the id, so that all members use the same one
    txn.leases.grant(request.ID, request.TTL, txn.index)
    txn.journal.lease_set(txn.head, request.ID, request.TTL, 0)
    txn.counts.granted_ttls.append(request.TTL)
    id_field = protobuf.int_field(tags.LEASE_GRANT_RESPONSE_ID, request.ID)
    return id_field + protobuf.int_field(tags.LEASE_GRANT_RESPONSE_TTL, request.TTL)


def revoke_lease(txn: Changes, request: pb.LeaseRevokeRequest) -> bytes:
    if txn.leases.ttl(request.ID) is None:
        raise errors.LeaseNotFound
    txn.end_lease(request.ID)
    txn.journal.lease_ended(txn.head, request.ID)
    return b""


def set_lessor(txn: Changes, request: pb.LeaseLead) -> bytes:
    txn.leases.set_lessor(LessorId(request.term, *txn.proposer))
    return b""


def expire_leases(txn: Changes, request: pb.LeaseExpire) -> bytes:
    """End the expired leases, each at a revision of its own. The request is ignored unless it comes from the process
    that currently times the leases. A lease that was granted after entry `request.applied` is left alone."""
    if _from_current_lessor(txn, request.term):
        for id in request.IDs:
            if txn.leases.granted_by(id, request.applied):
                txn.end_lease(id)
                txn.journal.lease_ended(txn.head, id)
                txn.counts.expired += 1
                txn.operations.end_txn()
                txn.end_revision()
    return b""


def checkpoint_leases(txn: Changes, request: pb.LeaseCheckpoints) -> bytes:
    if _from_current_lessor(txn, request.term):
        for checkpoint in request.checkpoints:
            if txn.leases.granted_by(checkpoint.ID, request.applied):
                txn.leases.checkpoint(checkpoint.ID, checkpoint.remaining_TTL)
                ttl = txn.leases.ttl(checkpoint.ID) or 0
                txn.journal.lease_set(txn.head, checkpoint.ID, ttl, checkpoint.remaining_TTL)
    return b""


def _from_current_lessor(txn: Changes, term: int) -> bool:
    return LessorId(term, *txn.proposer) == txn.leases.lessor


# ---- client sessions


def create_session(txn: Changes, request: pb.SessionCreate) -> bytes:
    owner = txn.user()
    if len(request.session) != NAME_BYTES or request.session in txn.sessions.by_name:
        raise errors.Malformed  # the proposer chooses a random name
    txn.sessions.open(request.session, owner, txn.index)
    response: bytes = pb.SessionOpenResponse(session=request.session).SerializeToString()
    return response


def close_session(txn: Changes, request: pb.SessionCloseRequest) -> bytes:
    txn.sessions.close(txn.own_session(request.session))
    return b""


def tick_sessions(txn: Changes, request: pb.SessionTick) -> bytes:
    txn.sessions.end_period(request.period)
    return b""


def _set_auth(txn: Changes, after: auth.Auth) -> None:
    """Make `after` the transaction's auth state, record the change in the journal, and adjust the client sessions.

    The sessions of deleted users are closed, as are all sessions when auth is switched on or off. If a user has lost a
    read permission, that user's sessions drop the responses that they keep for retries, which could reveal data.
    """
    before = txn.auth
    txn.auth = after
    sessions = txn.sessions
    txn.journal.auth_changed(txn.head, before, after)
    if before.on != after.on:
        sessions.close_if(lambda session: True)
    elif after.on and after is not before:
        losses = permissions.Losses(before, after)
        if not losses.exist:
            return
        owners = set(filter(losses.concern, {session.owner for session in sessions.by_name.values()}))
        deleted = {owner for owner in owners if owner in before.users and owner not in after.users}
        restricted = {owner for owner in owners if permissions.reads_less(before, after, owner)}
        if deleted:
            sessions.close_if(lambda session: session.owner in deleted)
        if restricted:
            for session in sessions.by_name.values():
                if session.owner in restricted:
                    sessions.drop_data(session)


# ---- members


def publish_member(txn: Changes, request: pb.MemberPublish) -> bytes:
    # Check the member's previous publication too: it may have run a release without a journal until now.
    before = txn.published(request.member.ID) or request
    if min(before.feature_level, request.feature_level) < journal.LEVEL:
        txn.journal.end_history()  # that member's journal has a gap
    txn.batch.put(row_keys.member_key(request.member.ID), request.SerializeToString())
    txn.members[request.member.ID] = request
    return b""


def change_alarm(txn: Changes, request: pb.AlarmRequest) -> bytes:
    return txn.alarms.apply(request)


def record_hash_check(txn: Changes, request: pb.HashCheck) -> bytes:
    txn.checks.append(Check(txn.proposer[0], txn.revision, request))
    return b""


# ---- auth


def enable_auth(txn: Changes, request: pb.AuthEnableRequest) -> bytes:
    _set_auth(txn, auth.enabled(txn.auth, txn.batch))
    return b""


def disable_auth(txn: Changes, request: pb.AuthDisableRequest) -> bytes:
    _set_auth(txn, auth.disabled(txn.auth, txn.batch))
    return b""


def edit_auth(edit: auth.Edit) -> Callable[[Changes, Any], bytes]:
    """Return the handler for a request that changes users or roles."""

    def handler(txn: Changes, request: Any) -> bytes:
        edits = edit(txn.auth, request)
        if edits is not None:
            _set_auth(txn, auth.edited(txn.auth, edits, txn.batch))
        return b""

    return handler


def login(txn: Changes, request: pb.Login) -> bytes:
    auth.login(txn.auth, request)
    token = auth.new_token(txn.auth, request.prefix, txn.index)
    txn.tokens.append(Token(token, request.name, request.password))
    return protobuf.field(tags.AUTHENTICATE_RESPONSE_TOKEN, token.encode())


def set_cluster_secret(txn: Changes, request: pb.ClusterSecret) -> bytes:
    txn.auth = auth.with_secret(txn.auth, request, txn.batch)
    return b""
