"""Joins the publications that have waited for a client, so that a client that is behind does less work for each event.

A *publication* is a message in which a node broadcasts the events of a watched range, its *topic*. It is a HEAD and an
encoded WatchResponse. Concatenated, two responses decode as one that has the events of both and the second one's
header. A head's first revision is the one after the previous event, so no event is in two publications. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator

HEAD = struct.Struct("<16sQQ")
"""The head of a publication: the topic, and the first and the last revision that it covers."""
JOINED_BYTES = 64 << 10


def joined(frames: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the frames in order, merging adjacent ones of a topic if they have events and leave no gap."""
    run: list[bytes] = []
    run_topic = b""
    run_first = 0
    run_last = 0
    size = 0
    for frame in frames:
        topic, first, last = HEAD.unpack_from(frame) if len(frame) > HEAD.size else (b"", 0, 0)
        size += len(frame)
        # `run` has the frames to be merged. A frame joins it only if it has the same topic, continues its revisions
        # without a gap, and fits into JOINED_BYTES. A frame without events gets revision 0 above, and stays alone.
        if run and not (topic == run_topic and run_first < first <= run_last + 1 <= last and size <= JOINED_BYTES):
            yield _as_one(run, run_last)
            run = []
            size = len(frame)
        run.append(frame)
        run_topic = topic
        run_first = first
        run_last = last
    if run:
        yield _as_one(run, run_last)


def _as_one(run: list[bytes], last: int) -> bytes:
    if len(run) == 1:
        return run[0]
    topic, first, _ = HEAD.unpack_from(run[0])
    return b"".join([HEAD.pack(topic, first, last), *[frame[HEAD.size :] for frame in run]])
