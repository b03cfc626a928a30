"""kvorumctl's long-running commands behind a proxy in which connections stop forwarding, while new ones work."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import time

import pytest

import kvorum
from tests.conftest import environment
from tests.support import etcds
from tests.support.backup_agents import await_backup
from tests.support.children import Child
from tests.support.relay import DIRECTIONS, Relay
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import kvorumctl, kvorumctl_command, without_progress
from tests.timing import HANG_SECONDS, upper_bound

pytestmark = [pytest.mark.soak, pytest.mark.alone]

SLOW_BYTES_PER_SECOND = 32_000
TTL_SECONDS = 12
directions = pytest.mark.parametrize("direction", DIRECTIONS)


class Stage:
    """A member of kvorum and one of etcd, and commands that reach them through relays."""

    def __init__(self, stack, directory):
        self._stack, self._directory = stack, directory
        self.cluster = Cluster(directory / "cluster", nodes=1)
        # The member advertises a port that refuses, so no command can bypass its relay.
        refusing = stack.enter_context(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{refusing.getsockname()[1]}"
        self.cluster.settings["advertise-native-url"] = f"tcp://{address}"
        self.cluster.settings["advertise-client-urls"] = f"http://{address}"
        stack.enter_context(self.cluster)
        self.client = stack.enter_context(kvorum.client(self.cluster.endpoint(0), discover=False))
        self.etcd = stack.enter_context(etcds.etcd(directory / "etcd")).endpoints[0]
        self.relays, self._outputs = [], {}

    def relay(self, target):
        self.relays.append(self._stack.enter_context(Relay(target)))
        return self.relays[-1].address

    def client_url(self):
        return f"http://{self.relay(self.cluster.gateway(0).removeprefix('http://'))}"

    def native(self):
        return f"tcp://{self.relay(self.cluster.endpoint(0))}"

    def stall(self, direction):
        """Also the first new connection of each relay. Returns the time."""
        for relay in self.relays:
            relay.stall(direction, handshakes=1)
        return time.monotonic()

    def start(self, endpoint, *words):
        path = self._directory / f"output{len(self._outputs)}"
        with path.open("wb") as output:
            command = kvorumctl_command(endpoint, *words)
            process = Child(command, cwd=ROOT, env=environment(), stdout=output, stderr=subprocess.STDOUT)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self._outputs[process] = path
        return process

    def output(self, process):
        return self._outputs[process].read_text()

    def await_output(self, process, text):
        eventually(lambda: text in self.output(process) or process.poll() is not None, what=repr(text))
        assert text in self.output(process)

    def at_etcd(self, *words):
        done = kvorumctl(f"http://{self.etcd}", *words)
        assert done.code == 0, done
        return done.out


@pytest.fixture
def stage(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Stage(stack, tmp_path)


def assert_within(seconds, began):
    elapsed = time.monotonic() - began
    print(f"took {elapsed:.1f} s")
    assert elapsed < upper_bound(seconds, busy=True)


@directions
def test_watches_and_a_mirror_continue(stage, direction):
    stage.client.put("k", "1")
    stage.at_etcd("put", "k", "1")
    urls = stage.client_url(), f"http://{stage.relay(stage.etcd)}"
    watches = [stage.start(url, "watch", "k", "--rev=1") for url in urls]
    mirror = stage.start(stage.client_url(), "make-mirror", "--prefix=k", "--dest-prefix=copy", stage.native())
    for watch in watches:
        stage.await_output(watch, "1\n")
    eventually(lambda: stage.client.get("copy")[0] == b"1")
    time.sleep(1)  # the mirror's watch starts
    began = stage.stall(direction)
    for value in "23":
        stage.client.put("k", value)
        stage.at_etcd("put", "k", value)
    for watch in watches:
        stage.await_output(watch, "3\n")
        assert stage.output(watch) == "PUT\nk\n1\nPUT\nk\n2\nPUT\nk\n3\n"
    eventually(lambda: stage.client.get("copy")[0] == b"3" or mirror.poll() is not None)
    assert (stage.output(mirror), stage.client.get("copy")[1].version) == ("", 3)
    assert_within(14, began)


@directions
def test_leases_and_locks_are_kept_and_a_waiter_gets_its_turn(stage, direction):
    holder = stage.start(stage.client_url(), "lock", f"--ttl={TTL_SECONDS}", "held")
    stage.await_output(holder, "held/")
    rival = stage.start(stage.cluster.endpoint(0), "lock", "wanted")
    stage.await_output(rival, "wanted/")
    waiter = stage.start(stage.client_url(), "lock", f"--ttl={TTL_SECONDS}", "wanted")
    eventually(lambda: len(list(stage.client.get_prefix("wanted/"))) == 2)
    lease = stage.client.lease_grant(TTL_SECONDS).ID
    keeper = stage.start(stage.client_url(), "lease", "keep-alive", f"{lease:x}")
    stage.await_output(keeper, "keepalived")
    began = stage.stall(direction)
    rival.terminate()
    stage.await_output(waiter, "wanted/")
    assert_within(20, began)
    time.sleep(max(0, began + TTL_SECONDS + 2 - time.monotonic()))
    for process in (holder, waiter, keeper):
        assert process.poll() is None, stage.output(process)
    assert stage.client.get_lease_info(lease).TTL > 0


@directions
def test_snapshots_and_the_first_copy_of_a_mirror_are_completed(stage, direction, tmp_path):
    for number in range(40):
        revision = stage.client.put(f"large/{number}", os.urandom(200_000)).header.revision
    endpoints = [stage.client_url(), stage.native(), stage.client_url(), stage.native(), stage.client_url()]
    for relay in stage.relays:
        relay.bytes_per_second = 200_000
    saves = [stage.start(endpoints[n], "snapshot", "save", tmp_path / f"{n}.db") for n in (0, 1)]
    archives = [tmp_path / "by-url", tmp_path / "native"]
    for endpoint, archive in zip(endpoints[2:4], archives, strict=True):
        archive.mkdir()
        stage.start(endpoint, "backup", "run", archive)
    mirror = stage.start(endpoints[4], "make-mirror", "--prefix=large/", f"http://{stage.etcd}")
    eventually(lambda: sum(part.stat().st_size > 0 for part in tmp_path.glob(".kvorum-*.part")) == 2)
    eventually(lambda: stage.at_etcd("get", "large/", "--prefix", "--keys-only"))
    time.sleep(3)  # the agents are within their snapshots too
    began = stage.stall(direction)
    for relay in stage.relays:
        relay.bytes_per_second = 0
    for save in saves:
        assert save.wait(60) == 0, stage.output(save)
    for number in (0, 1):
        assert f", {revision}, " in kvorumctl(endpoints[1], "snapshot", "status", tmp_path / f"{number}.db").out
    eventually(lambda: stage.at_etcd("get", "large/9", "--keys-only") or mirror.poll() is not None)
    assert without_progress(stage.output(mirror)) == ""
    assert stage.at_etcd("get", "large/", "--prefix", "--keys-only", "-w", "fields").count('"Version" : 1\n') == 40
    for archive in archives:
        await_backup(archive, revision)
    assert_within(25, began)

    began = stage.stall(direction)
    revision = stage.client.put("last", "").header.revision
    for archive in archives:
        await_backup(archive, revision)
    assert_within(15, began)


@directions
@pytest.mark.parametrize("flag", ["--from", "--to"])
def test_a_migration_continues(stage, flag, direction):
    source, target = f"http://{stage.etcd}", stage.cluster.endpoint(0)
    if flag == "--to":
        source, target = target, source
    kvorumctl(source, "put", "k", "1")
    migration = stage.start(stage.native(), "migrate", flag, f"http://{stage.relay(stage.etcd)}")
    stage.await_output(migration, "All keys are copied")
    began = stage.stall(direction)
    kvorumctl(source, "put", "k", "2")
    eventually(lambda: kvorumctl(target, "get", "k").out == "k\n2\n", timeout=3 * HANG_SECONDS)
    assert '"Version" : 2\n' in kvorumctl(target, "get", "k", "-w", "fields").out
    assert_within(20, began)


def test_slow_links_and_idle_connections_are_kept(stage):
    """etcd and kvorum both close a connection after three pings that came too soon."""
    value = "v" * 30 * SLOW_BYTES_PER_SECOND
    stage.client.put("large", value)
    stage.at_etcd("put", "large", value)
    patient = f"--dial-timeout={HANG_SECONDS}s", "--command-timeout=2m"  # five commands start together
    watch_large = *patient, "watch", "large", "--rev=1"
    urls = [stage.client_url(), f"http://{stage.relay(stage.etcd)}"]
    for url in urls:
        stage.await_output(stage.start(url, *watch_large), "PUT")
    idle = [(relay, relay.accepted) for relay in stage.relays]
    first_slow = len(stage.relays)
    urls = [stage.client_url(), f"http://{stage.relay(stage.etcd)}", stage.client_url()]
    reverse, forward = f"http://{stage.relay(stage.etcd)}", f"http://{stage.relay(stage.etcd)}"
    for relay in stage.relays[first_slow:]:
        relay.bytes_per_second = SLOW_BYTES_PER_SECOND
    watches = [stage.start(url, *watch_large) for url in urls[:2]]
    direct = stage.cluster.endpoint(0)
    stage.start(direct, *patient, "make-mirror", "--prefix=large", "--dest-prefix=copy", urls[2])
    stage.client.put("out/large", value[:500_000])
    stage.start(direct, *patient, "migrate", "--prefix=out/", "--to", reverse)
    migration = stage.start(direct, *patient, "migrate", "--prefix=in/", "--from", forward)
    stage.await_output(migration, "All keys are copied")
    stage.at_etcd("put", "in/large", value[:500_000])
    eventually(lambda: all(value in stage.output(watch) for watch in watches), timeout=2 * HANG_SECONDS)
    eventually(lambda: stage.client.get("copy")[0] and stage.client.get("in/large")[0], timeout=2 * HANG_SECONDS)
    eventually(lambda: stage.at_etcd("get", "out/large", "--keys-only"), timeout=3 * HANG_SECONDS)
    assert all(relay.accepted == accepted for relay, accepted in idle)
