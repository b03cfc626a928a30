"""Calls this node, or the native port of another member, for the pages of the metrics port."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Sequence

import zmq
from zmq.utils import z85

from cluster.config.curve import ClusterKeys, KeyFile
from cluster.config.node import NodeConfig
from cluster.ipc import sockets
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.keys import Referral, is_loopback, read_node_key
from kvorum.wire import Method

DEADLINE_EXCEEDED = "context deadline exceeded"


class NodeCaller:
    """Makes single calls to this node or another member. Deadlines are time.monotonic() values.

    It opens a connection per call, so it is thread-safe. This node is called through its local socket: while apply
    restarts, any process could listen on the TCP port and would receive the node's token.

    Args:
      secret: returns the cluster secret, which authenticates calls to other members.
    """

    def __init__(self, config: NodeConfig, secret: Callable[[], bytes]) -> None:
        self._config = config
        self._context = zmq.Context()
        self._secret = secret
        self._keys: ClusterKeys | None = None

    def read(self, serializable: bool, deadline: float) -> str:
        """Read a key. Returns the error text, or "" on success."""
        request = pb.RangeRequest(key=b"health", serializable=serializable).SerializeToString()
        return self.call(Method.RANGE, request, deadline)[0]

    def status(self, deadline: float) -> tuple[str, pb.StatusResponse]:
        """Request this member's status. Returns the error text ("" on success) and the response."""
        failure, body = self.call(Method.STATUS, pb.StatusRequest(cluster=True).SerializeToString(), deadline)
        return failure, pb.StatusResponse() if failure else pb.StatusResponse.FromString(body)

    def call(self, method: Method, request: bytes, deadline: float, url: str = "") -> tuple[str, bytes]:
        """Call this node, or the one at `url`. Returns the error text ("" on success) and the response payload."""
        config = self._config
        if url in ("", config.listen_native):
            return self._call(
                f"ipc://{config.ipc('calls')}", [None], config.node_token.encode(), method, request, deadline
            )
        # Each node generates its own node key, so another node on this machine needs that node's key. The cluster
        # secret is sent only if that key was found.
        if config.curve and config.curve.is_node_key and is_loopback(url):
            key = self._node_key_at(url, deadline)
            return self._call(url, [key], self._secret() if key else b"", method, request, deadline)
        try:
            keys = self._cluster_keys()
        except OSError as error:
            return str(error), b""
        return self._call(url, keys, self._secret(), method, request, deadline)

    def _cluster_keys(self) -> Sequence[KeyFile | None]:
        """The CURVE keys that another member might accept; [None] if the cluster has no shared key.

        Raises OSError if the key file has never been readable.
        """
        curve = self._config.curve
        if curve is None or curve.is_node_key:
            return [None]
        if self._keys is None:
            self._keys = ClusterKeys(curve.secret_key)
        else:
            self._keys.refresh()
        return self._keys.pairs

    def _node_key_at(self, url: str, deadline: float) -> KeyFile | None:
        """The CURVE key of another node on this machine, which listens at `url`; None if it needs none or cannot be
        read.

        That node refuses a call without a key, and names its key file in the error. A file that belongs to another
        system user is ignored.
        """
        hello = pb.HelloRequest(protocol=wire.PROTOCOL).SerializeToString()
        failure, body = self._call(url, [None], b"", Method.HELLO, hello, deadline)
        referral = Referral.find(body) if failure else None
        key_and_owner = read_node_key(referral.key_file) if referral else None
        if key_and_owner is None or key_and_owner[1] != os.geteuid():
            return None
        return KeyFile(z85.decode(key_and_owner[0].public), z85.decode(key_and_owner[0].secret), "")

    def _call(
        self, url: str, keys: Sequence[KeyFile | None], token: bytes, method: Method, request: bytes, deadline: float
    ) -> tuple[str, bytes]:
        """Make one call to `url`. Returns the error text ("" on success) and the response payload.

        It connects with each of the CURVE `keys` at once, and uses the first connection that opens. During a key
        rotation, it is not known which key the other member accepts.
        """
        opened = contextlib.ExitStack()
        try:
            dialed = zmq.Poller()
            for key in keys:
                dialed.register(opened.enter_context(sockets.client_dealer(self._context, url, key)), zmq.POLLOUT)
            connected = dialed.poll(_ms_until(deadline))
            if not connected:
                return DEADLINE_EXCEEDED, b""
            caller = connected[0][0]
            # The token goes into slot 1, which the call names in its status field. The call's id is 1 too.
            login = wire.encode(0, wire.Kind.TOKEN, 0, 1, token) if token else b""
            caller.send(login + wire.encode(method, wire.Kind.CALL, int(bool(token)), 1, request), zmq.NOBLOCK)
            while caller.poll(_ms_until(deadline)):
                for record in wire.decode(caller.recv(zmq.NOBLOCK)):
                    if record.kind == wire.Kind.REPLY and record.id == 1:
                        failure = record.payload.decode(errors="replace") if record.status else ""
                        return failure, record.payload
            return DEADLINE_EXCEEDED, b""
        except (zmq.ZMQError, wire.MalformedBatch) as error:
            return str(error), b""
        finally:
            opened.close()


def _ms_until(deadline: float) -> int:
    return max(0, int((deadline - time.monotonic()) * 1000))
