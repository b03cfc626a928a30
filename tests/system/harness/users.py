"""Enables authentication on a real cluster, with the users root and Ada, and makes JSON calls with their tokens."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from typing import Any

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster


def enable(cluster: Cluster) -> None:
    """Root may do everything, and Ada may read and write from a to c."""
    for name in ("root", "ada"):
        cluster.request(0, Method.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
        cluster.request(0, Method.USER_ADD, pb.AuthUserAddRequest(name=name, password="secret"))
        cluster.request(0, Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name))
    permission = pb.Permission(permType=pb.Permission.READWRITE, key=b"a", range_end=b"c")
    cluster.request(0, Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
    cluster.request(0, Method.AUTH_ENABLE, pb.AuthEnableRequest())


def post(gateway: str, path: str, request: object, token: str = "") -> tuple[int, Any]:
    """The status and the answer of a call in JSON."""
    call = urllib.request.Request(f"http://{gateway}/v3/{path}", json.dumps(request).encode())
    if token:
        call.add_header("Authorization", f"Bearer {token}")
    try:
        with urllib.request.urlopen(call, timeout=20) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)
