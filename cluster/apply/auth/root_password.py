"""Enables authentication at a start with --root-password-file, and keeps clients out until then.

    start ──▶ required ──the store is current, and auth is on──▶ done: `auth disable` lasts until the next start
                 └── while auth is off, the member is *closed*, and proposes one entry that enables it

A closed member refuses every call but Hello, Authenticate and those of the members' own processes, and has no session
with the watch process. It is live, but not ready. A store that has auth on but lags behind the log does not end the
requirement, because a later entry can disable auth.

The entry replaces the user root, whose password any client could have chosen while auth was off. It names no user to
act for. So if auth is on when it is applied, each of its requests is refused as anonymous: several members can propose
it, and a late copy changes no password.

Why a crash between any two steps is harmless: an entry is applied atomically, nothing else is stored, and every start
begins with the requirement.
"""

from __future__ import annotations

from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.runtime import log
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.not_ready import NOT_READY
from kvorum.wire import Kind, Method
from storage.state.auth import ROOT

CLOSED = "authentication is not enabled yet (--root-password-file)"


class RootPassword:
    """Enables authentication with root's password from --root-password-file.

    `hashed` is the password's bcrypt hash in base64, or "" without the setting.
    """

    def __init__(self, session: Session, hashed: str) -> None:
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._hashed = hashed
        self._propose_at = 0  # the earliest tick for the next proposal
        self.is_required = bool(hashed)

    @property
    def is_closed(self) -> bool:
        return self.is_required and not self._keyspace.auth.on

    def require_open(self) -> None:
        """Raise Unavailable if the member keeps clients out until authentication is enabled."""
        if self.is_closed:
            raise errors.Unavailable(f"{NOT_READY}{CLOSED}")

    def advance(self) -> None:
        """Clear `is_required` if auth is on. Otherwise propose the entry that enables auth, once per election timeout.

        Call it while `is_required`, if the store has applied a recent read index.
        """
        raft = self._raft
        if self._keyspace.auth.on:
            self.is_required = False
            if not self._propose_at:
                log.info("authentication is enabled already, so root keeps its password (--root-password-file)")
        elif raft.status.leader and raft.ticks >= self._propose_at:
            if not self._propose_at:
                log.info("enabling authentication, with root's password from --root-password-file")
            self._propose_at = raft.ticks + raft.election_ticks
            self._propose()

    def _propose(self) -> None:
        """Propose one entry that recreates root with the file's password, and enables auth.

        The new user gets the role root, and keeps the roles of an earlier user root.
        """
        earlier = self._keyspace.auth.users.get(ROOT)
        roles = sorted({ROOT, *(() if earlier is None else earlier.roles)})
        requests = [
            (Method.USER_DELETE, pb.AuthUserDeleteRequest(name=ROOT).SerializeToString()),  # it may not exist
            (Method.USER_ADD, pb.AuthUserAddRequest(name=ROOT, hashedPassword=self._hashed).SerializeToString()),
            *[
                (Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=ROOT, role=role).SerializeToString())
                for role in roles
            ],
            (Method.AUTH_ENABLE, b""),
        ]
        records = [wire.encode(method, Kind.CALL, 0, 0, payload) for method, payload in requests]
        callers = [Caller(b"", 0, method) for method, _ in requests]
        self._raft.proposals.add(records, callers, self._raft.ticks, once=True)
