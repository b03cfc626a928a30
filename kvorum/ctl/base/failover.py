"""Finds a working endpoint among several, so that a command neither fails nor waits because one of them is down.

    every endpoint at once ──Hello──▶ in the order of their responses ──Status──▶ the first voter that has a leader

The Hellos need no login, so a password is normally checked once. If no endpoint qualifies, the command is sent anyway:
a serializable read needs no leader, and an election may end before the command's timeout.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import Protocol

from kvorum import errors
from kvorum.core import api
from kvorum.core.hello import KeyRefused
from kvorum.sync.client import Client

POLL_SECONDS = 0.002


class Open(Protocol):
    def __call__(self, endpoints: list[str], *, log_in: bool) -> Client:
        """Create a client that tries these endpoints in their order."""


def working_client(endpoints: list[str], open: Open, timeout: float) -> Client:
    """A client whose first endpoint works, if any does. `timeout` applies to each step at each endpoint.

    Raises:
      AuthFailed: the user name or password is wrong.
    """
    responded: list[str] = []
    with ExitStack() as stack:
        probes = {endpoint: stack.enter_context(open([endpoint], log_in=False)) for endpoint in set(endpoints)}
        for endpoint in _responding(probes, timeout):
            responded.append(endpoint)
            with ExitStack() as candidate:
                client = candidate.enter_context(open([endpoint, *endpoints], log_in=True))
                if _serves(client, timeout):
                    candidate.pop_all()
                    return client
    return open([*responded, *endpoints], log_in=True)


def _responding(probes: Mapping[str, Client], timeout: float) -> Iterator[str]:
    """Yield the endpoints that respond to a Hello request, the fastest first.

    `probes` has a client for each endpoint. All requests are sent at once.
    """
    hello = api.hello()
    calls = {
        endpoint: client.submit(hello.method, hello.payload, timeout=timeout, idempotent=True)
        for endpoint, client in probes.items()
    }
    while calls:
        for endpoint, call in list(calls.items()):
            probes[endpoint].drive(POLL_SECONDS)
            if call.finished:
                del calls[endpoint]
                if call.error is None:
                    yield endpoint


def _serves(client: Client, timeout: float) -> bool:
    """Whether the client's endpoint is a voter that has a leader. Also true if the user may not request its status."""
    try:
        status = client.status_response(timeout=timeout)
    except errors.AuthFailed:
        raise
    except errors.Unavailable, errors.Ambiguous, KeyRefused:
        return False
    except errors.Refused:  # the user has no permission for Status; every member would refuse it
        return True
    return bool(status.leader) and not status.isLearner
