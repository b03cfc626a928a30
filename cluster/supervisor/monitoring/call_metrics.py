"""Metrics of calls: those of etcd's API (cluster/runtime/call_counts.py), and native ones (native_calls.py there).

As in etcd, each method has a series for every gRPC code from the start, because a rate needs a sample from before the
first failure. etcd exports grpc_server_handling_seconds only with --metrics=extensive; kvorum always exports it for the
methods that have been called. etcd's critical alert etcdGRPCRequestsSlow therefore has data here that it lacks on etcd,
and would fire for methods that are slow by nature. Those have a count and a sum, but no buckets. A lone +Inf bucket
would distort every quantile over several methods.

The per-method series are formatted by hand, because prometheus-client needs 20 ms for these thousand lines. The labels
need no escaping: they are fixed method names and gRPC codes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate

from prometheus_client.core import CounterMetricFamily, Metric

from cluster.runtime import native_calls
from cluster.runtime.call_counts import (
    BOUNDS_SECONDS,
    ENDED,
    LASTED,
    LASTED_MS,
    RECEIVED,
    SENT,
    SLOW_METHODS,
    STARTED,
    Counts,
)
from kvorum.wire import METHODS, Method

CODES = (
    *("OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists"),
    *("PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented"),
    *("Internal", "Unavailable", "DataLoss", "Unauthenticated"),
)
"""The gRPC codes by number, as etcd's metrics name them."""

_BOUNDS = (*BOUNDS_SECONDS, "+Inf")
_WITHOUT_BUCKETS = set(SLOW_METHODS) - {"Defragment", "Snapshot"}
"""The methods that are slow by nature, whose latency has no histogram buckets unless --metrics is extensive.

With buckets, they would trigger etcd's alert etcdGRPCRequestsSlow. Defragment and Snapshot keep theirs, because the
alert excludes Defragment by name, and ignores streams such as Snapshot.
"""
_STREAM_APIS = {"/etcdserverpb.Watch/Watch": "watch", "/etcdserverpb.Lease/LeaseKeepAlive": "lease-keepalive"}
"""The `API` label of etcd_network_server_stream_failures, for each method whose stream failures etcd counts.

Only failures to receive are reported. In kvorum a send fails only after a disconnect, which etcd does not count.
"""


def _call_type(method: int) -> str:
    return "stream" if method in (Method.WATCH, Method.RANGE_STREAM) else "unary"


_NATIVE_LABELS = {0: 'method="unknown",type="unary"'} | {
    int(method): f'method="{shape.path.rpartition("/")[2]}",type="{_call_type(method)}"'
    for method, shape in METHODS.items()
}


def families(counts: Counts) -> Iterator[Metric]:
    """The metrics of calls to etcd's API, except the per-method series."""
    received, sent = counts.get(("bytes",), [0, 0])
    yield CounterMetricFamily("etcd_network_client_grpc_received_bytes", "Bytes received from gRPC clients.", received)
    yield CounterMetricFamily("etcd_network_client_grpc_sent_bytes", "Bytes sent to gRPC clients.", sent)
    clients = CounterMetricFamily(
        "etcd_server_client_requests",
        "etcd API requests, by type and by the API version that the client reports.",
        labels=["type", "client_api_version"],
    )
    for (kind, *labels), row in counts.items():
        if kind == "client":
            clients.add_metric(labels, row[0])
    yield clients
    failures = CounterMetricFamily(
        "etcd_network_server_stream_failures",
        "Streams that ended because a message was malformed or exceeded a limit.",
        labels=["Type", "API"],
    )
    for (kind, *labels), row in counts.items():
        if kind == "method" and labels[1] in _STREAM_APIS:
            ended = dict(zip(CODES, row[ENDED], strict=True))
            failures.add_metric(["receive", _STREAM_APIS[labels[1]]], ended["Internal"] + ended["ResourceExhausted"])
    yield failures


def by_method(counts: Counts, *, is_extensive: bool = False) -> str:
    """The per-method series, in Prometheus's text format. `is_extensive`: every method has buckets."""
    rows = [(_labels(*key[1:]), row) for key, row in counts.items() if key[0] == "method"]
    parts = []
    for name, help, column in (
        ("grpc_server_started_total", "gRPC calls started.", STARTED),
        ("grpc_server_msg_received_total", "Messages received from gRPC clients.", RECEIVED),
        ("grpc_server_msg_sent_total", "Messages sent to gRPC clients.", SENT),
    ):
        parts.append(f"# HELP {name} {help}\n# TYPE {name} counter\n")
        parts += [f"{name}{{{labels}}} {row[column]}\n" for labels, row in rows]
    name = "grpc_server_handled_total"
    parts.append(f"# HELP {name} gRPC calls completed, by status code.\n# TYPE {name} counter\n")
    for labels, row in rows:
        parts += [f'{name}{{grpc_code="{code}",{labels}}} {n}\n' for code, n in zip(CODES, row[ENDED], strict=True)]
    name = "grpc_server_handling_seconds"
    help = "Latency of gRPC calls in seconds, without waits for a lock or leadership, and without responses over 1 MiB."
    parts.append(f"# HELP {name} {help}\n# TYPE {name} histogram\n")
    for (kind, *key), row in counts.items():
        if kind != "method" or not any(row[ENDED]):
            continue
        type, path = key
        labels = _labels(type, path)
        if is_extensive or path.rpartition("/")[2] not in _WITHOUT_BUCKETS:
            buckets = zip(_BOUNDS, accumulate(row[LASTED]), strict=True)
            parts += [f'{name}_bucket{{{labels},le="{bound}"}} {n}\n' for bound, n in buckets]
        parts.append(f"{name}_count{{{labels}}} {sum(row[LASTED])}\n{name}_sum{{{labels}}} {row[LASTED_MS] / 1000}\n")
    return "".join(parts)


def native_by_method(by_number: Sequence[Sequence[float]]) -> str:
    """The series of native clients' calls, in Prometheus's text format."""
    rows = [(labels, by_number[method]) for method, labels in _NATIVE_LABELS.items()]
    name = "kvorum_native_calls_started_total"
    parts = [f"# HELP {name} Calls and streams that native clients have started.\n# TYPE {name} counter\n"]
    parts += [f"{name}{{{labels}}} {row[native_calls.STARTED]:.0f}\n" for labels, row in rows]
    name = "kvorum_native_calls_total"
    help = "Completed calls and streams of native clients, by status code. Canceled: closed or left by the client."
    parts.append(f"# HELP {name} {help}\n# TYPE {name} counter\n")
    for labels, row in rows:
        ended = zip(CODES, row[native_calls.ENDED], strict=True)
        parts += [f'{name}{{code="{code}",{labels}}} {n:.0f}\n' for code, n in ended]
    name = "kvorum_native_call_duration_seconds"
    help = "Time from reading a native client's request to queueing the end of its response, in seconds."
    parts.append(f"# HELP {name} {help}\n# TYPE {name} histogram\n")
    for labels, row in rows:
        if timed := sum(row[native_calls.LASTED]):
            buckets = zip((*native_calls.BOUNDS_SECONDS, "+Inf"), accumulate(row[native_calls.LASTED]), strict=True)
            parts += [f'{name}_bucket{{{labels},le="{bound}"}} {n:.0f}\n' for bound, n in buckets]
            parts.append(f"{name}_count{{{labels}}} {timed:.0f}\n{name}_sum{{{labels}}} {row[native_calls.SECONDS]}\n")
    return "".join(parts)


def _labels(type: str, path: str) -> str:
    _, service, method = path.split("/")
    return f'grpc_method="{method}",grpc_service="{service}",grpc_type="{type}"'
