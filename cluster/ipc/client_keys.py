"""Accepts only clients whose CURVE keys are allowed (cluster/config/curve.py), and maps the keys to users.

    the cluster's key files ─┬─each second──▶ ClientKeys ─┬─▶ GuardedPort          calls, watches
    the directory with keys ─┘                            └─▶ SubscriberKeys       broadcasts

kvorum's own sockets get a list of the keys (native/src/zmtp/zmtp_curve.h). libzmq's broadcast socket has each
connection checked through ZeroMQ's authentication protocol (ZAP, rfc.zeromq.org/spec/27).

During a rotation, kvorum's own sockets accept both of the cluster's keys. libzmq has one key for a port, so broadcasts
use the current one. A client that already has the next key gets the same events on its watch streams.

A key that is removed is refused for new connections. Open connections stay, unless the key named a user: those would
lose their user, so they are closed, and a client whose key file was replaced returns with its new key.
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
from cluster.runtime.loaded_files import Loaded, Publisher
from cluster.runtime.metrics import WatchMetrics
from native.poller import Poller

CHECK_SECONDS = 1.0
_Stamp = tuple[int, ...]


class ClientKeys:
    """The cluster's own keys, and those in the directory of allowed keys.

    Args:
      publisher: reports to monitoring whether the files can be reloaded.
    Raises:
      OSError: the cluster's own keys or the directory can't be read.
    """

    def __init__(self, config: Curve, publisher: Publisher | None = None) -> None:
        self._secret_key = config.secret_key
        self._publisher = publisher
        self.own = curve.ClusterKeys(config.secret_key)
        self._directory = config.allowed_keys
        self.is_node_key = config.is_node_key
        self._known: dict[str, tuple[_Stamp, curve.KeyFile]] = {}  # by path
        self._unusable: dict[str, str] = {}  # the reason, by path
        self._check_at = 0.0
        self.failures: dict[str, str] = {}
        """The error of the last reload, or "" if it succeeded, for two paths: the cluster's key file, and the directory
        of allowed keys. After a failure the previous keys stay in use."""
        self._allowed = self._read(self._scan())
        self.users = self._users()
        """The allowed public keys, each with the name of its user, or "" if it has none. The cluster's own keys are
        included, because the status pages of other members connect with them."""

    def refresh(self) -> bool:
        """Read the files that have changed or were unusable, at most once in CHECK_SECONDS.

        Returns whether `users` or `own` has changed.
        """
        now = time.monotonic()
        if now < self._check_at:
            return False
        self._check_at = now + CHECK_SECONDS
        users = self.users
        pairs = self.own.pairs
        self.own.refresh()
        if self.own.pairs != pairs:
            accepted = " and ".join([z85.encode(pair.public).decode() for pair in self.own.pairs])
            log.info(f"the cluster's CURVE key has changed; clients can now use {accepted}")
        failures = {self._secret_key: self.own.failure, self._directory: ""}
        try:
            self._allowed = self._read(self._scan())
        except OSError as error:
            failures[self._directory] = str(error)
        for path, failure in failures.items():
            if failure and failure != self.failures.get(path):
                log.warn(f"{failure}; until that is fixed, the previous keys stay in use")
        self.failures = failures
        if self._publisher:
            self._publisher.publish([Loaded(path, error=failure) for path, failure in failures.items() if path])
        self.users = self._users()
        return self.users != users or self.own.pairs != pairs

    def _users(self) -> dict[bytes, str]:
        return self._allowed | {pair.public: "" for pair in self.own.pairs}

    def _scan(self) -> dict[str, _Stamp]:
        """The key files, each with a stamp that changes when the file does."""
        stamps: dict[str, _Stamp] = {}
        if not self._directory:
            return stamps
        try:
            for entry in os.scandir(self._directory):
                if entry.name.endswith(curve.PUBLIC):
                    with contextlib.suppress(FileNotFoundError):  # it was removed just now
                        stat = entry.stat()
                        stamps[entry.path] = (stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns)
        except OSError as error:
            raise OSError(f"{self._directory}, the directory with clients' keys: {error.strerror}") from error
        return stamps

    def _read(self, found: dict[str, _Stamp]) -> dict[bytes, str]:
        """Read the new and changed key files among `found`, and return each public key with its user. An unusable file
        is logged and skipped. It is retried even if it is unchanged, because the cause may have been a
        lack of file descriptors."""
        known = {}
        unusable = {}
        for path, stamp in sorted(found.items()):
            before = self._known.get(path)
            try:
                known[path] = before if before and before[0] == stamp else (stamp, curve.read(path))
            except OSError as error:
                unusable[path] = str(error)
                if unusable[path] != self._unusable.get(path):
                    log.warn(f"{error}; this client key is not accepted")
        self._known = known
        self._unusable = unusable
        return {key.public: key.user for _, key in known.values()}


class GuardedPort:
    """Keeps the allowed CURVE keys of one of kvorum's own listening sockets up to date, and maps its clients to users.
    `advice` is the response for a client that connects without CURVE."""

    def __init__(self, poller: Poller, socket: int, keys: ClientKeys, advice: bytes) -> None:
        self._poller = poller
        self._socket = socket
        self._keys = keys
        self._removed: dict[bytes, str] = {}
        self._install()
        # With a key that the node has generated itself, every client first connects without CURVE, and learns of the
        # key's file from the advice. So such a connection is not counted as refused.
        poller.advise(socket, advice, counted=not keys.is_node_key)

    def tick(self) -> None:
        before = self._keys.users
        if self._keys.refresh():
            self._install()
            self._removed = {key: user for key, user in before.items() if user and key not in self._keys.users}
            for key in self._removed:
                self._poller.disconnect_key(self._socket, key)

    def _install(self) -> None:
        self._poller.rekey(self._socket, [pair.secret for pair in self._keys.own.pairs])
        self._poller.allow(self._socket, self._keys.users)

    def user(self, client: bytes) -> str:
        """The user to whom this client's key is mapped, or "". Requests that arrived before a key was removed and
        its connections were closed keep their user."""
        key = self._poller.client_key(self._socket, client)
        return self._keys.users.get(key, self._removed.get(key, ""))


class SubscriberKeys:
    """The ZAP handler that checks the keys of subscribers. `fd` is readable when a request might be pending.

    Create it before the socket for broadcasts: if libzmq finds no handler, it refuses all clients from then on.
    """

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], keys: ClientKeys, metrics: WatchMetrics) -> None:
        self._zap = sockets.zap_handler(context)
        self._keys = keys
        self._metrics = metrics
        self._reasons = sockets.Refusals()
        self.fd = int(self._zap.FD)
        self.tick(0)  # the descriptor reports requests only after a first attempt to read

    def tick(self, failed: int) -> None:
        """Answer the pending ZAP requests, and count and log the refusals. `failed` is the number of handshakes since
        the last call that failed before a ZAP request was made. libzmq reports no address for those."""
        while int(self._zap.EVENTS) & zmq.POLLIN:  # drain it: the descriptor is edge-triggered
            version, request, _, address, _, _, key = self._zap.recv_multipart(zmq.NOBLOCK)
            verdict = [b"200", b"OK"]
            if key not in self._keys.users:
                verdict = [b"400", b"the key is not allowed"]
                peer = address.decode().removeprefix("::ffff:")
                self._refused(1, f"{peer}: its key is not allowed: {z85.encode(key).decode()}")
            self._zap.send_multipart([version, request, *verdict, b"", b""], zmq.NOBLOCK)
        if failed:
            self._refused(failed, "a client does not use CURVE or the current key, or left during the handshake")

    def _refused(self, count: int, reason: str) -> None:
        self._metrics.refused_connections.add(count)
        self._reasons.log_reason(f"port for broadcasts: {reason}")
