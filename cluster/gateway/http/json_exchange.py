"""One call or stream of the JSON API, from its request to its response. Each is a job (cluster/gateway/jobs.py).

    the body ──▶ decoded in steps ──▶ the Dispatcher ──▶ json_output.py

An error has the HTTP status that corresponds to its gRPC code, and etcd 3.6's body
{"code":N,"message":"...","details":[]}. The text is repeated in "error", where clients written for etcd 3.5 and earlier
read it. In a stream, the error is the last line and has the fields of both versions. Undocumented error texts follow
etcd 3.5.1.

As in etcd, a stream ignores all input after the first invalid message, but keeps sending responses. If the client
disconnects, its stream ends and its read is cancelled. A write that was already dispatched still runs.

A *job* is work that the gateway does in short steps, between those of other jobs.
"""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from itertools import islice

from google.protobuf.message import Message

from cluster.gateway.dispatcher import Dispatcher
from cluster.gateway.http.handlers import ResponseWriter
from cluster.gateway.http.json_codec import BadJson, JsonSplitter, filling, message_of, quoted
from cluster.gateway.http.json_headers import DEADLINE_EXCEEDED, Deadlines, Metadata
from cluster.gateway.http.json_output import Lines, Output, memory_of
from cluster.gateway.local_calls import LOCAL, STREAMS
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Method
from native import edge

SMALL_VALUES_MAX = 1_000
"""The most JSON values in a *small* message, which is decoded in one step, in a millisecond or two.

A transaction of 128 puts is small. Common requests should be: those that need several steps are decoded side by side,
and then all reach apply in one burst. Each message of a stream must be small. A meaningful one has about ten values.
"""
STEP_VALUES = 256
"""How many JSON values of a larger request one step decodes."""
NUMBERS = {shape.path: int(number) for number, shape in wire.METHODS.items()}
NUMBERS |= {local.path: number for number, local in LOCAL.items()}

_STATUS: dict[int, int] = {
    Code.OK: 200,
    Code.CANCELLED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}


def status_of(code: int) -> int:
    return _STATUS.get(code, 500)


def error_text(code: int, text: str) -> bytes:
    message = quoted(text)
    return f'{{"error":{message},"code":{code},"message":{message},"details":[]}}'.encode()


def error_line(code: int, text: str) -> bytes:
    """Encode an error as the last line of a stream."""
    status = status_of(code)
    message = quoted(text)
    phrase = "" if status == 499 else HTTPStatus(status).phrase
    old = f'"grpc_code":{code},"http_code":{status},"message":{message},"http_status":"{phrase}"'
    return f'{{"error":{{{old},"code":{code},"details":[]}}}}\n'.encode()


def _response_of(path: str) -> type[Message]:
    """The response class of a method. Responses that contain only a header share HeaderResponse."""
    name = path.rpartition("/")[2]
    same = {"Observe": "Leader", "Compact": "Compaction", "Campaign": "Campaign"}.get(name, name)
    found: type[Message] = getattr(pb, f"{same}Response", pb.HeaderResponse)
    return found


def _is_small(text: bytes) -> bool:
    """Whether a message has at most SMALL_VALUES_MAX values. Its commas approximate their number, without parsing."""
    at = -1
    for _ in range(SMALL_VALUES_MAX + 1):  # `count` would take a millisecond for each megabyte of a large value
        at = text.find(b",", at + 1)
        if at < 0:
            return True
    return False


def _too_large(size: int, size_max: int) -> str:
    return f"grpc: received message larger than max ({size} vs. {size_max})"


class Context:
    """The state and the limits that all JSON calls share.

    message_max: the size limit of a request as protobuf. Its JSON form, with base64 and field names, can be twice that.
    """

    def __init__(self, dispatcher: Dispatcher, message_max: int) -> None:
        self.dispatcher = dispatcher
        self.message_max = message_max
        self.body_max = 2 * message_max
        self.deadlines = Deadlines()
        self.lines = Lines(dispatcher.backlogs)


