"""Logs the requests that took longer than --warning-unary-request-duration.

    slow request: Put key="pods/a" took 412 ms, request 53 bytes, response 28 bytes, grpc client 10.0.0.7 user="ada": OK

Of a request only the start of its first key is logged, so never a value, a password or a token.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.ipc.origins import Origin
from cluster.runtime import log
from kvorum._shared import varint
from kvorum._shared.printable import printable
from kvorum.errors import Code
from kvorum.wire import METHODS, Method
from native.call_tracker import SlowCall

LINES_MAX = 10
"""The most slow requests that are logged in PERIOD_SECONDS. One more line at the period's end counts the others."""
PERIOD_SECONDS = 10.0
KEY_BYTES_MAX = 64
USER_BYTES_MAX = 64
_FIXED_TEXTS = (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED)
"""The errors whose text is logged. Others can quote the request."""
_VARINT = 0
_LENGTH_DELIMITED = 2


class SlowLog:
    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._period_ends = float("-inf")
        self._logged = 0
        self._omitted = 0

    def add(self, call: SlowCall, origin: Origin, user: str) -> None:
        self._begin_period()
        if self._logged < LINES_MAX:
            self._logged += 1
            log.warn(describe(call, origin, user))
        else:
            self._omitted += 1

    def omit(self, count: int) -> None:
        """Count slow requests whose details were not kept."""
        self._begin_period()
        self._omitted += count

    def tick(self) -> None:
        if self._omitted and self._clock() >= self._period_ends:
            log.warn(f"slow requests: {self._omitted} more in the last {PERIOD_SECONDS:.0f} s were not logged")
            self._omitted = 0

    def _begin_period(self) -> None:
        now = self._clock()
        if now >= self._period_ends:
            self.tick()
            self._period_ends = now + PERIOD_SECONDS
            self._logged = 0


def describe(call: SlowCall, origin: Origin, user: str) -> str:
    shape = METHODS[Method(call.method)]
    key, complete = first_key(shape.request.DESCRIPTOR, call.request)
    what = shape.path.rpartition("/")[2]
    if key:
        # A key that was captured only in part gets a limit below its length, so that it is shown as truncated.
        what += f" key={_quoted(key, KEY_BYTES_MAX if complete else min(KEY_BYTES_MAX, len(key) - 1))}"
    who = f"{origin.via} client {origin.address}"
    if user:
        who += f" user={_quoted(user.encode(errors='backslashreplace'), USER_BYTES_MAX)}"
    outcome = Code(call.code).name
    if call.code in _FIXED_TEXTS:
        outcome += f" ({printable(call.error)})"
    sizes = f"request {call.request_bytes} bytes, response {call.response_bytes} bytes"
    return f"slow request: {what} took {1000 * call.seconds:.0f} ms, {sizes}, {who}: {outcome}"


def _quoted(raw: bytes, limit: int) -> str:
    return '"' + printable(raw, limit).replace('"', '\\"') + '"'


def first_key(descriptor: Any, head: bytes) -> tuple[bytes, bool]:
    """Find the first key in `head`, the first bytes of an encoded message. Returns the key (b"" if there is none), and
    whether it is complete.

    `head` may hold arbitrary bytes. protobuf's parser cannot be used, because it rejects a truncated message.
    """
    at = 0
    while at < len(head):
        try:
            tag, at = varint.read(head, at)  # the low 3 bits are the wire type, and the rest is the field's number
            number, at = varint.read(head, at)  # the value of a varint field, or else the length of the content
        except ValueError:  # `head` ends here, or is not protobuf
            break
        if tag & 7 == _VARINT:
            continue
        if tag & 7 != _LENGTH_DELIMITED:
            break
        field = next((each for each in descriptor.fields if each.number == tag >> 3), None)
        content = head[at : at + number]
        at = at + number
        if field is not None and field.name in ("key", "prefix") and field.type == field.TYPE_BYTES:
            return content, len(content) == number
        if field is not None and field.message_type is not None:
            key, complete = first_key(field.message_type, content)
            if key:
                return key, complete
    return b"", True
