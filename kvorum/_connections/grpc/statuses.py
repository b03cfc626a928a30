"""The errors with which a gRPC call can end, also if a proxy ends it and gives no gRPC status.

gRPC's tables map HTTP statuses and RST_STREAM codes to its own codes. Here a code also says whether a write can have
been applied (kvorum.errors), and only UNAVAILABLE makes the client retry a read. So all that an outage behind a proxy
can cause is UNAVAILABLE and ambiguous: a status of 500 or more, a response without trailers, and every RST_STREAM.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import unquote

from h2.errors import ErrorCodes

from kvorum import errors
from kvorum.errors import Code

Headers = Mapping[bytes, bytes]

NOT_GRPC = "kvorum: the response is not gRPC"

_HTTP_CODES = {
    400: Code.INTERNAL,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    408: Code.UNAVAILABLE,
    429: Code.UNAVAILABLE,
}
_PHRASES = {status.value: status.phrase for status in HTTPStatus}
_DIGITS_MAX = 9


class Unprocessed(errors.Unavailable):
    """The server has certainly not seen the request, so even a write may be sent again."""

    text = errors.NOT_ACCEPTED


class RefusedStream(errors.Ambiguous):
    """A call that was reset with REFUSED_STREAM, and may have been applied nevertheless.

    RFC 9113 promises that such a request was not processed. But HAProxy also refuses a stream if the server closes its
    connection without a response, and the server may have applied the request before.
    """

    text = "kvorum: the server or its proxy has reset the call (REFUSED_STREAM)"


def is_grpc(headers: Headers) -> bool:
    """Whether the first headers of a response show that it is gRPC: HTTP status 200, and gRPC's content type."""
    media_type = headers.get(b"content-type", b"").lower().partition(b";")[0].partition(b"+")[0].strip()
    return headers.get(b":status") == b"200" and media_type == b"application/grpc"


def error_of(headers: Headers) -> errors.KvorumError | None:
    """The error of a call, from its headers and trailers together, or None if it has succeeded."""
    status = headers.get(b"grpc-status")
    if status is not None and status != b"0":
        code = _number(status) or Code.UNKNOWN
        message = unquote(headers.get(b"grpc-message", b""))
        return errors.from_wire(code, message or f"kvorum: the call has failed with gRPC status {code}")
    if not is_grpc(headers):
        return _http_error(headers)
    return None if status else errors.Ambiguous("kvorum: the response has ended without a gRPC status")


def is_unsendable(error: errors.KvorumError) -> bool:
    """Whether the error means that a response was larger than the server may send.

    An overloaded server uses the same code, so this looks for grpc-go's text.
    """
    return error.code is Code.RESOURCE_EXHAUSTED and "trying to send message larger than max" in error.text


def reset_error(code: int) -> errors.KvorumError:
    if code == ErrorCodes.REFUSED_STREAM:
        return RefusedStream()
    return errors.Ambiguous(f"kvorum: the server or its proxy has reset the call ({name_of(code)})")


def name_of(code: int) -> str:
    """The name of an error code of HTTP/2."""
    try:
        return ErrorCodes(code).name
    except ValueError:
        return f"HTTP/2 error {code}"


def _http_error(headers: Headers) -> errors.KvorumError:
    status = _number(headers.get(b":status", b""))
    details = f"HTTP status {status} {_PHRASES.get(status, '')}".rstrip()
    if status == 200:
        details += f", content type {headers.get(b'content-type', b'').decode('latin-1')!r}"
    code = Code.UNAVAILABLE if status >= 500 else _HTTP_CODES.get(status, Code.UNKNOWN)
    return errors.from_wire(code, f"{NOT_GRPC} ({details})")


def _number(value: bytes) -> int:
    """The decimal number in a header's value, or 0 if the value is malformed."""
    return int(value) if value.isdigit() and len(value) <= _DIGITS_MAX else 0
