"""Changes of the membership at random, and what must be true afterwards, whatever has failed meanwhile."""

from __future__ import annotations

import itertools
import random
import threading
from collections import defaultdict
from collections.abc import Mapping

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster

MANY = {"max-learners": "31"}
"""The settings of the cluster."""
_PORTS = itertools.count(1000)
"""Of members that never start. Each URL is used once, also by the next round on the same cluster."""


def change_at_random(cluster: Cluster, client: int, over: threading.Event, pause: float = 0.0) -> dict[int, set[str]]:
    """Add learners that never start, move them and remove them, at any member, with this many seconds in between.
    Returns those that must be there at the end, each with the URLs that it may have: the last acknowledged one, and
    those of moves without a response, which may take effect at any later time. Any refusal but "too many learners" is a
    fault."""
    dice, sure, unknown = random.Random(client), dict[int, str](), defaultdict[int, set[str]](set)
    while not over.wait(pause):
        node, url = dice.randrange(3), f"http://127.0.0.1:{next(_PORTS)}"
        kind = dice.choice(["add", "move", "remove"]) if sure else "add"
        id = dice.choice([*sure]) if sure else 0
        before = sure.get(id, "")
        try:
            if kind == "add":
                request = pb.MemberAddRequest(peerURLs=[url], isLearner=True)
                answer = cluster.request(node, Method.MEMBER_ADD, request, timeout=1)
                assert isinstance(answer, pb.MemberAddResponse)
                sure[answer.member.ID] = url
            elif kind == "move":
                cluster.request(node, Method.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=id, peerURLs=[url]), timeout=1)
                sure[id] = url
            else:
                del sure[id]
                cluster.request(node, Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=id), timeout=1)
        except errors.TooManyLearners:
            pass
        except TimeoutError, errors.Ambiguous:
            if kind == "move":
                unknown[id].add(url)
        except errors.Unavailable:  # it was not done
            if kind == "remove":
                sure[id] = before
    return {id: {url} | unknown[id] for id, url in sure.items()}


def expect_members(cluster: Cluster, sure: Mapping[int, set[str]]) -> None:
    """All nodes know the same members, and these are among them."""
    assert len({tuple(ids(cluster, node)) for node in range(len(cluster.places))}) == 1
    answer = cluster.request(0, Method.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    assert isinstance(answer, pb.MemberListResponse)
    listed = {member.ID: member.peerURLs[0] for member in answer.members}
    assert not sure.keys() - listed.keys()
    wrong = {f"{id:x}": (listed[id], urls) for id, urls in sure.items() if listed[id] not in urls}
    assert not wrong, f"members with the URL that they have, and those that they may have: {wrong}"


def ids(cluster: Cluster, node: int) -> list[int]:
    """The members, as this node knows them."""
    answer = cluster.request(node, Method.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    assert isinstance(answer, pb.MemberListResponse)
    return [member.ID for member in answer.members]
