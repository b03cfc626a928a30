"""Prints the running members of this machine's cluster whose release is too old for a rolling upgrade to this one.

    the local member, or its store if it is stopped ──▶ the members' addresses ──▶ each member's release

A member is asked at its native port, and then for /version at its client URLs. Neither needs a login. Both ports may
be closed to this machine, as they are by default, so a member that does not respond only causes a warning.
"""

from __future__ import annotations

import json
import os
import re
import ssl
import sys
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPException
from pathlib import Path
from urllib.parse import urlsplit

from cluster.cli import running_node
from cluster.config import curve, node
from cluster.config.sources import gather
from cluster.datadir import files
from cluster.supervisor.monitoring.node_caller import NodeCaller
from kvorum import etcd_pb2 as pb
from kvorum._shared import http_get
from kvorum._shared.threads import parallel_map
from kvorum.wire import PROTOCOL, Method
from storage import row_keys
from storage.engine.rocks import RocksEngine
from storage.state import membership

CALL_SECONDS = 3.0
_TOO_OLD = re.compile(r"0\.[0-7]\.")
_HELLO = pb.HelloRequest(protocol=PROTOCOL).SerializeToString()
_RULE = "Every member must be stopped, or run 0.8.0 or later"


def main() -> int:
    """Print the old members on one line, or nothing if none is found. Warnings go to stderr."""
    if not running_node.has_unit():
        return 0
    try:
        releases = _releases()
    except (OSError, ValueError, KeyError) as error:
        print(f"kvorum: warning: the members' releases are unknown ({error}). {_RULE}", file=sys.stderr)
        return 0
    if old := [f"{name} runs {release}" for name, release in releases if _TOO_OLD.match(release)]:
        print(", ".join(old))
    elif unknown := [name for name, release in releases if not release]:
        print(f"kvorum: warning: cannot ask {', '.join(unknown)} for the release. {_RULE}", file=sys.stderr)
    return 0


def _releases() -> list[tuple[str, str]]:
    """The name and the release of each member, except for a stopped local one. The release is "" if it is unknown."""
    data_dir = running_node.find_data_dir("")
    if not files.has_member(data_dir):
        return []
    if running_node.runs(data_dir):
        caller = running_node.RunningNode(data_dir).caller
        hello = pb.HelloResponse.FromString(_call(caller, Method.HELLO, _HELLO))
        own_id = hello.header.member_id
        found = [(hello.name, hello.version)]
        members = _listed_members(caller, hello)
    else:
        own_id = int(json.loads(Path(data_dir, "member.json").read_bytes())["member_id"], 16)
        found = []
        members = _stored_members(data_dir)
    others = [one for one in members if own_id != one.member.ID]
    names = [one.member.name for one in others]
    releases = parallel_map(_Inquirer(members).release, others)
    return found + sorted(zip(names, releases, strict=True))


def _call(caller: NodeCaller, method: Method, request: bytes) -> bytes:
    """Call the local member. Raises OSError."""
    failure, body = caller.call(method, request, time.monotonic() + CALL_SECONDS)
    if failure:
        raise OSError(f"the member on this machine does not respond: {failure}")
    return body


def _listed_members(caller: NodeCaller, hello: pb.HelloResponse) -> list[pb.MemberPublish]:
    """The addresses of the members that have ever started, according to the running local member."""
    endpoints = {one.member_id: one for one in hello.members}
    listed = pb.MemberListResponse.FromString(_call(caller, Method.MEMBER_LIST, b"")).members
    return [pb.MemberPublish(member=one, endpoint=endpoints.get(one.ID)) for one in listed if one.name]


def _stored_members(data_dir: str) -> list[pb.MemberPublish]:
    """The addresses of the members that have ever started, according to the stopped local member's store."""
    with closing(RocksEngine.view(Path(data_dir, "store"))) as store:
        rows = [value for _, value in store.scan(row_keys.MEMBER, row_keys.MEMBER_END)]
        changed = store.get(membership.ROW)
    if not rows:
        raise ValueError(f"the store in {data_dir} lists no members")
    removed = membership.unpack(changed).removed if changed else ()
    return [one for one in map(pb.MemberPublish.FromString, rows) if one.member.ID not in removed]


class _Inquirer:
    """Asks other members for their release, with the keys that the local member's configuration file names."""

    def __init__(self, members: list[pb.MemberPublish]) -> None:
        self._settings: Mapping[str, str] = gather({"config-file": running_node.UNIT_CONFIG}, {}, lambda _: None)
        config = node.resolve({})._replace(listen_native="", curve=curve.resolve(self._path))
        self._caller = NodeCaller(config, lambda: b"")
        self._owners = Counter(url for one in members for url in set(one.member.clientURLs))

    def release(self, published: pb.MemberPublish) -> str:
        """The member's release, or "" if it does not respond."""
        if native := published.endpoint.native:
            failure, body = self._caller.call(Method.HELLO, _HELLO, time.monotonic() + CALL_SECONDS, native)
            hello = pb.HelloResponse.FromString(b"" if failure else body)
            if hello.header.member_id == published.member.ID:  # an address on loopback leads to the local member
                return hello.version
        # A URL that several members advertise is on loopback, or a load balancer's.
        urls = [url for url in published.member.clientURLs if self._owners[url] == 1]
        return next(filter(None, map(self._release_at, urls)), "")

    def _release_at(self, url: str) -> str:
        """The release that /version reports at a client URL, or "" if there is no such response."""
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https"):
            return ""
        try:
            tls = self._tls() if parts.scheme == "https" else None
            port = parts.port or (443 if tls else 80)
            _, body = http_get.get((parts.hostname or "", port), "/version", CALL_SECONDS, tls)
            return str(json.loads(body)["kvorum"])
        except OSError, HTTPException, ValueError, KeyError, TypeError:
            return ""

    def _tls(self) -> ssl.SSLContext:
        """A context that presents the local member's certificate, and accepts any.

        No setting names the CA of the members' certificates. The request has no secret, and a forged response can do no
        more than refuse the installation, or hide an old member as silence would.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if certificate := self._path("cert-file"):
            context.load_cert_chain(certificate, self._path("key-file"))
        return context

    def _path(self, setting: str) -> str:
        value = self._settings.get(setting, "")
        return value and os.path.join(running_node.UNIT_DIRECTORY, value)
