"""One watch: its request, its progress, and what its reader gets. kvorum.core.watch_channel carries it.

`Watch.next` is the first revision that has not been delivered. A node may split a large response into *fragments*. The
*backlog* is what has been delivered to the application's reader, and not read yet. A *broadcast* is a node's
publication of a range's events for all clients that watch it. A subscribed watch needs no stream of its own. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple, TypedDict

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.login import needs_login, renews
from kvorum.errors import Code, KvorumError
from kvorum.results import WatchResponse
from kvorum.txn import Key, to_bytes

__all__ = ["WatchOptions"]

BACKLOG_BYTES_MAX = 32 << 20
RESPONSE_BYTES = 512
"""The bytes that each response adds to a watch's backlog on top of its encoded size, for its Python objects."""
REFUSED_TOKENS_MAX = 30
"""The number of tokens in a row that may be refused before a watch fails. Each change of any user outdates a JWT, so
several can be refused. But a watch has no deadline, and must not stay silent for ever at a member that accepts none."""
_FILTERS = {"noput": pb.WatchCreateRequest.NOPUT, "nodelete": pb.WatchCreateRequest.NODELETE}


CLOSED = errors.Unreachable("the client was closed")
"""The sentinel that ends a watch when its client is closed. The reader's iteration stops normally, as after
cancel()."""


class WatchOptions(TypedDict, total=False):
    """The keyword arguments of the watch methods.

    Args:
      range_end: watch the range [key, range_end). The default is the single key.
      start_revision: the first revision to deliver. The default, 0, starts after the current revision.
      prev_kv: include the previous key-value pair in each event. The default is False.
      filters: "noput" omits puts, "nodelete" omits deletions. By default, nothing is omitted.
      progress_notify: while there are no events, periodically deliver an empty response with the current revision. The
        default is False.
    """

    range_end: Key | None
    start_revision: int | None
    prev_kv: bool
    filters: Iterable[str] | None
    progress_notify: bool


class State(Enum):
    WAITING = "waiting"
    OPENING = "opening"
    LIVE = "live"
    SUBSCRIBED = "subscribed"
    PAUSED = "paused"
    OVER = "over"


