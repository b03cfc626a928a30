"""The client's exceptions. Each belongs to one of three classes, by what is known about the request's outcome:

    Refused      not applied; a retry will not help: every node refuses the request
    Unavailable  not applied; a retry may succeed, at this node or another
    Ambiguous    possibly applied: read the current state before a retry

etcd reports a few errors, such as NoSpace, also for a write that it has applied. Such an error is an instance of
Ambiguous as well as of its usual class, so test for Ambiguous first.

On the wire an error is a gRPC status code and etcd's text for it, because etcd's client libraries compare the texts.
Each class below has its code and text, and from_wire() finds the class for them. For any other text the code decides:
codes that show a refusal, such as INVALID_ARGUMENT, are Refused. RESOURCE_EXHAUSTED is Unavailable, except for a
message that is too large. All others are Ambiguous. Pure.
"""

from __future__ import annotations

from enum import IntEnum
from functools import cache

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
    """The base class of all failed requests. `code` and `text` are etcd's gRPC status code and message."""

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
    """The key is empty."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: key is not provided"


class KeyNotFound(Refused):
    """A put with `ignore_value` or `ignore_lease` names a key that does not exist."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: key not found"


class ValueProvided(Refused):
    """A put has both `ignore_value` and a value."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: value is provided"


class LeaseProvided(Refused):
    """A put has both `ignore_lease` and a lease."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: lease is provided"


class TooManyOps(Refused):
    """A transaction has more comparisons, or more operations in a branch, than --max-txn-ops (default 128) allows."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: too many operations in txn request"


class DuplicateKey(Refused):
    """One branch of a transaction puts a key twice, or both puts and deletes it."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: duplicate key given in txn request"


class InvalidSortOption(Refused):
    """The sort order or the sort target is unknown."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: invalid sort option"


class BadClientVersion(Refused):
    """An etcd client has sent an invalid API version. kvorum's own clients never get this error."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: invalid client api version"


class RequestTooLarge(Refused):
    """The request exceeds the server's --max-request-bytes, which is 1.5 MiB by default."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: request is too large"


class ExaminesTooMuch(Refused):
    """A write would read too much stored data. Split the transaction, or read outside of it."""

    code = Code.INVALID_ARGUMENT
    text = "kvorum: a write may compare, read or replace at most 256 MiB of stored data"


class ReturnsTooMuch(Refused):
    """The response of a write or transaction would be too large. Set a limit on the ranges, or leave out prev_kv."""

    code = Code.INVALID_ARGUMENT
    text = "kvorum: a write or transaction may return at most 64 MiB of stored data"


class CopiesTooMuch(Refused):
    """The puts with `ignore_value` would copy too much stored data. Split the transaction."""

    code = Code.INVALID_ARGUMENT
    text = "kvorum: a transaction may keep at most 16 MiB of values by ignore_value"


class Compacted(Refused):
    """The requested revision has been compacted.

    `compact_revision` is the oldest readable revision if a watch ended with this error, else 0.
    """

    code = Code.OUT_OF_RANGE
    text = "etcdserver: mvcc: required revision has been compacted"
    compact_revision = 0

    @property
    def compacted_revision(self) -> int:
        """python-etcd3's name for `compact_revision`."""
        return self.compact_revision


class FutureRevision(Refused):
    """The store has not reached this revision yet."""

    code = Code.OUT_OF_RANGE
    text = "etcdserver: mvcc: required revision is a future revision"


class LeaseNotFound(Refused):
    """The lease has expired, was revoked, or never existed."""

    code = Code.NOT_FOUND
    text = "etcdserver: requested lease not found"


class LeaseExists(Refused):
    """Another lease has this ID."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: lease already exists"


class LeaseTTLTooLarge(Refused):
    """The TTL is over 9,000,000,000 seconds."""

    code = Code.OUT_OF_RANGE
    text = "etcdserver: too large lease TTL"


class NotLeader(Refused):
    """Only the leader accepts this request, and the connected member is not the leader."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: not leader"


class BadLeaderTransferee(Refused):
    """The target of move_leader() is not a voting member."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: bad leader transferee"


class WrongDowngradeVersionFormat(Refused):
    """The target of a downgrade is not a version such as "3.5"."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: wrong downgrade target version format"


class InvalidDowngradeTargetVersion(Refused):
    """The cluster cannot be downgraded to this version."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: invalid downgrade target version"


class NoInflightDowngrade(Refused):
    """There is no downgrade to cancel."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: no inflight downgrade job"


class PeerURLExists(Refused):
    """Another member has this peer URL."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: Peer URLs already exists"


class MemberBadURLs(Refused):
    """A peer URL is invalid."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: given member URLs are invalid"


class MemberNotFound(Refused):
    """No member has this ID, or the member was removed."""

    code = Code.NOT_FOUND
    text = "etcdserver: member not found"


