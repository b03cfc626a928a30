"""docs/install/from-etcd.md: its commands, run as they are written, between a real etcd and a real kvorum. Programs
write all the time, and the copier is killed in the middle.

In the commands, the addresses of the test replace 10.0.0.1 (etcd) and 10.0.0.4 (kvorum).
"""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import subprocess
import sys
import threading
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum.ctl.migration.etcd import Etcd
from kvorum.wire import Method
from tests.conftest import environment
from tests.support.children import Child
from tests.support.etcds import binary, etcd
from tests.support.manual import commands
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import etcdctl, etcdctl_json, kvorumctl_process
from tests.timing import HANG_SECONDS

COPIED = "All keys are copied"


def here(command: str, site: Site) -> list[str]:
    return shlex.split(command.replace("10.0.0.4:2381", site.native).replace("10.0.0.1:2379", site.etcd))


class Site:
    """An etcd and a kvorum of one member each. Both serve etcd's API."""

    def __init__(self, etcd_port: int, cluster: Cluster) -> None:
        self.etcd = f"127.0.0.1:{etcd_port}"
        self.kvorum = cluster.gateway(0)
        self.native = f"127.0.0.1:{cluster.places[0].port + local.STEP_NATIVE}"

    @contextlib.contextmanager
    def run(self, command: str) -> Iterator[subprocess.Popen[str]]:
        """A running command of the page."""
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        with Child(
            here(command, self), env=environment(PATH=path), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def finish(self, command: str) -> str:
        """Run a command with --finish. Returns its report. When the clients have moved, it is interrupted."""
        with self.run(command) as process:
            report = await_line(process, "Equal")
            if ", 0 leases" not in report:
                await_line(process, "Move the clients now")
                process.send_signal(signal.SIGINT)
            assert process.wait(HANG_SECONDS) == 0
            return report


def await_line(process: subprocess.Popen[str], start: str) -> str:
    """Read what it prints until a line begins so."""
    assert process.stdout is not None
    read = []
    for line in process.stdout:
        read.append(line)
        if line.startswith(start):
            return line
    raise AssertionError(f"it ended without {start!r}: {''.join(read)}")


def contents(address: str) -> dict[bytes, tuple[str, int]]:
    """What etcdctl reads: value and lease of every key but the copier's own."""
    answer = etcdctl_json(address, "get", "", "--prefix")
    found = {b64decode(kv["key"]): (kv.get("value", ""), kv.get("lease", 0)) for kv in answer["kvs"]}
    return {key: value for key, value in found.items() if not key.startswith(b"kvorum/migration/")}


@contextlib.contextmanager
def writing(address: str) -> Iterator[None]:
    """Programs that write to a cluster until the block ends: puts, deletions, and keys with leases."""
    over = threading.Event()
    store = Etcd([f"http://{address}"])

    def write() -> None:
        number = 0
        while not over.is_set():
            number += 1
            lease = store.call(Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=3600)).ID if number % 20 == 1 else 0
            value = b"%d at " % number + address.encode()
            changes = [txn.put(b"%s/%d" % (half, number % 300), value, lease) for half in (b"app", b"billing", b"zone")]
            store.call(Method.TXN, pb.TxnRequest(success=changes))
            store.call(Method.TXN, pb.TxnRequest(success=[txn.delete(b"app/%d" % (number * 7 % 300))]))

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
        store.close()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("kvorum"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def site(tmp_path: Path, cluster: Cluster) -> Iterator[Site]:
    with etcd(tmp_path) as running:
        with contextlib.closing(Etcd(running.endpoints)) as store:
            for page in range(80):
                puts = [txn.put(b"many/%d/%d" % (page, number), b"v" * 100) for number in range(100)]
                store.call(Method.TXN, pb.TxnRequest(success=puts))
        yield Site(running.port, cluster)


@pytest.mark.soak
def test_programs_move_while_they_write_and_return(site: Site, cluster: Cluster) -> None:
    one, one_finish = commands("Migrate by prefix")
    copy, finish, back, back_finish = commands("Migrate live")

    with kvorum.client(site.native, timeout=30) as client, contextlib.ExitStack() as stack:
        with writing(site.etcd), site.run(one) as copier:
            await_line(copier, COPIED)
        site.finish(one_finish)
        theirs = contents(site.etcd)
        billing = {key: found for key, found in theirs.items() if key.startswith(b"billing/")}
        assert billing
        assert contents(site.kvorum) == billing
        client.put("billing/new", "1")
        with site.run(back) as copier:
            await_line(copier, COPIED)
        site.finish(back_finish)
        assert contents(site.etcd) == theirs | contents(site.kvorum) != theirs
        client.delete_prefix("")
        etcdctl(site.etcd, "del", "--prefix", "kvorum/migration/", check=True)

        with writing(site.etcd):
            with site.run(copy) as copier:
                eventually(lambda: client.get_prefix_response("many/", count_only=True).count, what="some keys copied")
                copier.kill()
            follower = stack.enter_context(site.run(copy))
            await_line(follower, COPIED)
            cluster.kill(0, "apply")
        assert " keys, " in site.finish(finish)
        await_line(follower, "Error: another `kvorumctl migrate` has taken over")
        assert contents(site.kvorum) == contents(site.etcd) != {}

        with writing(site.kvorum):
            for _ in range(2):
                with site.run(f"{back} --yes") as copier:
                    await_line(copier, COPIED)
                    copier.kill()
        site.finish(back_finish)
        assert contents(site.etcd) == contents(site.kvorum)


def test_an_etcd_with_tls_and_users(tmp_path: Path) -> None:
    files = TlsFiles(tmp_path / "files")
    certificate = str(tmp_path / "client.pem")  # without a common name, so it names no user
    files.ca.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(certificate)
    settings = {"cert-file": files.certificate, "key-file": files.key}
    settings |= {"trusted-ca-file": files.ca_file, "client-cert-auth": "true"}
    with (
        etcd(tmp_path, settings=settings, scheme="https") as running,
        Cluster(tmp_path / "new", nodes=1) as cluster,
    ):
        site = Site(running.port, cluster)
        tls = ["--cacert", files.ca_file, "--cert", certificate, "--key", certificate]
        for words in (
            *("put users/1 one", "put other/1 one"),
            *("role add reader", "role grant-permission reader read --prefix users/"),
            *("user add ada:lovelace", "user grant-role ada reader", "user add eve --no-password"),
            *("user add root:secret", "user grant-role root root", "auth enable"),
        ):
            etcdctl(f"https://{site.etcd}", *tls, *words.split(), check=True)

        copy = f"kvorumctl --endpoints={site.native} migrate --from https://{site.etcd} --finish --prefix users/"
        with site.run(copy) as process:
            await_line(process, f"Error: {site.etcd}: [SSL: CERTIFICATE_VERIFY_FAILED]")
        with site.run(shlex.join([*copy.split(), *tls])) as process:
            await_line(process, "Error: etcd requires a user")
        site.finish(shlex.join([*copy.split(), *tls, "--user=root:secret", "--without-auth"]))
        root_certificate, root_key = files.issue("client", name="root")
        as_root = ["--cacert", files.ca_file, "--cert", root_certificate, "--key", root_key]
        site.finish(shlex.join([*copy.replace("users/", "other/").split(), *as_root, "--quiet-period=1ms"]))

        save, *others = commands("Import users and roles")
        save = save.replace("--endpoints=", "--endpoints=https://").replace("PASSWORD", "secret")
        words = [binary("etcdctl"), *here(save, site)[1:], *tls]
        subprocess.run(words, cwd=tmp_path, env=environment(), check=True, capture_output=True)
        for command in others[0], *others:  # the import may be repeated
            with site.run(command.replace("etcd.db", str(tmp_path / "etcd.db"))) as process:
                assert process.wait(HANG_SECONDS) == 0, process.stdout.read()
        with kvorum.client(site.native, timeout=30, user="ada", password="lovelace") as client:
            assert client.get("users/1")[0] == b"one"
            with pytest.raises(errors.PermissionDenied):
                client.put("users/1", "two")


@pytest.mark.soak
def test_a_user_whose_password_was_taken_away_gets_none(tmp_path: Path, cluster: Cluster) -> None:
    """An empty hash is no hash of an empty password."""
    snapshot = tmp_path / "snapshot.db"
    with kvorum.client(cluster.endpoints, timeout=30) as client:
        client.add_user("bob", "builder")
        cluster.request(0, Method.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="bob"))
        with snapshot.open("wb") as file:
            client.snapshot(file)
        client.remove_user("bob")
    with Cluster(tmp_path / "new", nodes=1) as new, kvorum.client(new.endpoints, timeout=30) as client:
        imported = kvorumctl_process(new.endpoint(0), "user", "import", snapshot)
        assert imported.code == 0, imported.err
        assert client.list_users() == ["bob"]
        client.add_user("root", "secret")
        client.add_role("root")
        client.grant_role("root", "root")
        client.enable_auth()
        for password in ("", "builder"):
            request = pb.AuthenticateRequest(name="bob", password=password)
            with pytest.raises(errors.KvorumError):
                new.request(0, Method.AUTHENTICATE, request)
        broken = bytearray(snapshot.read_bytes())
        broken[5000] ^= 1
        snapshot.write_bytes(broken)
        done = kvorumctl_process(new.endpoint(0), "user", "import", snapshot)
        assert (done.code, "the checksum at its end is wrong" in done.err) == (1, True)
