"""The programs and commands of docs/develop/write-a-client.md work as they are written."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from tests import skips
from tests.conftest import PortBlock, environment
from tests.support import installs, manual
from tests.support.manual import ROOT
from tests.system.harness.cluster import Cluster
from tests.system.realclients import go_programs
from tests.timing import HANG_SECONDS

ENDPOINT = "tcp://127.0.0.1:2381"
PYTHON = ".venv/bin/python"
Context = zmq.Context[zmq.Socket[bytes]]


def blocks(title: str, language: str) -> list[str]:
    return manual.blocks(manual.section(title, "write-a-client"), language)


PYTHON_COMMAND, GO_COMMANDS = blocks("Run the minimal client", "sh")


def run(*command: str, cwd: Path = ROOT) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=cwd, env=environment(), capture_output=True, text=True, timeout=installs.SECONDS)


def at(endpoint: str, example: str) -> str:
    """The example with another endpoint than the page's."""
    assert ENDPOINT in example, "only the test's own node may be used"
    return example.replace(ENDPOINT, f"tcp://{endpoint}")


def assert_succeeded(done: subprocess.CompletedProcess[str]) -> None:
    """Assert that the minimal client has printed what the page says."""
    (expected,) = blocks("Run the minimal client", "text")
    assert done.returncode == 0, done.stderr
    assert re.sub(r"revision \d+", "revision 2", done.stdout) == expected


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("node"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def go_module(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the Go client, in which the page's commands have generated the messages and run the client.

    It is built without cgo, so these tests cover an implementation of ZMTP 3.0 that is not libzmq.
    """
    go = Path(go_programs.compiler())
    skips.program("protoc")
    skips.program("protoc-gen-go")
    clone = tmp_path_factory.mktemp("clone")
    module = clone / "bindings/minimal"
    shutil.copytree(ROOT / "bindings/minimal", module, ignore=shutil.ignore_patterns("kvorumpb"))
    (clone / "kvorum").symlink_to(ROOT / "kvorum")
    script = f"export CGO_ENABLED=0 PATH={shlex.quote(str(go.parent))}:$PATH\n" + at(cluster.endpoint(0), GO_COMMANDS)
    assert_succeeded(run("sh", "-ec", script, cwd=clone))
    return module


@pytest.fixture(scope="module", params=["python", pytest.param("go", marks=pytest.mark.integration)])
def program(request: pytest.FixtureRequest) -> list[str]:
    """The command of a minimal client, without the endpoint."""
    if request.param == "python":
        python, script, endpoint = PYTHON_COMMAND.split()
        assert (python, endpoint) == (PYTHON, ENDPOINT)
        return [sys.executable, script]
    module = request.getfixturevalue("go_module")
    built = run("env", "CGO_ENABLED=0", go_programs.compiler(), "build", "-o", "minimal", ".", cwd=module)
    assert built.returncode == 0, built.stderr
    return [str(module / "minimal")]


def test_the_client_puts_gets_holds_a_lease_and_watches(program: list[str], cluster: Cluster) -> None:
    assert_succeeded(run(*program, f"tcp://{cluster.endpoint(0)}"))
    with kvorum.client(cluster.endpoint(0)) as client:
        assert client.get("minimal/greeting") == (None, None)


@pytest.mark.soak
def test_the_client_works_while_the_first_listed_member_is_down(program: list[str], tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:

        def first_listed(node: int) -> int:
            hello = cluster.request(node, Method.HELLO, pb.HelloRequest(protocol=1))
            return cluster.endpoints.index(hello.members[0].native.removeprefix("tcp://"))

        named = next(node for node in range(3) if first_listed(node) != node)
        down = first_listed(named)
        cluster.stop(down)
        cluster.await_ready()
        assert first_listed(named) == down
        assert_succeeded(run(*program, f"tcp://{cluster.endpoint(named)}"))


@pytest.mark.integration
def test_the_client_reports_an_unreachable_node(program: list[str], ports: PortBlock) -> None:
    done = run(*program, f"tcp://127.0.0.1:{ports.base}")
    assert (done.returncode, done.stderr) == (1, "no connection within 2 s: the request was not sent\n")


@pytest.mark.parametrize("arguments", [[], ["127.0.0.1"]], ids=["none", "no scheme"])
def test_the_client_does_not_guess_an_endpoint(program: list[str], arguments: list[str]) -> None:
    done = run(*program, *arguments)
    assert done.returncode == 1
    assert re.fullmatch(r"usage: \S+ tcp://HOST:PORT\n", done.stderr)


def test_the_client_skips_empty_frames_and_unknown_ids_and_reports_an_error(
    program: list[str], context: Context
) -> None:
    node = context.socket(zmq.ROUTER)
    node.rcvtimeo = int(HANG_SECONDS * 1000)
    port = node.bind_to_random_port("tcp://127.0.0.1")
    with subprocess.Popen([*program, f"tcp://127.0.0.1:{port}"], stderr=subprocess.PIPE, text=True) as client:
        peer, frame = node.recv_multipart()
        (hello,) = wire.decode(frame)
        unknown = wire.encode(Method.HELLO, Kind.REPLY, 0, hello.id + 100, b"")
        error = wire.encode(Method.HELLO, Kind.REPLY, Code.UNAVAILABLE, hello.id, b"etcdserver: no leader")
        node.send_multipart([peer, b""])
        node.send_multipart([peer, unknown + error])
        _, errors = client.communicate(timeout=HANG_SECONDS)
    assert (client.returncode, errors) == (1, "error 14: etcdserver: no leader\n")


@pytest.mark.integration
def test_the_client_reports_a_rejected_watch(program: list[str], tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        cluster.request(0, Method.USER_ADD, pb.AuthUserAddRequest(name="root", password="secret"))
        cluster.request(0, Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"))
        cluster.request(0, Method.AUTH_ENABLE, pb.AuthEnableRequest())
        done = run(*program, f"tcp://{cluster.endpoint(0)}")
    assert done.returncode == 1
    assert "etcdserver: user name is empty" in done.stderr


@pytest.mark.integration
def test_the_go_client_passes_gofmt_and_go_vet(go_module: Path) -> None:
    go = go_programs.compiler()
    toolchain = Path(run(go, "env", "GOROOT").stdout.strip())
    for command in ([str(toolchain / "bin/gofmt"), "-d", "client.go"], [go, "vet", "."]):
        done = run(*command, cwd=go_module)
        assert (done.returncode, done.stdout) == (0, ""), done.stderr


def test_the_first_program_gets_a_reply_to_hello(cluster: Cluster) -> None:
    (example,) = blocks("Connect", "python")
    done = run(sys.executable, "-c", at(cluster.endpoint(0), example))
    assert done.stdout == "(1, 1, 0, 1)\n", done.stderr


def test_the_error_for_a_req_sockets_message_has_no_delimiter(cluster: Cluster, context: Context) -> None:
    """A DEALER sends the frames of a REQ socket, and sees the reply that REQ would discard."""
    socket = context.socket(zmq.DEALER)
    socket.rcvtimeo = int(HANG_SECONDS * 1000)
    socket.connect(f"tcp://{cluster.endpoint(0)}")
    put = pb.PutRequest(key=b"req", value=b"v")
    socket.send_multipart([b"", wire.encode(Method.PUT, Kind.CALL, 0, 1, put.SerializeToString())])
    (frame,) = socket.recv_multipart()
    (error,) = wire.decode(frame)
    assert (error.id, error.status) == (0, Code.INTERNAL)
    assert cluster.request(0, Method.RANGE, pb.RangeRequest(key=b"req")).count == 0


def run_suite(driver: list[str], *, whole: bool = False) -> subprocess.CompletedProcess[str]:
    """Run the page's first conformance test on this driver, or list the tests of the whole suite."""
    (block,) = blocks("Run the conformance suite", "sh")
    _install, export, first, everything = block.splitlines()
    export = export.replace("/path/to/your/driver", shlex.join(driver))
    command = f"{everything} --collect-only" if whole else f"{first} -rA"
    return run("sh", "-ec", f"{export}\n{command.replace(PYTHON, shlex.quote(sys.executable))}")


@pytest.mark.soak
def test_the_suite_runs_an_external_driver(tmp_path: Path) -> None:
    started = tmp_path / "started"
    driver = tmp_path / "my driver"
    driver.write_text(f'touch "{started}"\nexec "{sys.executable}" -m tests.bindings.sync_driver\n')
    done = run_suite(["sh", str(driver)])
    assert done.returncode == 0, done.stdout
    assert re.findall(r"^PASSED \S+::(\S+)", done.stdout, re.M) == ["test_put_get_and_delete[external]"]
    assert started.exists()


@pytest.mark.integration
def test_the_suite_for_an_external_driver_omits_the_other_clients_and_routes() -> None:
    done = run_suite(["true"], whole=True)
    assert done.returncode == 0, done.stdout
    cases = re.findall(r"^tests/bindings/\S+::\S+", done.stdout, re.M)
    assert any(case.endswith("test_all_languages_contend_for_one_lock") for case in cases)
    assert [case for case in cases if re.search(r"\b(python|sync|node|java|grpc|etcd)\b|_package\.py", case)] == []
