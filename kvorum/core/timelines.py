"""Tells a client's cluster from another one with the same ID, by the timeline in a node's response to Hello.

    the node reports                         the client
    a timeline or instance that it knows     uses the node
    another timeline, and no restore         refuses it
    no timeline yet, and no restore          tries again later, if it knows a timeline
    anything else                            uses it, unless the address may be behind a tunnel

docs/internals/client-design.md has the argument. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import ClientUrl
from kvorum.core.endpoints import is_forwarded, is_local

REPEAT_SECONDS = 0.25
"""How soon Hello is repeated at a node whose timeline has not begun."""
_OTHER_CLUSTER = "kvorum: the node belongs to another cluster with the same ID"
_REMEDY = "If the cluster was created anew on purpose, restart this program or create a new client"
_TWIN = "kvorum: the advertised address leads to another cluster with the same ID"
_NOT_BEGUN = "kvorum: the node cannot show yet that it belongs to this client's cluster"
_UNPROVEN = (
    "kvorum: the node may belong to another cluster, because this client's is behind a forwarded port. "
    "If it is a member, add it to the endpoints"
)


class Timelines:
    """What a client knows about its cluster. All of its channels share it, in any thread: each change is one step.

    `listed` are the endpoints that the user has given.
    """

    def __init__(self, listed: Iterable[str]) -> None:
        self._listed = set(listed)
        self._named: set[str] = set()  # in a command's client, the endpoints that its user has given
        self._named_ids: dict[int, set[int]] = {}  # the timelines at such endpoints, by cluster ID
        self._ids: set[int] = set()  # the first timeline, and one for each restore
        self._instance_id = ""  # of the node that was admitted last
        self._is_local = False  # a member was reached at its own port on this machine

    @property
    def are_known(self) -> bool:
        return bool(self._ids)

    def share(self, named_ids: dict[int, set[int]], named: Iterable[str]) -> None:
        """Make this one of a command's clients, which all get the same `named_ids`.

        The user has given only the endpoints in `named`. At the others, the client refuses a twin of their cluster.
        """
        self._named = set(named)
        self._named_ids = named_ids

    def admit(self, hello: pb.HelloResponse, endpoint: str, address: str) -> None:
        """Check the first response on a connection, and learn from it. `endpoint` has led to the node at `address`.

        Raises:
          Refused: a listed endpoint leads to another cluster.
          Unavailable: the node must not be used, but the client's cluster may still be reached.
        """
        is_listed = endpoint in self._listed or (isinstance(endpoint, ClientUrl) and not endpoint.options.is_discovered)
        is_same_instance = bool(hello.instance_id) and hello.instance_id == self._instance_id
        is_named = endpoint in self._named
        if hello.timeline.id not in self._ids and not is_same_instance:
            if not is_named:
                self._require_no_twin(hello)
            self._require_no_doubt(hello, address, is_listed=is_listed)
        if is_listed:
            self._listed.add(address)  # watches and renewals dial it directly
        if is_named:
            self._named.add(address)
        self._instance_id = hello.instance_id or self._instance_id
        self.learn(hello, address)

    def learn(self, hello: pb.HelloResponse, address: str) -> None:
        """Learn from any response of the admitted node at `address`."""
        if hello.timeline.id:
            self._ids.add(hello.timeline.id)
            if address in self._named:
                self._named_ids.setdefault(hello.header.cluster_id, set()).add(hello.timeline.id)
        own = [member.native for member in hello.members if member.member_id == hello.header.member_id]
        if is_local(address) and any(native and not is_forwarded(address, native) for native in own):
            self._is_local = True

    def learn_urls(self, own: Iterable[str], address: str) -> None:
        """Learn from the client URLs that the admitted node at `address` advertises for itself."""
        port = address.rpartition(":")[2]
        if is_local(address) and any(url.removesuffix("/").endswith(f":{port}") for url in own):
            self._is_local = True

    def _require_no_twin(self, hello: pb.HelloResponse) -> None:
        """Raise Refused if the node has the cluster ID of a named endpoint, but belongs to another cluster.

        Any other node is left to the command, which reports what it finds there.
        """
        timeline = hello.timeline
        known = self._named_ids.get(hello.header.cluster_id)
        if known and timeline.id and not timeline.restored and timeline.id not in known:
            raise errors.Refused(_TWIN, errors.Code.FAILED_PRECONDITION)

    def _require_no_doubt(self, hello: pb.HelloResponse, address: str, *, is_listed: bool) -> None:
        """Raise the error for a node that has given no proof, unless it can be used all the same."""
        if self._ids and hello.HasField("timeline") and not hello.timeline.restored:
            if not hello.timeline.id:
                raise errors.Unavailable(_NOT_BEGUN)
            if is_listed:
                raise errors.Refused(f"{_OTHER_CLUSTER}. {_REMEDY}", errors.Code.FAILED_PRECONDITION)
            raise errors.Unavailable(_OTHER_CLUSTER)
        if not is_listed and is_local(address) and not self._is_local:
            raise errors.Unavailable(_UNPROVEN)


def has_not_begun(hello: pb.HelloResponse) -> bool:
    """Whether the node will report a timeline, but has none yet."""
    return hello.HasField("timeline") and not hello.timeline.id
