"""A real node whose native ports require CURVE keys."""

from __future__ import annotations

from pathlib import Path

import zmq
from zmq.auth import load_certificate

import kvorum
from cluster.cli import keygen, local
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster

STEP_RELAY = 10
"""Added to a port."""
PORTS = {"native": local.STEP_NATIVE, "watch": local.STEP_WATCH, "broadcast": local.STEP_BROADCAST}


class CurveCluster(Cluster):
    """One node. `key(name)` makes a client's keys; without `allowed` they stay out of the node's directory."""

    def __init__(self, directory: Path) -> None:
        self.keys, self.allowed = directory / "keys", directory / "allowed"
        self.allowed.mkdir(parents=True)
        self.keys.mkdir()
        self.server = self.key("server", allowed=False)
        own = {"native-curve-secret-key": f"{self.server}_secret", "native-curve-allowed-keys": str(self.allowed)}
        super().__init__(directory, nodes=1, settings=own, shared=True)
        (place,) = self.places
        self.relays = {
            name: Relay(f"127.0.0.1:{place.port + step}", port=place.port + step + STEP_RELAY, records=True)
            for name, step in PORTS.items()
        }
        self.settings |= {f"advertise-{name}-url": place.url(step + STEP_RELAY) for name, step in PORTS.items()}

    def close(self) -> None:
        for relay in self.relays.values():
            relay.close()
        super().close()

    def key(self, name: str, user: str = "", *, allowed: bool = True) -> Path:
        """Returns the public file. The secret one has the same name with _secret."""
        assert keygen.main(str(self.keys / name), user) == 0
        public = self.keys / f"{name}.key"
        if allowed:
            (self.allowed / public.name).write_text(public.read_text())
        return public

    def address(self, port: str) -> str:
        return self.places[0].url(PORTS[port] + STEP_RELAY)

    def dealer(self, context: zmq.Context[zmq.Socket[bytes]], key: Path) -> zmq.Socket[bytes]:
        """A socket of libzmq at the request port."""
        socket = context.socket(zmq.DEALER)
        socket.curve_serverkey = load_certificate(self.server)[0]
        socket.curve_publickey, socket.curve_secretkey = load_certificate(f"{key}_secret")
        socket.linger, socket.reconnect_ivl = 0, -1
        socket.connect(self.address("native"))
        return socket

    def client(self, key: Path, timeout: float = 20.0, **options: object) -> kvorum.Client:
        files = {"curve_server_key": self.server, "curve_client_key": f"{key}_secret"}
        return kvorum.client(self.address("native"), timeout=timeout, **files | options)  # type: ignore[arg-type]
