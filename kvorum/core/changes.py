"""The request builders for the change feed and the times of revisions. They follow the rules of kvorum.core.api."""

from __future__ import annotations

from collections.abc import Iterable

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.wire import Method

__all__ = ["changes", "revision_at", "revision_times"]


def changes(
    position: pb.ChangePosition | None = None, *, max_bytes: int = 0, timeout: float | None = None
) -> Request[pb.ChangesResponse]:
    """The next changes after `position`, for a backup. Without a position, only the current position.

    The response has up to about `max_bytes` of changes, and the position for the next call. `max_bytes` is capped at
    1 MiB, and 0 means 1 MiB.

    Raises:
      ChangesDropped: the cluster no longer has the changes.
      HistoryChanged: the position belongs to another cluster, or this one was restored or started with
        --force-new-cluster.
      ChangesUnsupported: another member runs an older release.
      Refused: with the code UNIMPLEMENTED, if the connected member runs an older release.
    """
    request = pb.ChangesRequest(position=position, max_bytes=max_bytes).SerializeToString()
    return Request(Method.CHANGES, request, pb.ChangesResponse.FromString, True, timeout)


def revision_times(revisions: Iterable[int], *, timeout: float | None = None) -> Request[list[float | None]]:
    """The approximate Unix time of each of up to 10,000 revisions, in seconds, or None if it is unknown.

    Raises:
      Refused: with the code UNIMPLEMENTED, if the member runs an older release.
    """

    def read(reply: bytes) -> list[float | None]:
        return [time / 1000 if time else None for time in pb.RevisionTimeResponse.FromString(reply).times_ms]

    request = pb.RevisionTimeRequest(revisions=revisions).SerializeToString()
    return Request(Method.REVISION_TIME, request, read, True, timeout)


def revision_at(time: float, *, timeout: float | None = None) -> Request[int | None]:
    """The last revision that was made at or before a Unix time in seconds, or None if that is unknown, or uncertain
    because a clock was wrong. It is also None for a time before the cluster's first write.

    Raises:
      Refused: with the code UNIMPLEMENTED, if the member runs an older release.
    """

    def read(reply: bytes) -> int | None:
        return pb.RevisionTimeResponse.FromString(reply).revision or None

    return Request(Method.REVISION_TIME, _time_request(time), read, True, timeout)


def locate_time(time: float, *, timeout: float | None = None) -> Request[pb.RevisionTimeResponse]:
    """Find the revision at a Unix time as revision_at() does, and return the whole RevisionTimeResponse.

    The response also says how certain the revision is.
    """
    return Request(Method.REVISION_TIME, _time_request(time), pb.RevisionTimeResponse.FromString, True, timeout)


def _time_request(time: float) -> bytes:
    return pb.RevisionTimeRequest(time_ms=int(time * 1000)).SerializeToString()
