"""The request builder for the busiest callers of a member. It follows the rules of kvorum.core.api."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.wire import Method


def busiest_callers(*, timeout: float | None = None) -> Request[pb.CallersResponse]:
    """The users and addresses that used the most time of the connected node in the last 5 to 10 seconds, and their
    calls. Works without a leader. With authentication, only root may ask.

    Raises:
      Unimplemented: the member runs an older release.
    """
    return Request(Method.CALLERS, b"", pb.CallersResponse.FromString, True, timeout)
