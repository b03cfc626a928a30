"""Clients that know all endpoints and must lose no call: Go or grpcio with round robin, and kvorum's."""

import collections
import contextlib
import itertools
import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests.conftest import environment
from tests.support.children import Child
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS, slowness

DEADLINE = 5.0
CALLS = 30
"""Each client makes this many calls before, during and after a state."""
REQUIRES_LEADER = "go, with WithRequireLeader"
"""The Go client's first caller. It asks to be refused while the leadership changes, as etcd would refuse it."""


class Clients:
    """Keeps calling, and counts the results by client. No call is retried here. `program` is the Go client, or None."""

    def __init__(self, cluster, program):
        self._cluster, self._program, self._timeout = cluster, program, DEADLINE * slowness()
        self._stopped = threading.Event()
        self.calls, self.failures = collections.Counter(), collections.Counter()

    @contextlib.contextmanager
    def running(self):
        endpoints = ",".join(map(self._cluster.gateway, range(3)))
        with ThreadPoolExecutor(5) as threads:
            work = [threads.submit(self._call_go if self._program else self._call_grpc, endpoints)]
            work += [threads.submit(self._connect_and_call)]
            work += [threads.submit(self._call, first, itertools.count()) for first in range(3)]
            try:
                self.await_calls()
                yield
                self.await_calls()
            finally:
                self._stopped.set()
            for each in work:
                each.result()

    def await_calls(self):
        before = self.calls.copy()
        eventually(
            lambda: all(self.calls[name] >= before[name] + CALLS for name in ("etcd", 0, 1, 2)),
            timeout=2 * HANG_SECONDS,
            what="calls",
        )

    def _call_go(self, endpoints):
        command = [self._program, f"-endpoints={endpoints}", "-prefix=go", "-callers=3", f"-deadline={self._timeout}s"]
        with Child(command, env=environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as go:
            for call in map(json.loads, go.stdout):
                self.calls["etcd"] += 1
                if call["response"] is None:
                    self.failures["go" if call["caller"] else REQUIRES_LEADER, call["kind"], call["text"]] += 1
                if self._stopped.is_set():
                    go.stdin.close()

    def _call_grpc(self, endpoints):
        """Uses the members in turn, as the Go client does."""
        options = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(f"ipv4:{endpoints}", options) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
            while not self._stopped.wait(0.02):
                if error := put.future(pb.PutRequest(key=b"grpc"), timeout=self._timeout).exception():
                    self.failures["grpc", "put", error.details()] += 1
                self.calls["etcd"] += 1

    def _connect_and_call(self):
        for first in itertools.cycle(range(3)):
            self._call(first, range(2))
            if self._stopped.wait(0.1):
                return

    def _call(self, first, numbers):
        endpoints = self._cluster.endpoints
        with kvorum.client(endpoints[first:] + endpoints[:first], timeout=self._timeout) as client:
            for number in numbers:
                try:
                    client.get("native") if number % 2 else client.put("native", "v")
                except errors.KvorumError as error:
                    self.failures["kvorum", "get" if number % 2 else "put", repr(error)] += 1
                self.calls[first] += 1
                if self._stopped.wait(0.02):
                    return
