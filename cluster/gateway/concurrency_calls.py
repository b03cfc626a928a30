"""Runs the lock and election calls in flight, one step at a time (cluster/gateway/concurrency.py).

A call waits either for a response from apply or for events on its own watch. It ends with a response or an error; the
error is etcd's "connection lost" if the process that it waits for exits. If the client disconnects, the operation
cleans up and leaves neither a call here nor a stream in the watch process. If the client of an observe call reads too
slowly, its watch is paused like that of any slow watcher.

The first step runs with the client's token, and the later ones as the user who began the call
(cluster/ipc/owners.py). So a call can wait for longer than its token lasts.

A step builds and parses messages, so it waits for its connection's share of the time (cluster/gateway/jobs.py). The
steps of a connection run in the order of their causes.

An *operation* is the generator that implements one call. It yields *steps*, such as a call to apply or a watch, and
gets their results. A call to apply is `needed` if the operation needs its response even after the client is gone.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import Message

from cluster.gateway.concurrency import (
    ApplyCall,
    Cancelled,
    CheckWrite,
    NextEvents,
    Reply,
    Send,
    Step,
    Steps,
    WatchRange,
    failure,
)
from cluster.gateway.internal_calls import CONNECTION_LOST, InternalCalls
from cluster.gateway.responses import Responses
from cluster.ipc import owners
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Method

QUEUE_BYTES = 64 << 10
"""The most bytes of watch responses that may be queued for one operation. Above this, its watch is paused."""

Later = Callable[[int, Callable[[], None]], None]
"""The signature of Jobs.later, which runs an action after the earlier ones of the same connection."""


class _Operation:
    __slots__ = ("blocked", "cancelled", "id", "notified", "paused", "queued", "read", "steps", "token", "watch")

    def __init__(self, id: int, steps: Steps[None], token: bytes) -> None:
        self.id = id
        self.steps = steps
        self.token = token
        self.watch = 0
        self.read = 0  # the id of a pending call to apply that is not `needed`
        self.blocked = False  # the client is not reading
        self.queued = 0  # bytes of watch responses that wait for their steps
        self.paused = False  # the watch is paused
        self.cancelled = False  # the client has disconnected
        self.notified = False  # Cancelled has been raised in the generator


class ConcurrencyCalls:
    """The lock and election calls in flight. Methods ignore unknown call ids."""

    def __init__(self, internal: InternalCalls, responses: Responses, later: Later) -> None:
        self._internal = internal
        self._responses = responses
        self._later = later
        self._operations: dict[int, _Operation] = {}
        self._cleaning_up = 0

    def __len__(self) -> int:
        """The number of running operations, including those that are cleaning up after a disconnect."""
        return len(self._operations) + self._cleaning_up

    def begin(self, id: int, steps: Steps[None], token: bytes = b"") -> None:
        """Start an operation with the client's `token`."""
        operation = self._operations[id] = _Operation(id, steps, token)
        self._later(id, lambda: self._start(operation))

    def _start(self, operation: _Operation) -> None:
        def continue_with(token: bytes) -> None:
            operation.token = token

        if operation.token:  # apply responds at once, so the first step need not wait
            self._internal.find_owner(operation.token, continue_with, operation.id)
        self._continue(operation, None)

    def cancel(self, id: int) -> None:
        """Cancel the operation of a client that has disconnected."""
        operation = self._operations.pop(id, None)
        if operation is None:
            return
        self._cleaning_up += 1
        operation.cancelled = True
        if operation.read:
            self._internal.cancel(Method.RANGE, operation.read)
        self._later(id, lambda: self._interrupt(operation))

    def _interrupt(self, operation: _Operation) -> None:
        if operation.read or operation.watch:  # otherwise it has ended, or a response from apply resumes it
            self._throw(operation, self._cancelled(operation))

    def stop(self) -> None:
        """Fail all calls with "server stopped". Their operations then try to remove their keys from the locks'
        queues."""
        for id in list(self._operations):
            self._responses.end(id, errors.Stopped.code, errors.Stopped.text)
            self.cancel(id)

    def block(self, id: int, blocked: bool) -> None:
        """Pause or resume the call's watch when its client stops or resumes reading."""
        operation = self._operations.get(id)
        if operation is not None:
            operation.blocked = blocked
            self._update_pause(operation)

    def _update_pause(self, operation: _Operation) -> None:
        # A watch is paused above QUEUE_BYTES, and then stays paused until its queue is empty.
        paused = operation.blocked or operation.queued > (0 if operation.paused else QUEUE_BYTES)
        if operation.watch and paused != operation.paused:
            operation.paused = paused
            self._internal.pause_watch(operation.watch, paused)

    # ---- steps

    def _continue(self, operation: _Operation, result: Message | None) -> None:
        """Send the result of the last step to the operation, and begin the next step."""
        self._run(operation, lambda: operation.steps.send(result))

    def _throw(self, operation: _Operation, error: Exception) -> None:
        self._run(operation, lambda: operation.steps.throw(error))

    def _run(self, operation: _Operation, resume: Callable[[], Step]) -> None:
        """Resume the operation's generator, and begin the step that it yields, or finish the operation."""
        operation.read = 0
        try:
            step = resume()
            # Handle the steps that need no waiting: raise a pending cancellation, and send stream messages.
            while True:
                if operation.cancelled and not operation.notified and not (isinstance(step, ApplyCall) and step.needed):
                    step = operation.steps.throw(self._cancelled(operation))
                elif isinstance(step, Send):
                    self._responses.send(operation.id, step.message.SerializeToString())
                    step = operation.steps.send(None)
                else:
                    break
        except errors.KvorumError as error:
            self._finish(operation, error)
        except Cancelled:
            self._finish(operation)
        else:
            self._begin_step(operation, step)

    def _begin_step(self, operation: _Operation, step: Step) -> None:
        match step:
            case ApplyCall(method, request, needed, as_node):
                self._unwatch(operation)
                id = self._internal.call(
                    method,
                    request,
                    lambda status, body: self._on_response(operation, method, status, body),
                    self._internal.node if as_node else operation.token,
                    operation.id,
                )
                operation.read = 0 if needed else id
            case CheckWrite(key):
                self._check_write(operation, key)
            case WatchRange(key, range_end, start, for_turn):
                if for_turn:  # it waits for another client to leave the queue, which the latency metrics leave out
                    self._responses.mark_waiting(operation.id)
                self._unwatch(operation)
                create = pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=start)
                operation.watch = self._internal.watch(
                    pb.WatchRequest(create_request=create),
                    lambda status, body: self._on_watch_response(operation, status, body),
                    operation.token,
                    operation.id,
                )
                operation.paused = False
                self._update_pause(operation)
            case Reply(message):
                operation.steps.close()
                self._finish(operation, body=message)
            case _:
                assert isinstance(step, NextEvents), step
                assert operation.watch

    def _check_write(self, operation: _Operation, key: bytes) -> None:
        def resume(status: int, body: bytes) -> None:
            if status:
                self._throw(operation, _error(status, body))
            else:
                self._continue(operation, None)

        def on_response(status: int, body: bytes) -> None:
            self._later(operation.id, lambda: resume(status, body))

        if operation.token:
            self._internal.call(owners.CHECK_WRITE, key, on_response, operation.token, operation.id)
        else:  # the earlier steps have succeeded without a user, so auth is off
            self._continue(operation, None)

    def _cancelled(self, operation: _Operation) -> Cancelled:
        operation.notified = True
        return Cancelled()

    def _finish(
        self, operation: _Operation, error: errors.KvorumError | None = None, body: Message | None = None
    ) -> None:
        self._unwatch(operation)
        if operation.cancelled:
            self._cleaning_up -= 1
            return
        del self._operations[operation.id]
        if body is not None:
            self._responses.reply(operation.id, body)
        elif error is not None:
            self._responses.end(operation.id, error.code, error.text)

    def _unwatch(self, operation: _Operation) -> None:
        if operation.watch:
            id = operation.watch
            operation.watch = 0
            self._internal.unwatch(id)

    # ---- results

    def _on_response(self, operation: _Operation, method: Method, status: int, body: bytes) -> None:
        def step() -> None:
            if status:
                self._throw(operation, _error(status, body))
            else:
                self._continue(operation, wire.METHODS[method].response.FromString(body))

        self._later(operation.id, step)

    def _on_watch_response(self, operation: _Operation, status: int, body: bytes) -> None:
        watch = operation.watch

        def step() -> None:
            operation.queued -= len(body)
            if operation.watch == watch:  # otherwise the operation has closed that watch meanwhile
                self._handle_watch_response(operation, status, body)
            self._update_pause(operation)

        operation.queued += len(body)
        if not status:
            self._update_pause(operation)
        self._later(operation.id, step)

    def _handle_watch_response(self, operation: _Operation, status: int, body: bytes) -> None:
        if status:
            operation.watch = 0  # the stream has ended
            self._throw(operation, _error(status, body))
            return
        response = pb.WatchResponse.FromString(body)
        if response.canceled:
            self._unwatch(operation)
            # A compaction is no error: the operation gets the response, and reads the keys again.
            if not response.compact_revision:
                self._throw(operation, failure(response.cancel_reason))
                return
        if response.events or response.canceled:
            self._continue(operation, response)


def _error(status: int, body: bytes) -> errors.KvorumError:
    """Convert an error response of apply or watch into the error for the client.

    All errors except "connection lost" and "server stopped" become Unknown, as in etcd.
    """
    text = body.decode("utf-8", "replace")
    lost = status == CONNECTION_LOST.code and text in (CONNECTION_LOST.text, errors.Stopped.text)
    return errors.KvorumError(text, CONNECTION_LOST.code if lost else Code.UNKNOWN)
