"""Asks the cluster which revision it had at a time.

A function that returns `Steps` is a generator. It yields each request, and the client that runs it sends back the
response or throws the error into it (kvorum._client.steps).
"""

from __future__ import annotations

import time
from collections.abc import Callable

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum._shared import durations
from kvorum.core import changes
from kvorum.undo.reading import newest
from kvorum.undo.results import UndoError

SKEW_SECONDS = 3.0
"""The largest difference between the cluster's clock and this machine's that causes no warning."""
EMPTY_REVISION = 1
"""The revision of a cluster before its first write."""


class UnknownTime(UndoError):
    """The cluster has no record of the time, but an archive may."""


def revision_at(seconds: float, flag: str, warn: Callable[[str], None], *, has_archive: bool = True) -> Steps[int]:
    """The last revision at or before the Unix time `seconds`. Calls `warn` if a clock seems to be wrong.

    `flag` and `has_archive` only shape the advice in errors: the flag that takes a revision instead of a time, and
    whether the command has --archive.

    Raises:
      UnknownTime: the cluster has no record of that time.
      UndoError: a wrong clock has made the revision uncertain.
    """
    advice = f"give a revision ({flag})"
    if has_archive:
        advice += ", or an archive that covers the time (--archive)"
    sent = time.time()
    try:
        found: pb.RevisionTimeResponse = yield changes.locate_time(seconds)
    except errors.Refused as error:
        if error.code != errors.Code.UNIMPLEMENTED:
            raise
        raise UnknownTime(f"cannot look up the revision of a time ({error.text}): {advice}") from None
    # The cluster has read its clock between `sent` and now, so only a reading outside that span shows a skew.
    ahead = found.now_ms / 1000 - time.time()
    behind = sent - found.now_ms / 1000
    if found.now_ms and max(ahead, behind) > SKEW_SECONDS:
        skew = f"{durations.show(max(ahead, behind))} {'ahead of' if ahead > 0 else 'behind'}"
        warn(f"the cluster's clock is {skew} this machine's, and the times of its revisions may be wrong by as much")
    if found.latest_revision:  # set only if the cluster can give no more than bounds
        first = f"revision {found.earliest_revision}" if found.earliest_revision else "an unknown revision"
        raise UndoError(
            f"the time is uncertain, because a clock was wrong: it is between {first} and revision "
            f"{found.latest_revision}. Give a revision ({flag})"
        )
    if not found.revision:
        raise UnknownTime(
            "the cluster does not know which revision it had at that time, which is before its oldest record or its "
            f"last restore: {advice}"
        )
    if found.overruled:
        warn(f"a clock was wrong at other revisions, whose times were ignored: check that {found.revision} is the one")
    return int(found.revision)


def is_before_first_write(seconds: float, key: bytes) -> Steps[bool]:
    """Whether the cluster is known to have had no write until this time. `key` is one that the user may read.

    A cluster knows the time of its first write only if it began empty. A restored one may have had keys at any time.
    """
    if (yield from newest(key)).revision == EMPTY_REVISION:
        return True
    first_write = yield from time_of(EMPTY_REVISION + 1)
    return first_write is not None and seconds < first_write


def time_of(revision: int) -> Steps[float | None]:
    """The time at which a revision was written, or None if the cluster has no record of it."""
    try:
        found: list[float | None] = yield changes.revision_times([revision])
    except errors.Refused as error:
        if error.code != errors.Code.UNIMPLEMENTED:
            raise
        return None
    return found[0]
