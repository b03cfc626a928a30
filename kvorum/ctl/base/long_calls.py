"""Requests that work through a member's whole store: a hash, a physical compaction and a defragmentation.

They take as long as the store is large, so no default timeout fits. Unless the user has set --command-timeout, it
limits only the member's silence: a short request goes out every PROBE_SECONDS, and each response moves the deadline.

A request that keeps failing must not be repeated for ever. So once the timeout has passed for the first time, only the
attempt in progress gets more time.
"""

from __future__ import annotations

from time import monotonic

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.cli import progress
from kvorum.core import api
from kvorum.core.call import Call
from kvorum.ctl.base.options import Settings
from kvorum.sync.client import Client
from kvorum.wire import Method

PROBE_SECONDS = 0.5


def call[T](settings: Settings, client: Client, request: api.Request[T], label: str) -> T:
    """Send a request that may take long, and return its response. Meanwhile `label` is reported as progress."""
    with progress.clock(label):
        if settings.has_command_timeout:
            return client.call(request)
        sent = client.submit(request.method, request.payload, idempotent=request.idempotent)
        _wait(client, sent)
    if sent.error is not None:
        raise sent.error
    return api.read(request, sent.reply)


def _wait(client: Client, sent: Call) -> None:
    """Wait until `sent` has finished, and extend its deadline for as long as the member responds.

    A short request, the probe, is sent every PROBE_SECONDS. Once the original deadline has passed, a response to it
    extends only the attempt that was in progress then, and no retry.
    """
    retries_end = sent.deadline
    # A compaction needs a leader, which Status shows. The other requests are probed with Hello, because Status can
    # block during etcd's defragmentation.
    question = api.status_response() if sent.method == Method.COMPACT else api.hello()
    while not sent.finished:
        if monotonic() < retries_end:
            attempt = _attempt(sent)
        pause_end = monotonic() + PROBE_SECONDS
        while not sent.finished and (left := pause_end - monotonic()) > 0:
            client.drive(left)
        if sent.finished:
            return
        probe = client.submit(question.method, question.payload, idempotent=True)
        while not (sent.finished or probe.finished):
            client.drive(PROBE_SECONDS)
        if not sent.finished and _is_working(probe) and _attempt(sent) == attempt:
            sent.deadline = monotonic() + client.timeout


def _attempt(sent: Call) -> tuple[int, errors.KvorumError | None]:
    """A value that identifies the call's current attempt. It changes when the request fails or is sent again."""
    return sent.id, sent.error


def _is_working(probe: Call) -> bool:
    """Whether the member has responded to the short request `probe` and, if that was a Status request, has a leader."""
    if probe.error is not None:
        return isinstance(probe.error, errors.Refused)  # the user may lack the permission for Status
    return probe.method != Method.STATUS or bool(pb.StatusResponse.FromString(probe.reply).leader)