class MemberNotLearner(Refused):
    """The member to be promoted is already a voting member."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member"


class LearnerNotReady(Refused):
    """The learner's log is too far behind the leader's."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member which is in sync with leader"


class TooManyLearners(Refused):
    """The cluster already has as many learners as --max-learners allows."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: too many learner members in cluster"


class TooManyMembers(Refused):
    """The cluster has 40 members already. etcd has no such limit."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: too many members in cluster"


class NotEnoughStarted(Refused):
    """After the change, the started members would not form a quorum."""

    code = Code.UNKNOWN
    text = "etcdserver: re-configuration failed due to not enough started members"


class RootUserNotExist(Refused):
    """Authentication cannot be enabled until the user root exists."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: root user does not exist"


class RootRoleNotExist(Refused):
    """Authentication cannot be enabled until the user root has the role root."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: root user does not have root role"


class UserExists(Refused):
    """A user with this name already exists."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: user name already exists"


class UserEmpty(Refused):
    """The user name is empty, or a request has no token although authentication is enabled."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: user name is empty"


class UserNotFound(Refused):
    """No user has this name."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: user name not found"


class RoleExists(Refused):
    """A role with this name already exists."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: role name already exists"


class RoleNotFound(Refused):
    """No role has this name."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: role name not found"


class RoleEmpty(Refused):
    """The name of the role is empty."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: role name is empty"


class AuthFailed(Refused):
    """The user name or the password is wrong."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: authentication failed, invalid user ID or password"


class NoPasswordUser(AuthFailed):
    """The user was created without a password and cannot log in with one."""

    code = Code.UNKNOWN
    text = "auth: authentication failed, password was given for no password user"


class PermissionNotGiven(Refused):
    """The request to grant a permission does not contain one."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: permission not given"


class PermissionDenied(Refused):
    """The user's roles do not permit this request."""

    code = Code.PERMISSION_DENIED
    text = "etcdserver: permission denied"


class RoleNotGranted(Refused):
    """The user does not have this role."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: role is not granted to the user"


class PermissionNotGranted(Refused):
    """The role has no permission for exactly this range."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: permission is not granted to the role"


class AuthNotEnabled(Refused):
    """The request needs authentication to be enabled, and it is not."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: authentication is not enabled"


class InvalidAuthToken(Refused):
    """The token is unknown or has expired: log in again."""

    code = Code.UNAUTHENTICATED
    text = "etcdserver: invalid auth token"


class InvalidAuthManagement(Refused):
    """The change would lock everybody out, or the permission has no range."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: invalid auth management"


class AuthOldRevision(Refused):
    """Users, roles or permissions have changed since the token was checked: log in again."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: revision of auth store is old"


class Malformed(Refused):
    """The payload is not the method's protobuf message."""

    code = Code.INTERNAL
    text = "grpc: error unmarshalling request"


class Unimplemented(Refused):
    """The member does not know this method, for example because it runs an older release."""

    code = Code.UNIMPLEMENTED
    text = "unknown method"


class VersionMismatch(Refused):
    """The member does not support the client's version of the native protocol."""

    code = Code.FAILED_PRECONDITION
    text = "kvorum: protocol version not supported"


class Corrupt(Refused):
    """A CORRUPT alarm is active: members hold different data.

    The cluster refuses writes until the alarm is disarmed.
    """

    code = Code.DATA_LOSS
    text = "etcdserver: corrupt cluster"


class NoSpace(Unavailable):
    """A NOSPACE alarm is active. The error persists until an operator frees space and disarms the alarm.

    etcd may have applied the write, so there the error is also an instance of Ambiguous.
    """

    code = Code.RESOURCE_EXHAUSTED
    text = "etcdserver: mvcc: database space exceeded"


class TooManyRequests(Unavailable):
    """The member is overloaded, or the client has exceeded a limit. Retry after a delay."""

    code = Code.RESOURCE_EXHAUSTED
    text = "etcdserver: too many requests"


class NoLeader(Unavailable):
    """The member knows of no leader: an election is in progress, or the member cannot reach a quorum."""

    code = Code.UNAVAILABLE
    text = "etcdserver: no leader"


class Unhealthy(Unavailable):
    """Some members are disconnected, so a membership change could lose the quorum."""

    code = Code.UNAVAILABLE
    text = "etcdserver: unhealthy cluster"


class Unreachable(Unavailable):
    """Raised by the client: it could not connect to any endpoint, so the request was not sent."""

    code = Code.UNAVAILABLE
    text = "cannot connect to the cluster"


class WatchTimedOut(TimeoutError):
    """The watch saw no event within the caller's timeout."""


class TimedOut(Ambiguous):
    """The member could not complete the request within its own time limit."""

    code = Code.UNAVAILABLE
    text = "etcdserver: request timed out"


class TimedOutLeaderFailure(Ambiguous):
    """The request timed out at the member, possibly because the leader failed."""

    code = Code.UNAVAILABLE
    text = "etcdserver: request timed out, possibly due to previous leader failure"


