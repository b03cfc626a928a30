"""Hello, the first call on each connection. Its response identifies the node, and lists the cluster's members. Pure."""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.connection import HANDSHAKE_REFUSED, NOT_KVORUM, Connection, Identity
from kvorum.wire import PROTOCOL


class HandshakeFailed(Exception):
    """The `__cause__` of a Refused that comes from a failed handshake, not from a member's response.

    During a rotation of certificates or keys, such a failure is temporary.
    """


class KeyRefused(errors.Refused, errors.Unreachable):
    """A node does not allow the client's CURVE key. Handlers of Unreachable, which 0.7.0 raised, catch it too."""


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


def read_hello(connection: Connection, status: int, payload: bytes, cluster: int) -> pb.HelloResponse:
    """Decode and check the response. `cluster` is the ID of the client's cluster, or 0 if it is not known yet.

    Raises:
      Refused: the client can never use this node.
      Unavailable, Ambiguous: it cannot use the node now.
      DecodeError: the response is malformed.
    """
    if status:
        raise hello_error(status, payload.decode("utf-8", "replace"))
    hello = pb.HelloResponse.FromString(payload)
    if hello.protocol != PROTOCOL:
        raise errors.VersionMismatch(f"{errors.VersionMismatch.text}: the node speaks {hello.protocol}")
    # `expected` is set if another port has named `connection.found` as its node's native address.
    if is_other_node(connection.expected, hello):
        raise errors.Unavailable(f"kvorum: names {connection.found} for kvorum clients, but another node is there")
    require_cluster(cluster, hello.header)
    return hello


def hello_error(status: int, text: str) -> errors.KvorumError:
    if status not in (HANDSHAKE_REFUSED, NOT_KVORUM):
        return errors.from_wire(status, text)
    refusal = errors.Refused(text, errors.Code.FAILED_PRECONDITION)
    if status == HANDSHAKE_REFUSED:
        refusal.__cause__ = HandshakeFailed("the client and the server disagree about TLS or the protocol")
    return refusal
