"""The `check perf` and `check datascale` commands. Their flags, loads, output and verdicts are etcdctl's.

Both write keys under a prefix that must be empty, and delete them at the end, even if they are interrupted. Each run
adds a random text to the prefix, so that it deletes no key that another client writes meanwhile.
"""

from __future__ import annotations

import secrets
import statistics
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from random import Random
from time import monotonic
from typing import Any, NamedTuple, TypeVar

import click

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum._client.base import address_of
from kvorum._shared.cli import progress
from kvorum.core import api
from kvorum.core.call import Call
from kvorum.core.client_urls import ClientUrl
from kvorum.ctl.base import long_calls
from kvorum.ctl.base.connections import Connections
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.sync.client import Client
from kvorum.wire import Method

F = TypeVar("F", bound=Callable[..., Any])

METRICS_SECONDS = 10.0
DELETED_AT_ONCE = 1000
"""Keys per delete request. One request that deletes very many keys would delay all other requests."""
RUN_BYTES = 12
"""The length of the random text that the keys of one run have after the prefix."""


class Load(NamedTuple):
    """The size of a workload.

    `limit` is the number of puts per second (perf) or in total (datascale). At most `clients` puts are in flight.
    """

    limit: int
    clients: int


PERF_SECONDS = 60
PERF = {"s": Load(150, 50), "m": Load(1000, 200), "l": Load(8000, 500), "xl": Load(15_000, 1000)}
DATASCALE = {"s": Load(10_000, 50), "m": Load(100_000, 200), "l": Load(1_000_000, 500), "xl": Load(3_000_000, 1000)}
_ALIASES = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}


class Report:
    """The durations of the puts that succeeded, in seconds, and the errors of the others."""

    def __init__(self) -> None:
        self.seconds: list[float] = []
        self.errors = Counter[str]()
        self.took = 0.0

    def print_errors(self) -> None:
        if self.errors:
            print("FAIL: too many errors")
            for text, times in self.errors.items():
                print(f"FAIL: ERROR({text}) -> {times}")


def write(
    client: Client, prefix: str, sizes: tuple[int, int], clients: int, due: Callable[[float, int], int | None]
) -> Report:
    """Put random keys.

    Args:
      sizes: the size of a key (without the user's prefix) and the size of a value, in bytes.
      clients: the maximum number of puts in flight.
      due: called with the elapsed seconds and the number of puts started. Returns how many should have been started by
        now, or None to stop.
    """
    report = Report()
    random = Random()
    value = bytes(sizes[1])
    began = monotonic()
    begun = 0
    while (wanted := due(monotonic() - began, begun)) is not None:
        for _ in range(min(wanted - begun, clients - client.inflight)):
            _put(client, prefix.encode() + random.randbytes(8).ljust(sizes[0] - RUN_BYTES, b"\0"), value, report)
            begun += 1
        client.drive(0.001)
    while client.inflight:
        client.drive(1.0)
    report.took = monotonic() - began
    return report


def _put(client: Client, key: bytes, value: bytes, report: Report) -> None:
    began = monotonic()

    def finished(call: Call) -> None:
        if call.error is None:
            report.seconds.append(monotonic() - began)
        else:
            report.errors[str(call.error)] += 1

    client.submit(Method.PUT, pb.PutRequest(key=key, value=value).SerializeToString(), finished)


# ---- what both commands share


def _flags(prefix: str) -> Callable[[F], F]:
    def decorate(function: F) -> F:
        for option in (
            click.option("--auto-defrag", is_flag=True, help="Defragment each endpoint after the check."),
            click.option("--auto-compact", is_flag=True, help="Compact the cluster's whole history after the check."),
            click.option(
                "--prefix",
                default=prefix,
                help=f"Prefix of the test keys. It must have no keys yet.  [default: {prefix}]",
            ),
            click.option(
                "--load",
                default="s",
                help="Size of the workload: s(mall), m(edium), l(arge) or xl(arge).  [default: s]",
            ),
        ):
            function = option(function)
        return function

    return decorate


def _chosen(loads: dict[str, Load], name: str) -> Load:
    load = loads.get(_ALIASES.get(name, name))
    if load is None:
        raise Failure(Exit.BAD_FEATURE, f"unknown load option {name}")
    return load