class Stopped(Ambiguous):
    """The member stopped before it could respond."""

    code = Code.UNAVAILABLE
    text = "etcdserver: server stopped"


class ResponseLost(Ambiguous):
    """The write was applied, but its response was too large and was dropped.

    This happens if the response does not fit into the connection's buffer. It also replaces ReturnsTooMuch while the
    cluster has older members, which do not refuse such a write.
    """

    code = Code.INTERNAL
    text = "kvorum: the write was applied, but its response is too large to send"


class ResultNotKept(Ambiguous):
    """A write was sent again after a lost response, and the cluster no longer has the first attempt's result.

    The cluster keeps such results in the client's session, so that it applies each write only once.
    """

    code = Code.ABORTED
    text = "kvorum: the result of the write is no longer kept"


class SessionNotFound(Refused):
    """The client's session, which makes its writes exactly-once, has expired or was closed.

    Clients handle this by opening a new one.
    """

    code = Code.NOT_FOUND
    text = "kvorum: session not found"


class SessionsUnsupported(Refused):
    """A member runs a release without sessions, which make it safe to resend a write.

    Clients then send each write once.
    """

    code = Code.FAILED_PRECONDITION
    text = "kvorum: sessions need a newer release on every member"


class ChangesDropped(Refused):
    """A continuous backup has asked for changes that the cluster no longer has. The backup needs a new snapshot."""

    code = Code.OUT_OF_RANGE
    text = "kvorum: the changes after this position have been dropped"


class HistoryChanged(Refused):
    """A continuous backup has asked for the changes after a position that is not in this cluster's history.

    The position is from another cluster, or from before a restore or --force-new-cluster.
    """

    code = Code.FAILED_PRECONDITION
    text = "kvorum: the position belongs to another history"


class ChangesUnsupported(Refused):
    """A member runs a release without the change feed, from which a continuous backup reads."""

    code = Code.FAILED_PRECONDITION
    text = "kvorum: the change feed needs a newer release on every member"


class DeadlineExceeded(Ambiguous):
    """Raised by the client: the timeout passed after the request was sent."""

    code = Code.DEADLINE_EXCEEDED
    text = "context deadline exceeded"


class ConnectionLost(Ambiguous):
    """Raised by the client: the connection ended after the request was sent."""

    code = Code.UNAVAILABLE
    text = "connection lost before the answer came"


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
    """The subclasses of `base`, at any depth, that define their own text, by (code, text)."""
    classes: dict[tuple[int, str], type[KvorumError]] = {}
    for cls in base.__subclasses__():
        if "text" in vars(cls):
            classes[(cls.code, cls.text)] = cls
        classes |= _table(cls)
    return classes


READ_RETURNS_TOO_MUCH = "kvorum: a read-only transaction may return at most 256 MiB before its last range"
"""The text of ReturnsTooMuch for a read-only transaction, which has a limit of its own."""

NOT_ACCEPTED = "kvorum: the server or its proxy has not accepted the request"
"""The text of an Unavailable for a request that no node has seen."""

_BY_WIRE = _table(KvorumError) | {
    (ReturnsTooMuch.code, READ_RETURNS_TOO_MUCH): ReturnsTooMuch,
    (Unavailable.code, NOT_ACCEPTED): Unavailable,
}
_WITHOUT_OUR_METHODS = (Code.UNIMPLEMENTED, "unknown service kvorum.Node")
_TOO_LARGE_FOR_GRPC = "grpc: received message larger than max"
_NEEDS_KVORUM = "this call needs kvorum, but the server is etcd or a gRPC proxy"


def also_ambiguous(kind: type, text: str, code: Code) -> KvorumError:
    """An error that is both a `kind` and an Ambiguous, for a write that may have been applied despite the error."""
    return _ambiguous_subclass(kind)(text, code)


@cache
def _ambiguous_subclass(kind: type) -> type[KvorumError]:
    def reduce(error: KvorumError) -> tuple[object, ...]:  # pickle cannot find the subclass by its name
        return also_ambiguous, (kind, error.text, error.code), vars(error)

    return type(kind.__name__, (kind, Ambiguous), {"__reduce__": reduce})


def from_wire(code: int, text: str) -> KvorumError:
    """The exception for an error on the wire. An unknown code becomes Ambiguous, which is always safe."""
    cls = _BY_WIRE.get((code, text))
    if cls is not None:
        return cls(text)
    if (code, text) == _WITHOUT_OUR_METHODS:
        text = _NEEDS_KVORUM
    try:
        known = Code(code)
    except ValueError:
        known = Code.UNKNOWN
    if known in _DEFINITE:
        return Refused(text, known)
    if known is Code.RESOURCE_EXHAUSTED and text.startswith(_TOO_LARGE_FOR_GRPC):
        return RequestTooLarge(text, known)
    if known is Code.RESOURCE_EXHAUSTED:
        return Unavailable(text, known)
    return Ambiguous(text, known)
