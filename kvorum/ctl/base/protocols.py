"""Parses the endpoints of one command in etcdctl's syntax, and remembers which protocol has worked for each.

A node speaks kvorum's native protocol on one port, and etcd's gRPC API on its client port. HOST:PORT can be either, so
a client may have to try both. kvorum.core.protocols decides which may be tried.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from kvorum._shared.overview.addresses import PIN
from kvorum.core.client_urls import TLS_SCHEMES, Chosen, ClientUrl, NativeFirst
from kvorum.core.discovery import Reach
from kvorum.core.endpoints import parse
from kvorum.core.protocols import DEFAULT_CLIENT_PORT, DEFAULT_ENDPOINT, ProtocolRule, is_native
from kvorum.keys import is_loopback


@dataclass
class Protocols(ProtocolRule):
    tls_variables: list[str] = field(default_factory=list)
    """The environment variables that ask for TLS, if the user has named the endpoints."""
    _chosen: dict[str, str] = field(default_factory=dict)

    def endpoint(self, text: str) -> str:
        """Parse an endpoint into the object that a client takes.

        The same text gives the same object, which remembers the protocol that works.

        Raises:
          ValueError: the text is malformed, or a TLS file that it needs is unusable.
        """
        if isinstance(text, Chosen):
            return text
        return self._chosen.get(text) or self._chosen.setdefault(text, self._read(text.strip()))

    def is_downgrade(self, text: str, given: list[str]) -> bool:
        """Whether connecting to `text` would drop TLS: it is an http:// URL that the user has not given.

        `given` are the user's endpoints. At least one must be in use, and all that are in use must have TLS.
        """
        if text in given or not text.lower().startswith("http://"):
            return False
        used = [address for one in given if (address := self._address(one))]
        return bool(used) and all(address.startswith(TLS_SCHEMES) for address in used)

    def reach(self, given: list[str]) -> Reach:
        """The advertised addresses that have no less protection than the user has asked for with `given`."""
        endpoints = [self.endpoint(text) for text in given]
        names_plain = any(text.lower().startswith(("http://", "tcp://")) for text in given)
        asks_for_tls = self.has_tls or self.requires_tls or any(one.startswith(TLS_SCHEMES) for one in endpoints)
        allows_plain = names_plain or not asks_for_tls

        def url(text: str) -> ClientUrl | None:
            if not text.startswith(TLS_SCHEMES) and (self.has_curve or not allows_plain):
                return None
            return ClientUrl(text, self._url(text).options._replace(is_discovered=True))

        return Reach(natives=allows_plain or self.has_curve, url=url)

    def shown(self, text: str) -> str:
        """The endpoint as the output shows it.

        That is `text`, unless the default endpoint has fallen back to the client port with TLS. Then it is that port.
        """
        has_fallen_back = self.is_default and text == DEFAULT_ENDPOINT and self._address(text).startswith(TLS_SCHEMES)
        return DEFAULT_CLIENT_PORT if has_fallen_back else text

    def _address(self, text: str) -> str:
        """The native address or client URL that is in use for this endpoint. Empty until the protocol is known."""
        chosen = self._chosen.get(text, "")
        if isinstance(chosen, NativeFirst):
            return {None: "", True: chosen, False: chosen.url}[chosen.is_native]
        return chosen

    def _read(self, text: str) -> str:
        """Parse an endpoint, which can end with #ID to name a member behind a load balancer.

        For a URL with TLS, the TLS files are loaded now, so that an unusable one raises ValueError here.
        """
        if text.lower().startswith(("unix:", "unixs:", "tcp://", "ipc://")):
            chosen = self.choose(text)
        else:
            address, _, member = text.partition(PIN)
            address = _plain_address(address)
            chosen = self._rule_for(address).choose(address, int(member or "0", 16))
        if isinstance(chosen, ClientUrl):
            # Importing this at the top would slow down every command. Importing it when the client connects would
            # count towards --dial-timeout.
            from kvorum._connections.grpc.dialing import tls_context

            if chosen.startswith(TLS_SCHEMES):
                tls_context(self.options.tls)
        return chosen

    def _rule_for(self, address: str) -> ProtocolRule:
        """The rule for one address. A TLS variable keeps HOST:PORT of another machine from being reached in plain text.

        Raises ValueError if that is evidently a native port.
        """
        if not self.tls_variables or self.has_curve or "://" in address or is_loopback(parse([address])[0]):
            return self
        if is_native(address):
            raise ValueError(
                f"{self.tls_variables[0]} asks for TLS, which the native port {address} does not have. Use a client "
                f"URL or CURVE keys. To connect without encryption, name the endpoint tcp://{address}"
            )
        return replace(self, requires_tls=True)


def _plain_address(text: str) -> str:
    """Normalize an address as etcdctl does: drop the path of a URL, and read :PORT as localhost:PORT."""
    scheme, separator, rest = text.rpartition("://")
    if scheme:
        rest = rest.partition("/")[0]
    if rest.startswith(":") and rest[1:].isdigit():
        rest = f"localhost{rest}"
    return f"{scheme}{separator}{rest}"