class _Exchange:
    """The base of Unary and Stream: a JSON call's deadline, its cancellation and the output of its responses."""

    def __init__(self, context: Context, response: ResponseWriter, path: str, metadata: Metadata, id: int) -> None:
        self._context = context
        self._dispatcher = context.dispatcher
        self._response = response
        self._path = path
        self._metadata = metadata
        self.connection = id >> 32 << 32
        self._method = NUMBERS[path]
        self._kind = _response_of(path) if self._method in LOCAL else wire.METHODS[Method(self._method)].response
        self._deadline = context.deadlines.add(self, metadata.ticks)
        self._due_time = self._dispatcher.json_calls.due_time(metadata.timeout_seconds)
        self.job = self._dispatcher.jobs.new(id, self._step)
        self._output: Output | None = Output(
            self._dispatcher.jobs, self.job, self.connection, context.lines, response, self._pause
        )
        self._id = 0  # the call's id at the dispatcher; 0 before it begins and after its last response
        self._ended = False  # there will be no further response
        self._held = 0  # the memory charged for a unary response

    def _step(self) -> bool:
        return self._output is not None and self._output.step()

    def _pause(self, paused: bool) -> None:
        if self._id:
            self._dispatcher.on_blocked(self._id, paused)

    def blocked(self, blocked: bool) -> None:
        if self._output is not None:
            self._output.set_blocked(blocked)

    def on_disconnect(self) -> None:
        self._dispatcher.json_calls.abandon(self._id, self._due_time)
        self._cancel()
        self._release()

    def on_stop(self) -> None:
        if not (self._id or self._ended):
            self._on_response(edge.END, errors.Stopped.code, errors.Stopped.text.encode())

    def on_deadline(self) -> None:
        self._dispatcher.json_calls.time_out(self._id)
        self._cancel()
        self._on_response(edge.END, Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED)

    def _cancel(self) -> None:
        id = self._id
        self._id = 0
        if id:
            self._dispatcher.close_json_call(id)
        self._end()

    def _end(self) -> None:
        self._id = 0
        self._ended = True
        self._context.deadlines.remove(self, self._deadline)

    def _release(self) -> None:
        if self._output is not None:
            self._output.drop()
            self._output = None  # breaks a reference cycle: the output refers to this object
            self.job.end()
            self._hold(0)

    def _hold(self, size: int) -> None:
        """Charge `size` bytes for this call to the connection's backlog, in place of the previous charge."""
        self._dispatcher.backlogs.add_json(self.connection, size - self._held)
        self._held = size

    def _refuse(self, status: int, body: bytes) -> None:
        self._end()
        self._release()
        self._response.respond(status, body)

    def _on_response(self, kind: int, status: int, body: bytes) -> None:
        """Queue a message of a streaming response, or end the stream.

        `kind` is edge.SEND for a message, REPLY for a last message, or END for the end without one. `body` is the
        message, or the error text if the gRPC code `status` is not 0.
        """
        output = self._output
        assert output is not None
        if kind != edge.END and not status:
            output.add_line(body, self._kind)
        if kind == edge.SEND:
            return
        line = error_line(status, body.decode("utf-8", "replace")) if status else b""
        # Before the response has begun, an error can still set the HTTP status. Later it is the last line.
        if status and not output.streaming:
            self._refuse(status_of(status), line)
            return
        self._end()
        if not output.streaming:
            self._response.start()
        output.end(lambda: self._finish(line))

    def _finish(self, line: bytes) -> None:
        self._release()
        self._response.chunk(line)
        self._response.finish()


