"""The exceptions of python-etcd3. Each name stands for the nearest class of kvorum.errors."""

from kvorum import errors

__all__ = [
    "ConnectionFailedError",
    "ConnectionTimeoutError",
    "Etcd3Exception",
    "InternalServerError",
    "PreconditionFailedError",
    "RevisionCompactedError",
    "WatchTimedOut",
]

ConnectionFailedError = errors.Unavailable
ConnectionTimeoutError = errors.Ambiguous
Etcd3Exception = errors.KvorumError
InternalServerError = errors.Ambiguous
PreconditionFailedError = errors.Refused
RevisionCompactedError = errors.Compacted
WatchTimedOut = errors.WatchTimedOut
