"""The limits on auth tokens and their slots, on which the gateway, apply and watch must agree.

A connection sends a token once, and then refers to it by a slot number (cluster/gateway/tokens.py):

    1 ........ SLOTS_MAX | ........ SLOTS_MAX + PINNED_MAX | ........ HIGHEST_SLOT
    reassigned when full | pinned, for certificates' users | not used by a gateway

Pure.
"""

from __future__ import annotations

from typing import Final

TOKEN_BYTES_MAX: Final = 2048
"""The size limit for a valid token. A gateway truncates a longer token to this limit plus one byte, so
that it stays invalid."""
SLOTS_MAX: Final = 4096
"""The number of token slots that a gateway reassigns. The watch process keeps as many for each connection."""
PINNED_MAX: Final = 16384
"""The number of token slots that a gateway never reassigns. They are for the users that client certificates name."""
HIGHEST_SLOT: Final = 65535
"""The highest slot that a request can name, in the 16-bit `status` field of its header (kvorum/wire.py)."""

assert SLOTS_MAX + PINNED_MAX <= HIGHEST_SLOT
