"""Tells a member that lags from a cluster whose revision has gone back, as after a restore.

A watch is *in doubt* if a member has created it at a revision below one that the watch has seen. It stays open, because
usually the member catches up. A linearizable read that is sent afterwards decides: it returns at least every revision
that the cluster has ever shown, unless the cluster has lost them. Pure.
"""

from __future__ import annotations

from typing import NamedTuple, TypeGuard

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.hello import is_from_handshake
from kvorum.core.watch import Watch
from kvorum.errors import Code, KvorumError


class Check(NamedTuple):
    """One read that tests whether the cluster's revision has gone back.

    `seen` maps each watch in doubt to the highest revision that it had seen before the read.
    """

    seen: dict[Watch, int]

    def request(self, timeout: float) -> Request[pb.RangeResponse]:
        """The linearizable read. It is for a key of the first watch, so it needs no further permission."""
        key = next(iter(self.seen)).request.key or b"\0"
        return api.get_response(key, count_only=True, timeout=timeout)

    def verdicts(self, outcome: pb.RangeResponse | errors.Refused) -> dict[Watch, KvorumError | None]:
        """Map each watch that the read has decided to the error that ends it, or to None if it may go on.

        A refused read decides only the first watch, whose key it has read.
        """
        if isinstance(outcome, errors.Refused):
            return {next(iter(self.seen)): outcome}
        revision = outcome.header.revision
        return {watch: _gone_back(seen, revision) if revision < seen else None for watch, seen in self.seen.items()}


def is_verdict(error: KvorumError) -> TypeGuard[errors.Refused]:
    """Whether this error of a Check's read is final. Otherwise the read is repeated."""
    return isinstance(error, errors.Refused) and not is_from_handshake(error)


def _gone_back(seen: int, revision: int) -> KvorumError:
    text = f"kvorum: the cluster's revision has gone back from {seen} to {revision}, as after a restore"
    return errors.Refused(text, Code.FAILED_PRECONDITION)
