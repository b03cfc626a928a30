"""The client's exceptions. Each belongs to one of three classes, by what is known about the request's outcome:

    Refused      not applied; a retry will not help: every node refuses the request
    Unavailable  not applied; a retry may succeed, at this node or another
    Ambiguous    possibly applied: read the current state before a retry

On the wire an error is a gRPC status code and etcd's text for it, because etcd's client libraries compare the texts.
Each class below has its code and text, and from_wire() finds the class for them. For any other text the code decides:
definite codes are Refused, RESOURCE_EXHAUSTED is Unavailable, and all others are Ambiguous. Pure.
"""

from __future__ import annotations

from enum import IntEnum

__all__ = [
    "Ambiguous",
    "AuthFailed",
    "AuthNotEnabled",
    "AuthOldRevision",
    "BadClientVersion",
    "BadLeaderTransferee",
    "ChangesDropped",
    "ChangesUnsupported",
    "Code",
    "Compacted",
    "ConnectionLost",
    "CopiesTooMuch",
    "Corrupt",
    "DeadlineExceeded",
    "DuplicateKey",
    "EmptyKey",
    "ExaminesTooMuch",
    "FutureRevision",
    "HistoryChanged",
    "InvalidAuthManagement",
    "InvalidAuthToken",
    "InvalidDowngradeTargetVersion",
    "InvalidSortOption",
    "KeyNotFound",
    "KvorumError",
    "LearnerNotReady",
    "LeaseExists",
    "LeaseNotFound",
    "LeaseProvided",
    "LeaseTTLTooLarge",
    "Malformed",
    "MemberBadURLs",
    "MemberNotFound",
    "MemberNotLearner",
    "NoInflightDowngrade",
    "NoLeader",
    "NoPasswordUser",
    "NoSpace",
    "NotEnoughStarted",
    "NotLeader",
    "PeerURLExists",
    "PermissionDenied",
    "PermissionNotGiven",
    "PermissionNotGranted",
    "Refused",
    "RequestTooLarge",
    "ResponseLost",
    "ResultNotKept",
    "ReturnsTooMuch",
    "RoleEmpty",
    "RoleExists",
    "RoleNotFound",
    "RoleNotGranted",
    "RootRoleNotExist",
    "RootUserNotExist",
    "SessionNotFound",
    "SessionsUnsupported",
    "Stopped",
    "TimedOut",
    "TimedOutLeaderFailure",
    "TooManyLearners",
    "TooManyMembers",
    "TooManyOps",
    "TooManyRequests",
    "Unavailable",
    "Unhealthy",
    "Unimplemented",
    "Unreachable",
    "UserEmpty",
    "UserExists",
    "UserNotFound",
    "ValueProvided",
    "VersionMismatch",
    "WatchTimedOut",
    "WrongDowngradeVersionFormat",
    "from_wire",
]


