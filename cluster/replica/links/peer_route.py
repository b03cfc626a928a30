"""Chooses among the peer URLs of a member: the first, and the next whenever one has failed for a while. Pure."""

from __future__ import annotations

from cluster.config.peer_network import REDIAL_SECONDS
from cluster.config.urls import peer_address

DOUBLINGS_MAX = 2


class PeerRoute:
    """The choice of the address to dial among a member's peer URLs. Raises ConfigError.

    Args:
      urls: the member's peer URLs, separated by commas.
      switch_seconds: the connect timeout for one address. It doubles after a pass over all addresses, to allow for slow
        networks.
    """

    def __init__(self, urls: str, switch_seconds: float = REDIAL_SECONDS) -> None:
        self._switch_seconds = switch_seconds
        self.urls = urls
        self._addresses = [peer_address(url) for url in urls.split(",")]
        self._index = 0
        self._switches = 0
        self._failing_since: float | None = None

    @property
    def address(self) -> str:
        """The address to connect to."""
        return self._addresses[self._index]

    def switch(self, now: float, *, sent: bool, failed: bool) -> bool:
        """Move to the next address if sends have failed for too long. `sent` and `failed` say whether a send has
        succeeded, and whether one has failed, since the last call. Returns whether `address` has changed."""
        if sent or len(self._addresses) == 1:
            self._failing_since = None
            self._switches = 0
        elif self._failing_since is None:
            self._failing_since = now if failed else None
        elif failed and now - self._failing_since >= self._patience_seconds():
            self.advance()
            self._failing_since = now
            self._switches = self._switches + 1
            return True
        return False

    def choose(self, address: str) -> bool:
        """Move to `address` if it is one of the member's. Returns whether it is."""
        if address not in self._addresses:
            return False
        self._index = self._addresses.index(address)
        return True

    def advance(self) -> None:
        self._index = (self._index + 1) % len(self._addresses)

    def _patience_seconds(self) -> float:
        rounds = min(self._switches // len(self._addresses), DOUBLINGS_MAX)
        return self._switch_seconds * (1 << rounds)
