"""What applying an entry (storage.state.write_txn) or reading the store returns. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.mvcc.reads import Steps


@dataclass(init=False, slots=True, unsafe_hash=True)
class Result:
    """The result of one request. If `status` is 0, `body` is the response message without its header (field 1), and
    `revision` is the revision for that header. Otherwise `status` is the gRPC code and `body` is the error text."""

    status: int
    revision: int
    body: bytes
    steps: Steps[bytes] | None
    """A generator that builds the body of a write's long response after the commit, or None if the body is complete.
    Keyspace.finish runs it."""
    parts: list[bytes] | None
    """The body in pieces, if joining them would take too long, and otherwise None; see Keyspace.read."""

    def __init__(
        self,
        status: int,
        revision: int,
        body: bytes,
        steps: Steps[bytes] | None = None,
        parts: list[bytes] | None = None,
    ) -> None:
        self.status = status
        self.revision = revision
        self.body = body
        self.steps = steps
        self.parts = parts


class RecordedError(Result):
    """An error that is the final result of a write in a client session: no retry can be applied."""

    __slots__ = ()


@dataclass(init=False, slots=True, unsafe_hash=True)
class Outcome:
    """The result of applying one entry.

    skipped: the entry was a duplicate, or a later proposal of the same member was applied first. It has no results.
    results: one per request, in order. They can be missing if the caller did not ask for them, and there are none for a
      no-op or malformed entry.
    rest: a batch of the requests that were not applied because the entry reached its cost limit."""

    skipped: bool
    results: list[Result]
    rest: bytes

    def __init__(self, skipped: bool, results: list[Result], rest: bytes = b"") -> None:
        self.skipped = skipped
        self.results = results
        self.rest = rest


class Check(NamedTuple):
    """An applied HashCheck request, a message of the check for corruption between members. It has the `member` that
    proposed it, and the store's `revision` when it was applied. Applying it changes nothing in the store."""

    member: int
    revision: int
    check: pb.HashCheck


class Token(NamedTuple):
    """Auth token of `user`. A password change invalidates it."""

    token: str
    user: str
    password: bytes


def error_result(error: errors.KvorumError, revision: int) -> Result:
    return Result(int(error.code), revision, error.text.encode())
