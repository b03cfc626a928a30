"""The survey of a command that reports once, and ends within --command-timeout however many members are silent."""

from __future__ import annotations

from kvorum import errors
from kvorum._shared.overview.survey import SETTLE_SECONDS, Survey, Surveyor
from kvorum.ctl.base.connections import Connections
from kvorum.ctl.base.options import Settings
from kvorum.sync.client import Client

# A survey may have to wait twice: for the members that are silent, and then for the reads of the others.
_CONNECT_SHARE = 0.5
"""The share of --command-timeout for connecting to a member and logging in."""
_CALL_SHARE = 0.4
"""The share of --command-timeout for each later call."""


def take_survey(settings: Settings) -> Survey:
    """Survey the cluster, and wait briefly for the end of an election or a restart. Raises KvorumError."""
    connect_seconds = _share(settings, _CONNECT_SHARE)

    def connect(client: Client) -> None:
        try:
            client.hello(timeout=connect_seconds)
        except (errors.Unreachable, errors.DeadlineExceeded) as error:
            if error.text != type(error).text:  # it has the cause
                raise
            what = "the login, which needs a leader, has not succeeded" if settings.user else "no answer"
            raise errors.Unavailable(f"{what} within {connect_seconds:g} s") from None

    with Connections(settings, _share(settings, _CALL_SHARE), connect) as connections:
        return Surveyor(connections.ask, settings.endpoints).survey(min(connect_seconds, SETTLE_SECONDS))


def _share(settings: Settings, share: float) -> float:
    """This share of --command-timeout, in seconds. It grows up to --dial-timeout, which a distant member may need."""
    return min(max(share * settings.command_timeout, settings.dial_timeout), settings.command_timeout)
