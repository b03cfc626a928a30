"""FROM_ETCD on booted machines, while an application keeps writing to etcd."""

import itertools
import re
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest

from kvorum import etcd_pb2 as pb
from tests.support import etcds
from tests.system.harness.cluster import eventually
from tests.system.harness.deploying import Operator, interrupt, undo_options
from tests.system.harness.machines import booted
from tests.system.harness.packages import built
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.machine, pytest.mark.timeout(1800)]

LEASE = 7
FAULT = "/etc/systemd/system/kvorum.service.d/fault.conf"


def start_etcd(machines):
    """Returns the options of a move."""
    peers = ",".join(f"{one.name}=http://{one.address}:2380" for one in machines)
    for one in machines:
        client, peer = f"http://{one.address}:2379", f"http://{one.address}:2380"
        command = (
            f"/usr/bin/etcd --name {one.name} --data-dir /var/lib/etcd --initial-cluster {peers}"
            f" --listen-client-urls {client} --advertise-client-urls {client}"
            f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
        )
        one.copy(Path(etcds.binary("etcd")).resolve(), "/usr/bin/etcd")
        unit = f"[Service]\nType=notify\nRestart=always\nExecStart={command}\n[Install]\nWantedBy=multi-user.target\n"
        one.write("/etc/systemd/system/etcd.service", unit)
        one.run("systemctl enable --now --no-block etcd")
    eventually(
        lambda: all(one.state("etcd") == "active" for one in machines), timeout=2 * HANG_SECONDS, what="etcd serves"
    )
    return {"FROM_ETCD": ",".join(f"http://{one.address}:2379" for one in machines), "FROM_UNIT": "etcd"}


def call(machine, method, request):
    with grpc.insecure_channel(f"{machine.address}:2379", [("grpc.enable_http_proxy", 0)]) as channel:
        channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString(), timeout=10)


@contextmanager
def writing_to_etcd(machines):
    """Yields the acknowledged keys. kvorum uses TLS, so it acknowledges none."""
    stop, acknowledged, numbers = threading.Event(), [], itertools.count()

    def write(machine):
        while not stop.wait(0.05):
            with suppress(grpc.RpcError):
                call(machine, "KV/Put", pb.PutRequest(key=(key := b"/app/%d" % next(numbers))))
                acknowledged.append(key)

    threads = [threading.Thread(target=write, args=(machine,)) for machine in machines]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def check_etcd_serves(machines, acknowledged):
    before = len(acknowledged)
    eventually(lambda: len(acknowledged) > before, timeout=2 * HANG_SECONDS, what="etcd takes writes")
    for one in machines:
        one.run("systemctl is-active etcd; systemctl is-enabled etcd; ! systemctl is-enabled kvorum")


def test_a_move_under_writes_with_a_failure_interruptions_and_an_undo(tmp_path):
    with booted(3) as machines, writing_to_etcd(machines) as acknowledged:
        operator, move = Operator(machines, tmp_path, built("dist")), start_etcd(machines)
        call(machines[0], "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=3600))
        for value in (b"first", b"second"):
            call(machines[0], "KV/Put", pb.PutRequest(key=b"leased", value=value, lease=LEASE))
        assert "Check FROM_UNIT" in operator.deploy(fails=True, **move | {"FROM_UNIT": "mistyped"})
        interrupt(operator, ": restore revision", **move)
        check_etcd_serves(machines, acknowledged)

        for one in machines:
            one.write(FAULT, "[Service]\nExecStartPre=/bin/false\n")
        assert re.search("the member keeps exiting.* etcd runs again", operator.deploy(fails=True, **move))
        check_etcd_serves(machines, acknowledged)
        for one in machines:
            one.run(f"rm {FAULT}; systemctl daemon-reload")

        interrupt(operator, "stop and disable etcd", **move)
        interrupt(operator, ": switch host", **move)
        output = operator.deploy(**move)
        machines[0].reboot()
        eventually(
            lambda: machines[0].state("kvorum") == "active",
            timeout=2 * HANG_SECONDS,
            what="kvorum serves after a reboot",
        )
        assert machines[0].state("etcd") == "inactive"
        operator.check_healthy()
        with operator.client() as client:
            assert {meta.key for _, meta in client.get_prefix("/app/")} >= set(acknowledged)
            assert client.get("leased", revision=client.get("leased")[1].create_revision)[0] == b"first"
            assert list(client.get_lease_info(LEASE).keys) == [b"leased"]
        assert "is not repeated" in operator.deploy(**move)

        operator.deploy(**undo_options(output))
        check_etcd_serves(machines, acknowledged)
