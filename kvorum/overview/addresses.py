"""The addresses at which a member may be reached, given the endpoint that has reached its cluster. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from kvorum import etcd_pb2 as pb

PIN = "#"
"""The separator in `URL#ID`, which means the member with this hexadecimal ID behind the load balancer at URL."""


def addresses(
    hello: pb.HelloResponse, members: Iterable[pb.Member], via: str, *, client_urls: bool = False
) -> dict[int, list[str]]:
    """The addresses of each member by its ID, in the order to try.

    They are its native address, its client URLs, and `via` as a load balancer. `via` is the endpoint that has returned
    `hello`. The last two kinds apply only if it is a client URL. With `client_urls`, the client URLs always apply.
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
        direct = [url for url in advertised if not (may_balance and _authority(url) == _authority(via))]
        direct.sort(key=lambda url: url.partition("://")[0] != via.partition("://")[0])
        balanced = [f"{via}{PIN}{id:x}"] if may_balance and advertised else []
        found[id] = [*natives.get(id, []), *direct, *balanced]
    return found


def is_grpc(hello: pb.HelloResponse) -> bool:
    """Whether this Hello has come over gRPC: kvorum._connections.grpc lists the member without a native address."""
    return bool(hello.members) and not any(one.native for one in hello.members)


def is_etcd(hello: pb.HelloResponse) -> bool:
    """Whether the server has only etcd's methods, so that kvorum._connections.grpc has made this Hello up."""
    return is_grpc(hello) and not hello.name


def _authority(url: str) -> str:
    return url.rpartition("://")[2].removesuffix("/")


def _port(url: str) -> str:
    return _authority(url).rpartition(":")[2]
