"""A cluster whose members come and go, and a client that writes meanwhile."""

from __future__ import annotations

import threading
import time

import kvorum
from cluster.cli import local
from cluster.runtime.exits import Exit
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually


class ChangingCluster(Cluster):
    """A cluster of node 0 alone. `join` adds other nodes, and `remove` removes any."""

    def __enter__(self) -> ChangingCluster:
        self.members = [0]
        try:
            self.begin(0, state="new")
        except BaseException:
            self.close()
            self._print_logs()
            raise
        return self

    def url(self, node: int) -> str:
        return self.places[node].url(local.STEP_PEER, "http")

    def begin(self, node: int, *, state: str = "existing", wait: bool = True, members: list[int] | None = None) -> None:
        """Start a node with --initial-cluster naming these members, by default the present ones."""
        names = [f"{self.places[one].name}={self.url(one)}" for one in (members or self.members)]
        settings = {"initial-cluster": ",".join(names), "initial-cluster-state": state}
        self.start(node, settings=settings, wait=wait)

    def ask(self, method: Method, request: object, node: int | None = None) -> object:
        """Make a change at a member. Repeat it while the cluster is busy with the change before, or with a learner, and
        if it is perhaps done. Returns the answer, or True if a repetition was refused because it had been done."""
        perhaps_done = False

        def attempt() -> object | None:
            nonlocal perhaps_done
            try:
                return self.request(self.members[0] if node is None else node, method, request)  # type: ignore[arg-type]
            except errors.Unavailable, errors.NotEnoughStarted, errors.LearnerNotReady:
                return None
            except errors.Ambiguous, TimeoutError:
                perhaps_done = True
                return None
            except errors.Refused:
                if not perhaps_done:
                    raise
                return True

        return eventually(attempt, what=str(request))

    def join(self, node: int, *, learner: bool = False) -> int:
        """Add a node and start it. Returns its id."""
        self.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[self.url(node)], isLearner=learner))
        self.members.append(node)
        self.begin(node)
        return self.id(node)

    def remove(self, node: int) -> None:
        """Remove a node, by a call at another one, and wait until it has ended by itself."""
        id = self.id(node)
        self.members.remove(node)
        self.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=id))
        assert self.wait(node) == Exit.REMOVED

    def listed(self, node: int) -> list[pb.Member]:
        answer = self.request(node, Method.MEMBER_LIST, pb.MemberListRequest())
        assert isinstance(answer, pb.MemberListResponse)
        return list(answer.members)

    def id(self, node: int) -> int:
        """As soon as the member that is asked has applied that this node was added."""
        url = self.url(node)
        return eventually(
            lambda: sum(one.ID for one in self.listed(self.members[0]) if url in one.peerURLs),
            tolerated=(OSError, errors.Unavailable, errors.Ambiguous),  # a test may be killing its processes
        )

    def hashes(self) -> set[int]:
        """The members' hashes of the same revision."""
        revision = max(self._hash(node, 0).header.revision for node in self.members)
        eventually(lambda: all(self._hash(node, 0).header.revision >= revision for node in self.members))
        return {self._hash(node, revision).hash for node in self.members}

    def _hash(self, node: int, revision: int) -> pb.HashKVResponse:
        answer = self.request(node, Method.HASH_KV, pb.HashKVRequest(revision=revision))
        assert isinstance(answer, pb.HashKVResponse)
        return answer


class Writer:
    """Puts up to 100 keys a second. `written` has those that were acknowledged."""

    def __init__(self, endpoints: list[str]) -> None:
        self.written: list[str] = []
        self._over = threading.Event()
        self._client = kvorum.client(endpoints, timeout=20)
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()
        self._client.close()

    def _run(self) -> None:
        number = 0
        while not self._over.wait(0.01):
            try:
                self._client.put(f"key/{number:06}", str(number))
            except errors.KvorumError:
                time.sleep(0.05)  # tried again with the same key
                continue
            self.written.append(f"key/{number:06}")
            number += 1
