"""Accepts only clients whose CURVE keys are allowed (cluster/config/curve.py), and maps the keys to users.

    the directory with keys ──each second, if it has changed──▶ ClientKeys ─┬─▶ GuardedPort          calls, watches
                                                                            └─▶ SubscriberKeys       broadcasts

kvorum's own sockets get a list of the keys (native/src/zmtp/zmtp_curve.h). libzmq's broadcast socket has each
connection checked through ZeroMQ's authentication protocol (ZAP, rfc.zeromq.org/spec/27).

A key that is removed from the directory is refused for new connections, and no longer maps to a user. Open connections
stay open.
"""

from __future__ import annotations

import contextlib
import os
import time

import zmq
from zmq.utils import z85

from cluster.config import curve
from cluster.config.curve import Curve
from cluster.ipc import sockets
from cluster.runtime import log
from cluster.runtime.metrics import WatchMetrics
from native.poller import Poller

CHECK_SECONDS = 1.0
_Stamp = tuple[int, ...]


class ClientKeys:
    """The keys in the directory of allowed keys.

    Raises:
      OSError: the cluster's own keys or the directory can't be read.
    """

    def __init__(self, config: Curve) -> None:
        self.own = curve.read(config.secret_key)
        if not self.own.secret or zmq.curve_public(z85.encode(self.own.secret)) != z85.encode(self.own.public):
            raise OSError(f"{config.secret_key}: it needs a secret key, and the public key that belongs to it")
        self._directory, self.is_node_key = config.allowed_keys, config.is_node_key
        self._known: dict[str, tuple[_Stamp, curve.KeyFile]] = {}  # by path
        self._unusable: dict[str, str] = {}  # the reason, by path
        self._check_at = 0.0
        self._failure = ""
        self.users = self._read(self._scan())
        """The allowed keys, each with its user, or "". The cluster's own key is included: health checks and the status
        pages of other members use it."""

    def refresh(self) -> bool:
        """Read the files that have changed or were unusable. Returns whether `users` has changed."""
        now = time.monotonic()
        if now < self._check_at:
            return False
        self._check_at = now + CHECK_SECONDS
        try:
            found, self._failure = self._scan(), ""
        except OSError as error:
            if str(error) != self._failure:
                self._failure = str(error)
                log.warn(f"{error}; until that is fixed, the previous keys stay allowed")
            return False
        before, self.users = self.users, self._read(found)
        return self.users != before

    def _scan(self) -> dict[str, _Stamp]:
        """The key files, each with a stamp that changes when the file does."""
        found: dict[str, _Stamp] = {}
        if not self._directory:
            return found
        try:
            for entry in os.scandir(self._directory):
                if entry.name.endswith(curve.PUBLIC):
                    with contextlib.suppress(FileNotFoundError):  # it was removed just now
                        stat = entry.stat()
                        found[entry.path] = (stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns)
        except OSError as error:
            raise OSError(f"{self._directory}, the directory with clients' keys: {error.strerror}") from error
        return found

    def _read(self, found: dict[str, _Stamp]) -> dict[bytes, str]:
        """Read the key files. An unusable one is retried even if unchanged: descriptors might have run out."""
        known, unusable = {}, {}
        for path, stamp in sorted(found.items()):
            before = self._known.get(path)
            try:
                known[path] = before if before and before[0] == stamp else (stamp, curve.read(path))
            except OSError as error:
                unusable[path] = str(error)
                if unusable[path] != self._unusable.get(path):
                    log.warn(f"{error}; this client key is not accepted")
        self._known, self._unusable = known, unusable
        return {key.public: key.user for _, key in known.values()} | {self.own.public: ""}


class GuardedPort:
    """One of kvorum's own sockets, on which clients need an allowed key. A client without CURVE gets `advice`."""

    def __init__(self, poller: Poller, socket: int, keys: ClientKeys, advice: bytes) -> None:
        self._poller, self._socket, self._keys = poller, socket, keys
        poller.allow(socket, keys.users)
        poller.advise(socket, advice, counted=not keys.is_node_key)  # every client finds a node key through the advice

    def tick(self) -> None:
        if self._keys.refresh():
            self._poller.allow(self._socket, self._keys.users)

    def user(self, client: bytes) -> str:
        """The user to whom this client's key is mapped; "" if there is none, or if the key is no longer allowed."""
        return self._keys.users.get(self._poller.client_key(self._socket, client), "")


class SubscriberKeys:
    """The ZAP handler that checks the keys of subscribers. `fd` is readable when a request might be pending.

    Create it before the socket for broadcasts: if libzmq finds no handler, it refuses all clients from then on.
    """

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], keys: ClientKeys, metrics: WatchMetrics) -> None:
        self._zap = sockets.zap_handler(context)
        self._keys, self._metrics = keys, metrics
        self._reasons = sockets.Refusals()
        self.fd = int(self._zap.FD)

    def tick(self, failed: int) -> None:
        """Serve the ZAP requests. `failed` counts the handshakes that failed before a ZAP request was made. libzmq
        reports no address for those."""
        while int(self._zap.EVENTS) & zmq.POLLIN:  # drain it: the descriptor is edge-triggered
            version, request, _, address, _, _, key = self._zap.recv_multipart(zmq.NOBLOCK)
            verdict = [b"200", b"OK"]
            if key not in self._keys.users:
                verdict = [b"400", b"the key is not allowed"]
                peer = address.decode().removeprefix("::ffff:")
                self._refused(1, f"{peer}: its key is not allowed: {z85.encode(key).decode()}")
            self._zap.send_multipart([version, request, *verdict, b"", b""], zmq.NOBLOCK)
        if failed:
            self._refused(failed, "a client does not use CURVE, or disconnected during the handshake")

    def _refused(self, count: int, reason: str) -> None:
        self._metrics.refused_connections.add(count)
        self._reasons.log_reason(f"port for broadcasts: {reason}")
