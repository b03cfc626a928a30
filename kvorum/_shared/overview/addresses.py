"""Lists the addresses at which each member may be reached, given the endpoint that has reached its cluster.

A member has a *native* address, for kvorum's own protocol, and client URLs, for etcd's. *Hello* is kvorum's handshake,
whose response identifies the node and lists the members' native addresses. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvorum import etcd_pb2 as pb

PIN = "#"
"""The separator in `URL#ID`, which means the member with this hexadecimal ID behind the load balancer at URL."""


def addresses(
    hello: pb.HelloResponse, members: Iterable[pb.Member], via: str, *, client_urls: bool = False
) -> dict[int, list[str]]:
    """The addresses of each member by its ID, in the order to try. `via` is the endpoint that has returned `hello`.

    The native address comes first. The member's client URLs follow if `via` is itself a client URL, or if `client_urls`
    is set. Last comes `via#ID`, if `via` may be a load balancer. That is assumed if the cluster has several members,
    and `via` is a client URL that does not belong to exactly one of them.
    """
    natives = {one.member_id: [one.native] for one in hello.members if one.native}
    urls = {member.ID: list(member.clientURLs) for member in members}
    own = urls.get(hello.header.member_id, [])
    via = via.partition(PIN)[0]
    is_url = is_grpc(hello) or via.startswith("http://") or _port(via) in map(_port, own)
    if not (is_url or client_urls):
        return {id: natives.get(id, []) for id in urls}
    owners = [id for id, advertised in urls.items() if _authority(via) in map(_authority, advertised)]
    may_balance = is_url and len(owners) != 1 and len(urls) > 1
    found = {}
    for id, advertised in urls.items():
        # The member's own URLs, without the load balancer's. Those with the scheme of `via` come first.
        direct = [url for url in advertised if not (may_balance and _authority(url) == _authority(via))]
        direct.sort(key=lambda url: url.partition("://")[0] != via.partition("://")[0])
        balanced = [f"{via}{PIN}{id:x}"] if may_balance and advertised else []
        found[id] = [*natives.get(id, []), *direct, *balanced]
    return found


def is_grpc(hello: pb.HelloResponse) -> bool:
    """Whether this Hello response has come over gRPC. The gRPC transport lists a member, but no native address."""
    return bool(hello.members) and not any(one.native for one in hello.members)


def is_etcd(hello: pb.HelloResponse) -> bool:
    """Whether the server has only etcd's methods. It then has no Hello, and the gRPC transport has built `hello`."""
    return is_grpc(hello) and not hello.name


def _authority(url: str) -> str:
    return url.rpartition("://")[2].removesuffix("/")


def _port(url: str) -> str:
    return _authority(url).rpartition(":")[2]
