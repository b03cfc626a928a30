"""The request builder for the busiest callers of a member. It follows the rules of kvorum.core.api."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.wire import Method


def busiest_callers(*, timeout: float | None = None) -> Request[pb.CallersResponse]:
    """The users and addresses that made the most calls to the connected node in the last 5 to 10 seconds. Works without
    a leader. With authentication, only root may ask.

    Raises:
      Unimplemented: the member runs an older release.
    """
    return Request(Method.CALLERS, b"", pb.CallersResponse.FromString, True, timeout)