class Unary(_Exchange):
    """A call with a single request message and a unary or streaming response."""

    endless = False

    def __init__(self, context: Context, response: ResponseWriter, path: str, metadata: Metadata, id: int) -> None:
        super().__init__(context, response, path, metadata, id)
        self._body = bytearray()
        self._decoding: tuple[Message, Iterator[None]] | None = None
        self._step_values = STEP_VALUES

    def __len__(self) -> int:
        return len(self._body)

    def data(self, chunk: bytes) -> None:
        if self._ended:
            return
        self._body += chunk
        if len(self._body) > self._context.body_max:
            self._fail(Code.RESOURCE_EXHAUSTED, _too_large(self._context.body_max + 1, self._context.body_max))

    def end(self) -> None:
        if not self._ended:
            method = self._method
            request = (LOCAL[method].request if method in LOCAL else wire.METHODS[Method(method)].request)()
            text = bytes(self._body)
            self._decoding = request, filling(request, text)
            if _is_small(text):
                self._step_values = SMALL_VALUES_MAX
            self._body.clear()
            self.job.wake()

    def _step(self) -> bool:
        """Decode the next values of the request, and dispatch the call when it is complete.

        Later steps write the response. Returns whether the job can continue at once.
        """
        if self._decoding is None:
            return super()._step()
        request, steps = self._decoding
        try:
            if len([*islice(steps, self._step_values)]) == self._step_values:
                return True
        except BadJson as error:
            self._fail(Code.INVALID_ARGUMENT, str(error))
            return False
        self._decoding = None
        payload = request.SerializeToString()
        if len(payload) > self._context.message_max:
            self._fail(Code.RESOURCE_EXHAUSTED, _too_large(len(payload), self._context.message_max))
        else:
            self._id = self._dispatcher.open_json_call(self._on_response, self.connection)
            self._dispatcher.on_call(self._id, self._method, payload, self._metadata.flags, self._metadata.token)
        return False

    def _on_response(self, kind: int, status: int, body: bytes) -> None:
        if self._path in STREAMS:
            super()._on_response(kind, status, body)
        elif kind == edge.PART:
            self._hold(memory_of(status))  # a large response is announced, and `status` is its size
        elif status:
            self._fail(status, body.decode("utf-8", "replace"))
        elif self._output is not None:
            self._end()
            self._output.add_body(body, self._kind, self._hold)
            self._output.end(self._release)

    def _fail(self, code: int, text: str) -> None:
        self._refuse(status_of(code), error_text(code, text))

    def _end(self) -> None:
        super()._end()
        self._body.clear()
        self._decoding = None


class Stream(_Exchange):
    """A bidirectional JSON stream (Watch, LeaseKeepAlive).

    It starts at the first message, or at the end of an empty body.
    """

    endless = True

    def __init__(self, context: Context, response: ResponseWriter, path: str, metadata: Metadata, id: int) -> None:
        super().__init__(context, response, path, metadata, id)
        self._splitter = JsonSplitter()
        self._ignore_input = False

    def __len__(self) -> int:
        return len(self._splitter)

    def data(self, chunk: bytes) -> None:
        if self._ignore_input or self._ended:
            return
        kind = wire.METHODS[Method(self._method)].request
        context = self._context
        try:
            for text in self._splitter.feed(chunk):
                if not _is_small(text):
                    raise errors.Refused("json: too many values", Code.INVALID_ARGUMENT)
                payload = message_of(text, kind).SerializeToString()
                if len(payload) > context.message_max:
                    raise errors.Refused(_too_large(len(payload), context.message_max), Code.RESOURCE_EXHAUSTED)
                self._begin()
                if self._id:
                    self._dispatcher.on_message(self._id, payload)
            if len(self._splitter) > context.body_max:
                raise errors.Refused(_too_large(len(self._splitter), context.body_max), Code.RESOURCE_EXHAUSTED)
        except BadJson as error:
            self._on_bad_input(str(error))
        except errors.Refused as error:
            self._on_limit(error)

    def end(self) -> None:
        if len(self._splitter) and not self._ignore_input:
            self._on_bad_input("unexpected EOF")
        self._begin()
        if self._id:
            self._dispatcher.on_half_closed(self._id)

    def _begin(self) -> None:
        if not (self._id or self._ended):
            self._id = self._dispatcher.open_json_call(self._on_response, self.connection)
            self._dispatcher.on_stream(self._id, self._method, self._metadata.flags, self._metadata.token)

    def _on_limit(self, error: errors.Refused) -> None:
        """End the stream with `error`. Its client would otherwise wait for the answer to a valid message."""
        if not self._ended:
            self._cancel()
            self._on_response(edge.END, error.code, error.text.encode())

    def _on_bad_input(self, text: str) -> None:
        """Ignore all further input, as etcd does after invalid JSON.

        A stream that has begun is half-closed, and one that has not fails with `text`.
        """
        self._splitter = JsonSplitter()
        self._ignore_input = True
        if self._id:
            self._dispatcher.on_half_closed(self._id)
        elif not self._ended:
            self._refuse(500, error_text(Code.UNKNOWN, text))

    def _end(self) -> None:
        super()._end()
        self._splitter = JsonSplitter()
