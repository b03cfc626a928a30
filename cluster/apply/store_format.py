"""Tells the operator which releases read the store: in the log, and in Status for kvorum/_shared/overview/way_back.py.

    kvorum_oldest_reader{now,eventually}    the oldest release that reads the store, and the oldest that will once no
                                            member holds the format back
    kvorum_compatible_with{release}         only with that setting

A member with --compatible-with can get newer data while it runs, for example when it joins a cluster. It then keeps
serving, because the quorum may need it, and reports the conflict.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.config import compatibility
from cluster.runtime import log
from storage import formats


def facts(format: int, compatible_with: str) -> Iterator[tuple[str, float]]:
    now = compatibility.oldest_reader(format)
    eventually = compatibility.oldest_reader(max(formats.STORES))
    yield f'kvorum_oldest_reader{{now="{now}",eventually="{eventually}"}}', 1.0
    if compatible_with:
        yield f'kvorum_compatible_with{{release="{compatible_with}"}}', 1.0


class FormatLog:
    """Logs the store's format at the start and whenever it changes, with the oldest release that can read it.

    The format at the start can be new too, because the apply process restarts after it has installed a peer's snapshot.
    """

    def __init__(self, compatible_with: str) -> None:
        self._compatible_with = compatible_with
        self._format = 0

    def observe(self, format: int) -> None:
        if format == self._format:
            return
        what = f"has changed from format {self._format} to {format}" if self._format else f"has format {format}"
        log.info(f"the store {what}, which kvorum {compatibility.oldest_reader(format)} and later can read")
        if conflict := compatibility.conflict(self._compatible_with, format):
            log.error(f"this member will refuse its next start. {conflict}")
        self._format = format