class Watch:
    """One watch: its request and its progress.

    Args:
      start_revision: the first revision to deliver. 0: from now on, which is when the node creates the watch.
      range_end: as in RangeRequest. None watches only `key`.
      filters: "noput" leaves out puts, "nodelete" leaves out deletions.
      progress_notify: without events, deliver an empty response with the current revision every 10 minutes.
    Raises:
      TypeError: key or range_end is neither str nor bytes.
      ValueError: start_revision is negative, a filter is unknown, or the range is empty.
    """

    __slots__ = (
        "_fragment_bytes",
        "_fragments",
        "_refused_tokens",
        "changed",
        "delivered_bytes",
        "next",
        "progress_requested",
        "read_bytes",
        "renewed",
        "request",
        "seen",
        "state",
        "stream",
        "tells_interruptions",
        "token",
        "topic",
    )

    def __init__(
        self,
        key: Key,
        range_end: Key | None = None,
        *,
        start_revision: int | None = 0,
        prev_kv: bool = False,
        filters: Iterable[str] | None = (),
        progress_notify: bool = False,
    ) -> None:
        start_revision = start_revision or 0
        if start_revision < 0:
            raise ValueError(f"start_revision must not be negative, not {start_revision}")
        names = list(filters or ())
        if unknown := [name for name in names if name not in _FILTERS]:
            raise ValueError(f"a filter is one of {', '.join(_FILTERS)}, not {unknown[0]!r}")
        self.request = pb.WatchCreateRequest(
            key=to_bytes(key),
            range_end=b"" if range_end is None else to_bytes(range_end),
            prev_kv=prev_kv,
            filters=[_FILTERS[name] for name in names],
            progress_notify=progress_notify,
            fragment=True,
        )
        if self.request.range_end not in (b"", b"\0") and self.request.range_end <= self.request.key:
            raise ValueError("the range to watch is empty: its end is not after its start")
        self.next = start_revision
        self.changed = 0
        """The revision of the last event that a stream has delivered. It is set before `next`, for other threads."""
        self.seen = 0
        """The highest revision that the cluster has shown to this watch."""
        self.state = State.WAITING
        self.stream = 0
        self.tells_interruptions = False
        """Whether the reader gets an empty response with revision 0 whenever a live stream is lost."""
        self.topic = b""
        self.progress_requested = False
        self.renewed = False  # its last request was refused because of the token
        self.token = b""  # the token of its last request
        self._refused_tokens: tuple[bytes, ...] = ()  # the tokens refused in a row, while `renewed` holds
        self.delivered_bytes = 0
        self.read_bytes = 0
        """How much of `delivered_bytes` the reader has read. The reader updates it."""
        self._fragments: list[pb.Event] = []
        self._fragment_bytes = 0

    @property
    def is_slow(self) -> bool:
        """Whether the reader is too far behind."""
        return self.delivered_bytes - self.read_bytes > BACKLOG_BYTES_MAX

    def create(self, *, broadcast: bool) -> bytes:
        """The encoded request that creates the watch from the revision `next`. Any buffered fragments are discarded.

        With `broadcast`, it asks the node to also name the topic on which it publishes these events for all clients.
        A watch with `progress_notify` never does.
        """
        self.drop_fragments()
        self.request.broadcast = broadcast and not self.request.progress_notify
        self.request.start_revision = self.next
        return pb.WatchRequest(create_request=self.request).SerializeToString()

    def survives(self, error: KvorumError, *, can_log_in: bool) -> bool:
        """Whether to create the watch again after a node has refused it, which only helps for an outdated token.

        This records the refused token. The watch fails if one is refused twice, or REFUSED_TOKENS_MAX in a row.
        `can_log_in` says whether the client has a user. Without one, only AuthOldRevision is worth another attempt.
        """
        if not can_log_in:  # a certificate or a key names the user
            return isinstance(error, errors.AuthOldRevision)
        if not renews(error, self.token):  # a new token would not help
            return False
        if not needs_login(error, self.token):  # the token is still valid, so the request is just repeated
            return True
        if not self.renewed:  # the first refusal since a node has created the watch
            self._refused_tokens = ()
        self.renewed = True
        if self.token in self._refused_tokens:
            return False
        self._refused_tokens += (self.token,)
        return len(self._refused_tokens) < REFUSED_TOKENS_MAX

    def drop_fragments(self) -> None:
        """Discard the fragments of an incomplete response. A new stream or a broadcast will repeat their events."""
        self._fragments.clear()
        self._fragment_bytes = 0

    def take(self, response: pb.WatchResponse, size: int) -> tuple[WatchResponse, int] | None:
        """Process a response of `size` bytes, and advance `next`. Returns the response for the reader, and its size.

        A fragment is only buffered, and the result is None. The last one returns the events and the size of all.
        """
        if response.fragment:
            self._fragments += response.events
            self._fragment_bytes += size
            return None
        header = response.header
        events = response.events
        self.seen = max(self.seen, header.revision)
        if self._fragments:
            whole = WatchResponse(header, [*self._fragments, *events]), size + self._fragment_bytes
            self.changed = (events or self._fragments)[-1].kv.mod_revision
            self.next = self.changed + 1
            self.drop_fragments()
            return whole
        if events:
            self.changed = events[-1].kv.mod_revision
            self.next = self.changed + 1
            return WatchResponse(header, events), size
        if not response.HasField("all_streams"):  # the gRPC bridge marks progress that may have overtaken events
            self.progress(header.revision)
        return WatchResponse(header, ()), size

    def progress(self, revision: int) -> None:
        """Record that everything up to `revision` has been delivered."""
        self.next = max(self.next, revision + 1)
        self.seen = max(self.seen, revision)


class Delivery(NamedTuple):
    """An item for a watch's reader. `what` is a response, None each time a node has created the watch, or the error
    that ends the watch. `size` is what it adds to the backlog, in bytes."""

    watch: Watch
    what: WatchResponse | KvorumError | None
    size: int


def without_fragments(create: bytes) -> bytes:
    """Turn off fragments in an encoded request of Watch.create(), for etcd.

    etcd's sendFragments() takes quadratic time in the number of events, and meanwhile etcd serves no other watch of the
    stream.
    """
    request = pb.WatchRequest.FromString(create)
    request.create_request.fragment = False
    return request.SerializeToString()


def cancel_error(response: pb.WatchResponse) -> KvorumError:
    """The error for a canceled watch, from `compact_revision` or `cancel_reason`, which etcd's clientv3 reads too."""
    error = _reason(response)
    error.response = response
    return error


_RPC_ERROR = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)
_CODES = {code.name.replace("_", "").lower(): code for code in Code}


def _reason(response: pb.WatchResponse) -> KvorumError:
    if response.compact_revision or response.cancel_reason == errors.Compacted.text:
        compacted = errors.Compacted()
        compacted.compact_revision = response.compact_revision
        return compacted
    reason = response.cancel_reason or "etcdserver: watch canceled"
    if found := _RPC_ERROR.fullmatch(reason):  # Go's text form of a gRPC error
        error = errors.from_wire(_CODES.get(found[1].lower(), Code.CANCELLED), found[2])
        return error if isinstance(error, errors.Refused) else errors.Refused(error.text, error.code)
    return errors.Refused(reason, Code.CANCELLED)
