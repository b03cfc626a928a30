"""Hello, the first call on each connection. Its response identifies the node, and lists the cluster's members. Pure."""

from __future__ import annotations

from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import PROTOCOL

HANDSHAKE_REFUSED = 0x102
"""The status of Hello from kvorum._connections.grpc: the two ends disagree about TLS or the protocol."""
NOT_KVORUM = 0x103
"""The status of Hello from kvorum._connections.grpc: the server lacks kvorum's methods, which this client needs."""


class Identity(NamedTuple):
    """The IDs of the node that the client expects at an address, because another port of that node has named the
    address. A field is None if it is unknown."""

    member_id: int
    cluster_id: int | None = None
    instance_id: str | None = None
    """The random ID that the node has chosen at its start."""


class HandshakeFailed(Exception):
    """The `__cause__` of a Refused that comes from a failed handshake, not from a member's response.

    During a rotation of certificates or keys, such a failure is temporary.
    """


class KeyRefused(errors.Refused):
    """No node allows the client's CURVE key, so the request was not sent.

    It has the code of an outage, because what is already running waits for a rotation of the keys to end.
    """

    code = errors.Code.UNAVAILABLE


def key_refused(endpoint: str, reason: str) -> KeyRefused:
    """The error for a connection that has ended because the node refused the client's CURVE key."""
    refusal = KeyRefused(f"{errors.Unreachable.text}: {endpoint}: {reason}")
    refusal.__cause__ = HandshakeFailed("the node's directory of allowed keys lacks the client's key")
    return refusal


def is_from_handshake(error: errors.KvorumError) -> bool:
    return isinstance(error.__cause__, HandshakeFailed)


def hello_request(client: str) -> bytes:
    return pb.HelloRequest(protocol=PROTOCOL, client=client, chunks=True, parts=True).SerializeToString()


def is_direct(address: str, hello: pb.HelloResponse) -> bool:
    """Whether `address` leads only to the member that has responded.

    An address that this member does not advertise, or that others advertise too, may be a load balancer or a name with
    several addresses.
    """
    owners = [member.member_id for member in hello.members if member.native == address]
    return address.startswith("ipc://") or not hello.members or owners == [hello.header.member_id]


def is_other_cluster(cluster: int, header: pb.ResponseHeader) -> bool:
    """Whether the header is from another cluster. An ID of 0 is unknown: etcd tells its own only after a login."""
    return bool(cluster) and header.cluster_id not in (0, cluster)


def require_cluster(cluster: int, header: pb.ResponseHeader) -> None:
    """Raise Refused if the header is from another cluster."""
    if is_other_cluster(cluster, header):
        raise errors.Refused(f"kvorum: the node belongs to cluster {header.cluster_id:x}, not {cluster:x}")


def identity_of(hello: pb.HelloResponse) -> Identity:
    return Identity(hello.header.member_id, hello.header.cluster_id, hello.instance_id)


def is_other_node(expected: Identity | None, hello: pb.HelloResponse) -> bool:
    """Whether the response to Hello is from a node other than the expected one. False if none is expected.

    The instance ID, which a node draws at random when it starts, is compared too, because two clusters with equal
    settings have equal cluster and member IDs.
    """
    if expected is None:
        return False
    return (
        expected.member_id != hello.header.member_id
        or expected.cluster_id not in (None, hello.header.cluster_id)
        or expected.instance_id not in (None, hello.instance_id)
    )


def hello_error(status: int, text: str) -> errors.KvorumError:
    if status not in (HANDSHAKE_REFUSED, NOT_KVORUM):
        return errors.from_wire(status, text)
    refusal = errors.Refused(text, errors.Code.FAILED_PRECONDITION)
    if status == HANDSHAKE_REFUSED:
        refusal.__cause__ = HandshakeFailed("the client and the server disagree about TLS or the protocol")
    return refusal