class Code(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class KvorumError(Exception):
    """The base class. `code` and `text` are the status and the text on the wire."""

    code: Code = Code.UNKNOWN
    text: str = "etcdserver: unknown error"
    response: object = None
    """The WatchResponse that ended a watch. None for other errors."""

    def __init__(self, text: str | None = None, code: Code | None = None) -> None:
        if text is not None:
            self.text = text
        if code is not None:
            self.code = code
        super().__init__(self.text)


class Refused(KvorumError):
    """The request was not applied, and a retry will not help: every node refuses the request."""


class Unavailable(KvorumError):
    """The request was not applied, and a retry may succeed, at this node or another."""

    code = Code.UNAVAILABLE


class Ambiguous(KvorumError):
    """The request may have been applied, or may still be, at most once. Read the current state before a retry."""

    code = Code.UNAVAILABLE


class EmptyKey(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: key is not provided"


class KeyNotFound(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: key not found"


class ValueProvided(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: value is provided"


class LeaseProvided(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: lease is provided"


class TooManyOps(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"


class DuplicateKey(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"


class InvalidSortOption(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid sort option"


class BadClientVersion(Refused):
    """Only the gateway returns it."""

    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid client api version"


class RequestTooLarge(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: request is too large"


class ExaminesTooMuch(Refused):
    """A write would read too much stored data. Split the transaction, or read outside of it."""

    code, text = Code.INVALID_ARGUMENT, "kvorum: a write may compare, read or replace at most 256 MiB of stored data"


class ReturnsTooMuch(Refused):
    """The response of a write or transaction would be too large. Set a limit on the ranges, or leave out prev_kv."""

    code, text = Code.INVALID_ARGUMENT, "kvorum: a write or transaction may return at most 64 MiB of stored data"


class CopiesTooMuch(Refused):
    code, text = Code.INVALID_ARGUMENT, "kvorum: a transaction may keep at most 16 MiB of values by ignore_value"


class Compacted(Refused):
    """`compact_revision` is the oldest readable revision if a watch ended with this error, else 0."""

    code, text = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
    compact_revision = 0

    @property
    def compacted_revision(self) -> int:
        """python-etcd3's name for `compact_revision`."""
        return self.compact_revision


class FutureRevision(Refused):
    code, text = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"


class LeaseNotFound(Refused):
    code, text = Code.NOT_FOUND, "etcdserver: requested lease not found"


class LeaseExists(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: lease already exists"


class LeaseTTLTooLarge(Refused):
    code, text = Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"


class NotLeader(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: not leader"


class BadLeaderTransferee(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee"


class WrongDowngradeVersionFormat(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format"


class InvalidDowngradeTargetVersion(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version"


class NoInflightDowngrade(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job"


class PeerURLExists(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists"


class MemberBadURLs(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid"


class MemberNotFound(Refused):
    """No member has this ID, or the member was removed."""

    code, text = Code.NOT_FOUND, "etcdserver: member not found"


class MemberNotLearner(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member"


class LearnerNotReady(Refused):
    """The learner's log is too far behind the leader's."""

    code, text = (
        Code.FAILED_PRECONDITION,
        "etcdserver: can only promote a learner member which is in sync with leader",
    )


class TooManyLearners(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster"


class TooManyMembers(Refused):
    """The cluster has 40 members already. etcd has no such limit."""

    code, text = Code.FAILED_PRECONDITION, "etcdserver: too many members in cluster"


class NotEnoughStarted(Refused):
    """After the change, the started members would not form a quorum."""

    code, text = Code.UNKNOWN, "etcdserver: re-configuration failed due to not enough started members"


class RootUserNotExist(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: root user does not exist"


class RootRoleNotExist(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role"


class UserExists(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: user name already exists"


class UserEmpty(Refused):
    """A user without a name, or a request without a token where auth is enabled."""

    code, text = Code.INVALID_ARGUMENT, "etcdserver: user name is empty"


class UserNotFound(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: user name not found"


class RoleExists(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: role name already exists"


class RoleNotFound(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: role name not found"


class RoleEmpty(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: role name is empty"


class AuthFailed(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"


class NoPasswordUser(AuthFailed):
    """The user was created without a password and cannot log in with one."""

    code, text = Code.UNKNOWN, "auth: authentication failed, password was given for no password user"


class PermissionNotGiven(Refused):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: permission not given"


class PermissionDenied(Refused):
    code, text = Code.PERMISSION_DENIED, "etcdserver: permission denied"


class RoleNotGranted(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user"


class PermissionNotGranted(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"


class AuthNotEnabled(Refused):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"


class InvalidAuthToken(Refused):
    """The token is unknown or has expired: log in again."""

    code, text = Code.UNAUTHENTICATED, "etcdserver: invalid auth token"


class InvalidAuthManagement(Refused):
    """The change would lock everybody out, or the permission has no range."""

    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid auth management"


class AuthOldRevision(Refused):
    """Users, roles or permissions have changed since the token was checked: log in again."""

    code, text = Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"


class Malformed(Refused):
    """The payload is not the method's protobuf message."""

    code, text = Code.INTERNAL, "grpc: error unmarshalling request"


class Unimplemented(Refused):
    code, text = Code.UNIMPLEMENTED, "unknown method"


class VersionMismatch(Refused):
    code, text = Code.FAILED_PRECONDITION, "kvorum: protocol version not supported"


class Corrupt(Refused):
    """A CORRUPT alarm is active: members hold different data. The cluster refuses writes until the alarm is
    disarmed."""

    code, text = Code.DATA_LOSS, "etcdserver: corrupt cluster"


class NoSpace(Unavailable):
    code, text = Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"


class TooManyRequests(Unavailable):
    code, text = Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"


class NoLeader(Unavailable):
    code, text = Code.UNAVAILABLE, "etcdserver: no leader"


class Unhealthy(Unavailable):
    """Some members are disconnected, so a membership change could lose the quorum."""

    code, text = Code.UNAVAILABLE, "etcdserver: unhealthy cluster"


class Unreachable(Unavailable):
    """Raised by the client: it could not connect to any endpoint, so the request was not sent."""

    code, text = Code.UNAVAILABLE, "cannot connect to the cluster"


class WatchTimedOut(TimeoutError):
    """The watch saw no event within the caller's timeout."""


class TimedOut(Ambiguous):
    code, text = Code.UNAVAILABLE, "etcdserver: request timed out"


class TimedOutLeaderFailure(Ambiguous):
    code, text = Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"


class Stopped(Ambiguous):
    code, text = Code.UNAVAILABLE, "etcdserver: server stopped"


class ResponseLost(Ambiguous):
    """The write was applied, but its response was dropped. Raised instead of ReturnsTooMuch while the cluster has older
    members without that limit, and for a large response that does not fit into the connection's buffer."""

    code, text = Code.INTERNAL, "kvorum: the write was applied, but its response is too large to send"


class ResultNotKept(Ambiguous):
    """A write was sent again, and its session no longer has the first result."""

    code, text = Code.ABORTED, "kvorum: the result of the write is no longer kept"


class SessionNotFound(Refused):
    """The session has expired or was closed. Clients handle this by opening a new one."""

    code, text = Code.NOT_FOUND, "kvorum: session not found"


class SessionsUnsupported(Refused):
    """A member runs a release without sessions. Clients then send each write once."""

    code, text = Code.FAILED_PRECONDITION, "kvorum: sessions need a newer release on every member"


class ChangesDropped(Refused):
    """The cluster no longer has the changes after this position. A backup needs a new snapshot."""

    code, text = Code.OUT_OF_RANGE, "kvorum: the changes after this position have been dropped"


class HistoryChanged(Refused):
    """The position is from another cluster, or from before a restore or --force-new-cluster."""

    code, text = Code.FAILED_PRECONDITION, "kvorum: the position belongs to another history"


class ChangesUnsupported(Refused):
    """A member runs a release without the change feed."""

    code, text = Code.FAILED_PRECONDITION, "kvorum: the change feed needs a newer release on every member"


class DeadlineExceeded(Ambiguous):
    """Raised by the client: the timeout passed after the request was sent."""

    code, text = Code.DEADLINE_EXCEEDED, "context deadline exceeded"


class ConnectionLost(Ambiguous):
    """Raised by the client: the connection ended after the request was sent."""

    code, text = Code.UNAVAILABLE, "connection lost before the answer came"


_DEFINITE: frozenset[int] = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.NOT_FOUND,
        Code.ALREADY_EXISTS,
        Code.PERMISSION_DENIED,
        Code.FAILED_PRECONDITION,
        Code.OUT_OF_RANGE,
        Code.UNIMPLEMENTED,
        Code.UNAUTHENTICATED,
    }
)


def _table(base: type[KvorumError]) -> dict[tuple[int, str], type[KvorumError]]:
    found: dict[tuple[int, str], type[KvorumError]] = {}
    for cls in base.__subclasses__():
        if "text" in vars(cls):
            found[(cls.code, cls.text)] = cls
        found |= _table(cls)
    return found


_BY_WIRE = _table(KvorumError)


def from_wire(code: int, text: str) -> KvorumError:
    """The exception for an error on the wire. An unknown code becomes Ambiguous, which is always safe."""
    cls = _BY_WIRE.get((code, text))
    if cls is not None:
        return cls()
    try:
        known = Code(code)
    except ValueError:
        known = Code.UNKNOWN
    if known in _DEFINITE:
        return Refused(text, known)
    if known is Code.RESOURCE_EXHAUSTED:
        return Unavailable(text, known)
    return Ambiguous(text, known)
