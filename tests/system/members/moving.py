"""A cluster whose members move to other peer URLs."""

from __future__ import annotations

from collections.abc import Sequence

from cluster.cli import local
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import eventually


class MovingCluster(ChangingCluster):
    """The first `founders` nodes found the cluster, and the others are added. A node moves to 127.0.0.2."""

    founders = 3

    def __enter__(self) -> MovingCluster:
        self.moved: set[int] = set()
        """The nodes whose settings have the new peer URL."""
        self.members = list(range(self.founders))
        self.first_settings: dict[int, dict[str, str]] = {}
        try:
            for node in self.members:
                self.begin(node, state="new", wait=False)
            self.await_ready()
            for node in range(self.founders, len(self.places)):
                self.join(node)
        except BaseException:
            self.close()
            self._print_logs()
            raise
        return self

    def old_url(self, node: int) -> str:
        return self.places[node].url(local.STEP_PEER, "http")

    def new_url(self, node: int) -> str:
        return f"http://127.0.0.2:{self.places[node].port + local.STEP_PEER}"

    def url(self, node: int) -> str:
        return self.new_url(node) if node in self.moved else self.old_url(node)

    def initial_cluster(self, nodes: Sequence[int]) -> str:
        return ",".join(f"{self.places[node].name}={self.url(node)}" for node in nodes)

    def begin(self, node: int, *, state: str = "existing", wait: bool = True, members: list[int] | None = None) -> None:
        listed = self.initial_cluster(members or self.members)
        self.first_settings[node] = {"initial-cluster": listed, "initial-cluster-state": state}
        self.run(node, wait=wait)

    def run(self, node: int, settings: dict[str, str] | None = None, *, wait: bool = True) -> None:
        """Start a node at its present URL, with the --initial-cluster of its first start unless `settings` has one."""
        urls = {"listen-peer-urls": self.url(node), "initial-advertise-peer-urls": self.url(node)}
        self.start(node, settings=self.first_settings[node] | urls | (settings or {}), wait=wait)

    def update(self, node: int, url: str) -> None:
        """Give the node this peer URL in the member list, and wait until it has applied that."""
        name = self.places[node].name
        id = eventually(lambda: sum(one.ID for one in self.listed(node) if one.name == name))
        self.ask(Method.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=id, peerURLs=[url]), node)
        eventually(lambda: any(one.peerURLs == [url] for one in self.listed(node)))

    def await_voters(self) -> dict[str, int]:
        """Wait until all members are healthy voters at their present URLs. Returns their IDs by URL."""
        urls = set(map(self.url, self.members))

        def settled() -> dict[str, int] | None:
            listed = self.listed(self.members[0]) if all(map(self.healthy, self.members)) else []
            voters = {",".join(one.peerURLs): one.ID for one in listed if not one.isLearner}
            return voters if voters.keys() == urls and len(listed) == len(urls) else None

        return eventually(settled, what=f"the voters {sorted(urls)}")
