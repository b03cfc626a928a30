"""Takes member 0 through one state, while every library uses the cluster by every route.

    clients connect ──▶ the state begins ──▶ more clients connect ──▶ its cause is removed ──▶ all is normal
                                   SETTLE_SECONDS          STEADY_SECONDS               RECOVERY_SECONDS

Member 1 leads. The test uses it to put the time into the watched key, and to look at the leases. It compacts the
history just before the state begins, and changes the quiet key only when all is normal.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import eventually
from tests.system.member_states import clients, grades, libraries, routes, states
from tests.system.member_states.table import BEFORE, DURING, Row, Table
from tests.timing import HANG_SECONDS

STEP_SECONDS = 1.0
REJOIN_SECONDS = 5.0
"""How long npm's etcd3 avoids an endpoint that has refused it."""
SETTLE_SECONDS = 4.0
"""HAProxy needs three failed checks."""
STEADY_SECONDS = clients.LEASE_SECONDS
"""A lease that is not renewed expires within the state."""
RECOVERY_SECONDS = 40.0
"""Clients get this long to return, or as long as the outage, with which gRPC's pause between attempts grows."""
QUIET_SECONDS = 10.0
"""A library can resume its watches one after the other."""


class Trial:
    def __init__(self, cluster, commands: dict[str, list[str]]) -> None:
        self._cluster, self._commands = cluster, commands
        self._drivers: dict[str, clients.Driver] = {}
        self._records: dict[Row, clients.Record] = {}
        self._balancers: list[str] = []
        self._settled = self._released = 0.0

    def run(self, state) -> Table:
        with self._drivers_running():
            self._connect_directly()
            with routes.haproxy(self._cluster, 2 * len(self._drivers)) as self._balancers:
                self._open(routes.HAPROXY, BEFORE)
                time.sleep(REJOIN_SECONDS)
                self._await_streams()
                eventually(lambda: not self._stuck(0.0), what="calls of all clients on a healthy cluster")
                self._compact()
                began = time.monotonic()
                state(self._cluster, 0, self._hold)
                self._await_recovery(began)
                self._change_quiet_key()
                times = grades.Times(began, self._settled, self._released, time.monotonic())
                return {row: grades.of(record, times) for row, record in self._records.items()}

    def _connect_directly(self) -> None:
        """The drivers warm up first, because a long refusal would keep clients from members 1 and 2 for long."""
        self._open(routes.ONLY, BEFORE)
        self._await_streams()
        with routes.others_refusing(self._cluster):
            self._open(routes.ALL, BEFORE)
            self._await_streams()
            time.sleep(STEP_SECONDS)  # for the first renewals

    def _compact(self) -> None:
        """Compact beyond the start of every quiet watch, and wait until member 0 has done so."""
        for _ in range(2):
            revision = self._cluster.request(1, Method.PUT, pb.PutRequest(key=b"other")).header.revision
        self._cluster.request(1, Method.COMPACT, pb.CompactionRequest(revision=revision))
        with pytest.raises(errors.Compacted):
            self._cluster.request(0, Method.RANGE, pb.RangeRequest(key=b"other", revision=revision - 1))

    def _change_quiet_key(self) -> None:
        """Change it until every recovered client has an event, or the end of its watch."""
        deadline = time.monotonic() + QUIET_SECONDS
        recovered = [record for record in self._records.values() if record.has_recovered]
        while any(grades.quiet_watch(one).word == grades.SILENT for one in recovered) and time.monotonic() < deadline:
            self._cluster.request(1, Method.PUT, pb.PutRequest(key=b"quiet", value=b"v"))
            time.sleep(0.2)

    def _hold(self) -> None:
        time.sleep(SETTLE_SECONDS)
        self._settled = time.monotonic()
        for route in routes.ROUTES:
            self._open(route, DURING)
        time.sleep(STEADY_SECONDS)
        self._released = time.monotonic()

    def _await_recovery(self, began: float) -> None:
        eventually(lambda: states.is_ready(self._cluster, 0), timeout=2 * HANG_SECONDS, what="the member's return")
        returned = time.monotonic()
        while self._stuck(returned) and time.monotonic() < returned + max(RECOVERY_SECONDS, returned - began):
            time.sleep(0.2)
        alive = {lease.ID for lease in self._cluster.request(1, Method.LEASE_LEASES, pb.LeaseLeasesRequest()).leases}
        for record in self._records.values():
            record.is_lease_alive = record.lease in alive
            record.has_recovered = grades.has_worked(record, returned)

    def _stuck(self, since: float) -> list[Row]:
        return [row for row, record in self._records.items() if not grades.has_worked(record, since)]

    def _open(self, route: str, connects: str) -> None:
        members = ",".join(map(self._cluster.gateway, range(3 if route == routes.ALL else 1)))
        for library, driver in self._drivers.items():
            endpoints = self._balancers.pop() if route == routes.HAPROXY else members
            resumes = library not in libraries.WITHOUT_RESUMPTION
            self._records[Row(library, route, connects)] = driver.open(endpoints, resumes=resumes)

    def _await_streams(self) -> None:
        for row, record in self._records.items():
            eventually(record.has_streams, timeout=80, what=f"the watch and the lease of {row}")

    @contextlib.contextmanager
    def _drivers_running(self):
        over = threading.Event()
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(2) as threads:
            for library, command in self._commands.items():
                log = self._cluster.directory / f"{library}.log"
                self._drivers[library] = stack.enter_context(clients.driver(command, log))
            work = [threads.submit(loop, over) for loop in (self._keep_calling, self._keep_time)]
            try:
                yield
            finally:
                over.set()
                for each in work:
                    each.result()

    def _keep_calling(self, over: threading.Event) -> None:
        for kind, driver in itertools.cycle(itertools.product(("put", "get"), self._drivers.values())):
            if over.wait(STEP_SECONDS / len(self._drivers)):
                return
            driver.step(kind)

    def _keep_time(self, over: threading.Event) -> None:
        """Its connection is older than routes.others_refusing(), which lets it be."""
        with grpc.insecure_channel(self._cluster.gateway(1), [("grpc.enable_http_proxy", 0)]) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
            while not over.wait(STEP_SECONDS / 2):
                put(pb.PutRequest(key=b"clock", value=b"%f" % time.monotonic()), timeout=10.0)
