"""The error of a member that is not ready, for the server that sends it and the diagnosis that reads it. Pure."""

from __future__ import annotations

from typing import Final

NOT_READY: Final = "kvorum: this member is not ready: "
"""The start of the error's text, which the reason follows. Released clients recognize the error by it."""