@contextmanager
def _own_prefix(
    settings: Settings, client: Client, prefix: str, *, auto_compact: bool, auto_defrag: bool
) -> Iterator[str]:
    """Yield the prefix for this run's keys. On exit, delete them, and compact and defragment if requested.

    Raises Failure if `prefix` has keys.
    """
    if client.get_prefix(prefix, limit=1):
        raise Failure(Exit.INVALID_INPUT, f'prefix "{prefix}" has keys. Choose another --prefix')
    own = prefix + secrets.token_hex(RUN_BYTES // 2)
    try:
        yield own
    finally:
        with progress.task("Deleting the test's keys"):
            revision = _delete(client, own)
    cleanup = replace(settings, has_command_timeout=False)  # a timeout that is set is meant for the test's requests
    if auto_compact:
        print(f"Compacting with revision {revision}")
        long_calls.call(cleanup, client, api.compact(revision, physical=True), "Compacting")
        print(f"Compacted with revision {revision}")
    if auto_defrag:
        for endpoint in settings.endpoints:
            print(f'Defragmenting "{endpoint}"')
            with settings.client(endpoint) as member:
                long_calls.call(cleanup, member, api.defragment(), "Defragmenting")
            print(f'Defragmented "{endpoint}"')


def _delete(client: Client, prefix: str) -> int:
    """Delete the keys under `prefix` in batches. Returns the cluster's revision once they are all gone."""
    key, end = txn.prefix_range(prefix)
    while True:
        found = client.get_range_response(key, end, limit=DELETED_AT_ONCE, keys_only=True)
        if not found.kvs:
            return found.header.revision
        client.delete_range(key, found.kvs[-1].key + b"\0")


# ---- perf


@click.command("perf", cls=Command, short_help="Checks the performance of the cluster")
@_flags("/etcdctl-check-perf/")
@with_settings
def perf(settings: Settings, load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Writes keys at a fixed rate for 60 seconds, reports whether the cluster kept up, and deletes the keys.

    \b
    load   puts per second   puts in flight, at most
    s                  150                        50
    m                1,000                       200
    l                8,000                       500
    xl              15,000                     1,000
    """
    settings.ignore_format()
    chosen = _chosen(PERF, load)
    with (
        settings.connected() as client,
        _own_prefix(settings, client, prefix, auto_compact=auto_compact, auto_defrag=auto_defrag) as own,
        progress.bar("Writing") as show,
    ):

        def due(seconds: float, begun: int) -> int | None:
            show(int(seconds), int(PERF_SECONDS))
            return int(seconds * chosen.limit) if seconds < PERF_SECONDS else None

        report = write(client, own, (256, 1024), chosen.clients, due)
    if not verdict(report, chosen.limit):
        raise click.exceptions.Exit(Exit.ERROR)


def verdict(report: Report, limit: int) -> bool:
    """Print whether the run has passed etcdctl's checks of throughput, latency and errors, and return whether it has.

    `limit` is the rate that was requested, in puts per second.
    """
    report.print_errors()
    done = report.seconds or [0.0]
    rate = len(report.seconds) / report.took
    slowest = max(done)
    deviation = statistics.pstdev(done)
    fast = rate / limit > 0.9
    steady = slowest <= 0.5
    even = deviation <= 0.1
    shown = f"{int(rate) + 1} writes/s"
    print(f"PASS: Throughput is {shown}" if fast else f"FAIL: Throughput too low: {shown}")
    print(f"PASS: Slowest request took {slowest:f}s" if steady else f"Slowest request took too long: {slowest:f}s")
    print(f"PASS: Stddev is {deviation:f}s" if even else f"Stddev too high: {deviation:f}s")
    passed = fast and steady and even and not report.errors
    print("PASS" if passed else "FAIL")
    return passed


# ---- datascale


@click.command("datascale", cls=Command, short_help="Checks the memory usage of holding data")
@_flags("/etcdctl-check-datascale/")
@with_settings
def datascale(settings: Settings, load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Writes key-value pairs of 1 KiB, reports how much the memory use of one endpoint grew, and deletes the keys.

    \b
    load        keys   puts in flight, at most
    s         10,000                        50
    m        100,000                       200
    l      1,000,000                       500
    xl     3,000,000                     1,000
    """
    settings.ignore_format()
    chosen = _chosen(DATASCALE, load)
    with (
        settings.connected() as client,
        Connections(settings, settings.command_timeout) as connections,
        _own_prefix(settings, client, prefix, auto_compact=auto_compact, auto_defrag=auto_defrag) as own,
    ):
        measured = client.via
        url = address_of(client)
        before = _memory(connections, measured, url, "before")
        what = f"{chosen.limit} key-value pairs, 1024 bytes per key-value, {chosen.clients} concurrent clients"
        print(f"Start data scale check for work load [{what}].", flush=True)
        with progress.bar("Writing") as show:

            def due(seconds: float, begun: int) -> int | None:
                show(begun, chosen.limit)
                return chosen.limit if begun < chosen.limit else None

            report = write(client, own, (512, 512), chosen.clients, due)
        after = _memory(connections, measured, url, "after")
    report.print_errors()
    if report.errors:
        raise click.exceptions.Exit(Exit.ERROR)
    print(f"PASS: Approximate system memory used : {(after - before) / (1 << 20):.2f} MB.")


def _etcds_metrics(url: ClientUrl) -> dict[str, float]:
    from http.client import OK, HTTPException

    from kvorum._connections import tls_contexts
    from kvorum._shared import host_port, http_get, metrics_page

    try:
        if not url.startswith(("http://", "https://")):
            raise ValueError("it needs an endpoint with http:// or https://")
        host, port = host_port.split(url)
        tls = tls_contexts.from_files(*url.options.tls) if url.startswith("https://") else None
        response, page = http_get.get((host, int(port)), "/metrics", METRICS_SECONDS, tls)
        if response.status != OK:
            raise ValueError(f"HTTP status {response.status}")
        return {sample.name: sample.value for sample in metrics_page.samples(page)}
    except (OSError, HTTPException, ValueError) as error:
        raise Failure(Exit.ERROR, f"cannot read {url}/metrics: {error}") from None


def _memory(connections: Connections, endpoint: str, url: str, when: str) -> float:
    """The resident memory of the whole node, in bytes. An etcd has no metrics in its Status, so its `url` is read.

    `when` is "before" or "after", for the message with which the command fails if the metric is missing.
    """
    answer = connections.ask(endpoint, Method.STATUS, pb.StatusRequest(metrics=True).SerializeToString())
    found = {one.name: one.value for one in pb.StatusResponse.FromString(answer).metrics}
    if not found and isinstance(url, ClientUrl):
        found = _etcds_metrics(url)
    if not found.get("process_resident_memory_bytes"):
        print(f"FAIL: Could not read process_resident_memory_bytes {when} the put operations.")
        raise click.exceptions.Exit(Exit.ERROR)
    return found["process_resident_memory_bytes"]
