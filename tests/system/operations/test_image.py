"""The image of `make image` under Podman. The containers are in network namespaces of the test's own."""

import contextlib
import json
import shlex
import shutil
import socket
import subprocess
import threading
import time
import urllib.request

import dns.message
import dns.rdatatype
import dns.rrset
import pytest

import kvorum
from cluster.certificates import issuing
from tests import etcd_build
from tests.support import manual
from tests.system.harness.cluster import eventually
from tests.system.harness.deploying import writing
from tests.system.harness.image_podman import IMAGE, loaded
from tests.system.harness.packages import built

pytestmark = [pytest.mark.soak, pytest.mark.machine]


@pytest.fixture
def podman(tmp_path_factory):
    with loaded(tmp_path_factory) as found:
        yield found


def job(podman, options, *command):
    """Run a command in a container of its own, which reaches the members only through the network.
    Its host is Podman's namespace."""
    return podman("run", "--rm", "--network=host", "--http-proxy=false", *options, IMAGE, *command)


def etcdctl(endpoint, *words):
    command = [etcd_build.program("etcdctl"), f"--endpoints={endpoint}", *words]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


@contextlib.contextmanager
def name_server(address, names):
    """As in a Compose network, the members know each other only through DNS."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((address, 53))

        def serve():
            while (received := server.recvfrom(512))[0]:
                response = dns.message.make_response(dns.message.from_wire(received[0]))
                (asked,) = response.question
                if asked.rdtype == dns.rdatatype.A and (found := names.get(asked.name.to_text(True))):
                    response.answer.append(dns.rrset.from_text(asked.name, 1, "IN", "A", found))
                response.flags |= dns.flags.RA
                server.sendto(response.to_wire(), received[1])

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            server.sendto(b"", (address, 53))
            thread.join()


def test_the_manuals_command_gives_a_node_for_all_clients(podman):
    make, load, run, put = manual.commands("Start a node")
    assert (make, built("image").match(load.rpartition("/")[2])) == ("make image", True)
    published = run.replace("127.0.0.1:23", f"{podman.address}:123")
    podman(*shlex.split(published)[1:-1], "--read-only", "--read-only-tmpfs=false", "--user=4321:4321", IMAGE)
    podman.wait_for("kvorum", "etcdctl", "--endpoints=http://localhost:2379", "endpoint", "health")
    podman(*shlex.split(put)[1:])
    assert etcdctl(f"{podman.address}:12379", "get", "greeting") == "greeting\nhello\n"
    with kvorum.Client(f"{podman.address}:12381") as client:
        assert client.watch_once("greeting", start_revision=1, timeout=30).value == b"hello"

    orphan = "import os; os.fork() or os.fork(); os._exit(0)"
    podman("exec", "kvorum", "/opt/kvorum/libexec/python", "-c", orphan)
    eventually(lambda: "Z" not in podman("top", "kvorum", "state").split(), what="process 1 has reaped the orphans")
    podman.stop("kvorum")
    assert podman.attempt("run", "--network=none", IMAGE, "etcd", "--no-such-flag").returncode == 64


def test_three_members_of_a_compose_file_return_on_their_volumes(podman):
    network, names = podman.network, ["etcd1", "etcd2", "etcd3"]
    commands = [["etcd"], ["/usr/local/bin/etcd"], []]

    def start(number):
        name = names[number]
        settings = {
            "NAME": name,
            "LISTEN_PEER_URLS": "http://0.0.0.0:2380",
            "LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
            "INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380",
            "ADVERTISE_CLIENT_URLS": f"http://{name}:2379",
            "INITIAL_CLUSTER": ",".join(f"{one}=http://{one}:2380" for one in names),
            "LISTEN_NATIVE_URL": f"tcp://{network.host(number)}:2381",
        }
        options = [f"--network=ns:{podman.namespace(number)}", f"--dns={network.host(253)}", "--dns-search=."]
        options += ["--read-only", "--user=1001", "--cap-drop=all", f"--volume={name}:/var/lib/kvorum"]
        options += [f"--env=ETCD_{key}={value}" for key, value in settings.items()]
        podman("run", "--detach", "--replace", f"--name={name}", *options, IMAGE, *commands[number])

    def wait_for(name):
        podman.wait_for(name, "etcdctl", f"--endpoints=http://{name}:2379", "endpoint", "health")

    with name_server(network.host(253), {name: network.host(number) for number, name in enumerate(names)}):
        for _ in range(2):
            for number in range(3):
                start(number)
            for name in names:
                wait_for(name)
            count = etcdctl(f"{network.host(0)}:2379", "get", "starts", "--print-value-only").strip()
            etcdctl(f"{network.host(1)}:2379", "put", "starts", f"{count}x")
            with writing(kvorum.Client([f"{network.host(number)}:2381" for number in range(3)], timeout=30)):
                podman.stop(names[0])
                start(0)
                wait_for(names[0])
            podman.stop(*names)
    assert count == "x"


def test_a_service_is_checked_and_saved_through_its_client_port(podman, tmp_path):
    network, endpoint = podman.network, "http://etcd:2379"
    options = [f"--dns={network.host(253)}", "--dns-search=.", f"--volume={tmp_path}:/backup"]
    node = ["run", "--detach", "--replace", "--name=etcd", f"--network=ns:{podman.namespace(0)}", *options, IMAGE]
    node += ["etcd", "--listen-client-urls=http://0.0.0.0:2379", f"--advertise-client-urls={endpoint}"]
    remote = ["etcdctl", f"--endpoints={endpoint}"]
    with name_server(network.host(253), {"etcd": network.host(0)}):
        podman(*node)
        podman.wait_for("etcd", *remote, "endpoint", "health")
        assert job(podman, [*options, f"--env=ETCDCTL_ENDPOINTS={endpoint}"], "etcdctl", "put", "a", "b") == "OK\n"
        job(podman, options, *remote, "snapshot", "save", "/backup/s.db")
        podman.stop("etcd")
        job(podman, options, *remote, "snapshot", "restore", "/backup/s.db", "--data-dir=/backup/restored")
        podman(*node, "--data-dir=/backup/restored")
        podman.wait_for("etcd", *remote, "endpoint", "health")
        assert etcdctl(f"{network.host(0)}:2379", "get", "a") == "a\nb\n"


def test_kubeadms_static_pod(podman, tmp_path):
    address, pki, data = podman.network.host(0), tmp_path / "pki", tmp_path / "data"
    pki.mkdir(), data.mkdir(mode=0o700)
    ca = issuing.make_ca("etcd-ca", time.time())
    pair = issuing.issue(ca, "node", ["127.0.0.1", address], now=time.time())
    for name, content in {"ca.crt": ca.certificate, "server.crt": pair.certificate, "server.key": pair.key}.items():
        (pki / name).write_bytes(content)
    files = {"cert-file": "server.crt", "key-file": "server.key", "trusted-ca-file": "ca.crt"}
    flags = [
        f"--{side}{flag}=/etc/kubernetes/pki/etcd/{name}" for side in ("", "peer-") for flag, name in files.items()
    ]
    flags += f"""--advertise-client-urls=https://{address}:2379 --client-cert-auth=true --data-dir=/var/lib/etcd
        --feature-gates=InitialCorruptCheck=true --initial-advertise-peer-urls=https://{address}:2380
        --initial-cluster=node=https://{address}:2380 --listen-client-urls=https://127.0.0.1:2379,https://{address}:2379
        --listen-metrics-urls=http://0.0.0.0:2381 --listen-peer-urls=https://{address}:2380 --name=node
        --peer-client-cert-auth=true --snapshot-count=10000 --watch-progress-notify-interval=5s""".split()
    options = [f"--volume={data}:/var/lib/etcd", f"--volume={pki}:/etc/kubernetes/pki/etcd"]
    options += [f"--volume={tmp_path}:/backup"]
    podman("run", "--detach", "--name=pod", f"--network=ns:{podman.namespace(0)}", *options, IMAGE, "etcd", *flags)
    section = " ".join(manual.section("Replace etcd's image").split())
    replacement = section.partition("Replace it by `")[2].partition("`")[0]
    podman.wait_for("pod", *json.loads(replacement)[1:])
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert [direct.open(f"http://{address}:2381/{path}").status for path in ("livez", "readyz", "health")] == [200] * 3
    keys = [f"--cacert={pki}/ca.crt", f"--cert={pki}/server.crt", f"--key={pki}/server.key"]
    assert etcdctl(f"https://{address}:2379", *keys, "put", "a", "b") == "OK\n"

    save, status, restore = map(shlex.split, manual.commands("Back up and restore in a container"))
    podman("exec", "--workdir=/etc/kubernetes/pki/etcd", "pod", *save)
    files = {"CACERT": "ca.crt", "CERT": "server.crt", "KEY": "server.key"}
    variables = [f"--env=ETCDCTL_{name}=/etc/kubernetes/pki/etcd/{file}" for name, file in files.items()]
    variables += ["--env=ETCDCTL_API=3", f"--env=ETCDCTL_ENDPOINTS=https://{address}:2379"]
    job(podman, options + variables, "etcdctl", "snapshot", "save", "/backup/remote.db")
    assert json.loads(job(podman, options, "etcdutl", "snapshot", "status", "/backup/remote.db", "-wjson"))["totalKey"]
    assert "TOTAL KEYS" in job(podman, options, *status)
    etcdctl(f"https://{address}:2379", *keys, "put", "a", "after the backup")
    podman.stop("pod")

    shutil.rmtree(data), data.mkdir(mode=0o700)
    assert job(podman, options, *restore) == ""
    podman("start", "pod")
    podman.wait_for("pod", "etcdctl", "endpoint", "health")
    assert etcdctl(f"https://{address}:2379", *keys, "get", "a") == "a\nb\n"
    podman.stop("pod")
