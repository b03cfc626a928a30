"""kvorumctl uses a working endpoint when others refuse connections, are silent, have no leader, or are learners."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.kvorum.fake import CLUSTER, FakeNode
from tests.support.ctl import Start, ctl

Make = Callable[[str], str]
KINDS = ["refusing", "silent", "leaderless", "learner"]


def http_port(stack: ExitStack, node: FakeNode) -> str:
    """The URL of a server that names the node's native endpoint, as etcd's port of a node does."""

    class Hello(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(200)
            self.end_headers()
            header = {"cluster_id": CLUSTER, "member_id": 0xA1}
            members = [{"member_id": 0xA1, "native": node.address}]
            self.wfile.write(json.dumps({"header": header, "members": members}).encode())

        def log_message(self, format: str, *args: object) -> None:
            """stderr is the command's."""

    server = stack.enter_context(HTTPServer(("127.0.0.1", 0), Hello))
    threading.Thread(target=server.serve_forever, args=(0.01,)).start()
    stack.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"


@pytest.fixture(params=["tcp", "http"])
def endpoint(request: pytest.FixtureRequest, start: Start, node: FakeNode) -> Iterator[Make]:
    """Makes an endpoint of one of KINDS, or a "working" one for `node`."""

    def make(kind: str) -> str:
        if kind in ("refusing", "silent"):
            held = stack.enter_context(socket.socket())
            held.bind(("127.0.0.1", 0))
            if kind == "silent":
                held.listen()
            return f"{request.param}://127.0.0.1:{held.getsockname()[1]}"
        status = pb.StatusResponse(leader=int(kind == "learner"), isLearner=kind == "learner").SerializeToString()
        made = node
        if kind != "working":
            answers = {Method.STATUS: status, Method.RANGE: b""}
            made = start(lambda call: answers.get(call.method, errors.NoLeader()))
        return made.address if request.param == "tcp" else http_port(stack, made)

    with ExitStack() as stack:
        yield make


@pytest.mark.parametrize("kind", KINDS)
def test_a_write_goes_to_the_working_endpoint_without_waiting_for_the_other(endpoint: Make, kind: str) -> None:
    endpoints = f"--endpoints={endpoint(kind)},{endpoint('working')}"
    assert ctl(endpoints, "--dial-timeout=1h", "--command-timeout=1m", "put", "k", "v") == (0, b"OK\n", b"")


def test_without_a_leader_the_command_is_still_sent(endpoint: Make) -> None:
    endpoints = f"--endpoints={endpoint('leaderless')},{endpoint('leaderless')}"
    assert ctl(endpoints, "--dial-timeout=1m", "get", "--consistency=s", "k") == (0, b"", b"")


def test_all_endpoints_down_is_a_bad_connection(endpoint: Make) -> None:
    endpoints = [endpoint("refusing"), endpoint("refusing")]
    code, _, err = ctl(f"--endpoints={','.join(endpoints)}", "--dial-timeout=200ms", "get", "k")
    assert (code, err.startswith(b"Error: cannot connect to the cluster")) == (2, True)


@pytest.mark.integration
@pytest.mark.parametrize("endpoint", ["http"], indirect=True)
def test_a_command_for_each_endpoint_goes_on_after_a_dead_one(endpoint: Make) -> None:
    dead, working = endpoint("refusing"), endpoint("working")
    code, out, err = ctl(f"--endpoints={dead},{working}", "--command-timeout=3s", "endpoint", "status")
    assert (code, working in out.decode(), dead in err.decode()) == (1, True, True)


def test_a_password_is_tried_once(start: Start) -> None:
    nodes = [start() for _ in range(3)]
    for node in nodes:
        node.users = {"ada": "right"}
    flags = [f"--endpoints={','.join(node.address for node in nodes)}", "--dial-timeout=1m"]
    assert ctl(*flags, "--user=ada:wrong", "get", "k") == (2, b"", f"Error: {errors.AuthFailed.text}\n".encode())
    assert ctl(*flags, "--user=ada:right", "get", "k")[0] == 0
    assert sum(call.method == Method.AUTHENTICATE for node in nodes for batch in node.batches for call in batch) == 2
