"""This member's identity, as it appears in response headers, the member list and Hello responses."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from cluster import version
from cluster.config import compatibility
from cluster.config.node import NodeConfig
from kvorum import etcd_pb2 as pb
from kvorum import wire
from storage import tags
from storage.protobuf import varint
from storage.state.membership import Membership, first


def first_members(config: NodeConfig) -> Membership:
    """The membership that the member starts with, which applies until a Raft log entry changes it."""
    members = [pb.Member(ID=member.id, peerURLs=member.peer_urls) for member in config.members]
    return first(members, joins=config.joined)


class Node:
    """This member's names and versions, and the messages that carry them."""

    def __init__(self, config: NodeConfig) -> None:
        self.name = config.name
        self.member_id = config.member_id
        self.snapshot_id = config.snapshot_id
        self.instance_id = secrets.token_hex(8)
        self.version = version.KVORUM
        self.etcd_version = version.ETCD
        self._encoded_ids = (
            tags.RESPONSE_HEADER_CLUSTER_ID
            + varint(config.cluster_id)
            + tags.RESPONSE_HEADER_MEMBER_ID
            + varint(config.member_id)
        )
        self._term = -1
        self._tail = b""
        self.endpoint = pb.Endpoint(
            member_id=config.member_id, name=config.name, native=config.advertise_native, watch=config.advertise_watch
        )
        self.publication = pb.MemberPublish(
            member=pb.Member(
                ID=config.member_id,
                name=config.name,
                clientURLs=list(config.advertise_client_urls),
            ),
            endpoint=self.endpoint,
            leader_priority=config.leader_priority,
            etcd_version=self.etcd_version,
            feature_level=compatibility.feature_level(config.compatible_with),
        )

    def header(self, revision: int, term: int) -> bytes:
        """The encoded ResponseHeader, which is field 1 of every response. It precedes the other fields."""
        if term != self._term:
            self._term = term
            self._tail = tags.RESPONSE_HEADER_RAFT_TERM + varint(term) if term else b""
        body = (
            self._encoded_ids + tags.RESPONSE_HEADER_REVISION + varint(revision) + self._tail
            if revision
            else self._encoded_ids + self._tail
        )
        return tags.HEADER + varint(len(body)) + body

    def hello(self, published: Sequence[pb.MemberPublish], request_bytes_max: int) -> pb.HelloResponse:
        """The response to a native client's Hello request, which tells it the protocol, the limits and the endpoints.

        `published` are the members that have announced their addresses through the Raft log. If there are none yet, the
        response lists only this member, which the client has already reached.
        """
        return pb.HelloResponse(
            protocol=wire.PROTOCOL,
            version=self.version,
            name=self.name,
            members=[each.endpoint for each in published] or [self.endpoint],
            request_bytes_max=request_bytes_max,
            sessions=True,
            cancellation=True,
            instance_id=self.instance_id,
        )
