"""The latency histogram of etcd's API, which etcd's alert etcdGRPCRequestsSlow reads."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from cluster.gateway.methods import TYPES, methods
from cluster.runtime.call_counts import ENDED, LASTED, LASTED_MS, SLOW_METHODS, Counts
from cluster.supervisor.monitoring.call_metrics import by_method
from kvorum import wire


def test_methods_that_are_slow_by_nature_have_a_count_and_a_sum_but_no_buckets() -> None:
    row = [0] * (LASTED_MS + 1)
    row[ENDED.start] = 3
    row[LASTED.stop - 1] = 2
    row[LASTED_MS] = 30_000
    counts: Counts = {("method", TYPES[one.number], one.path): row for one in methods()}
    (family,) = [one for one in text_string_to_metric_families(by_method(counts)) if one.type == "histogram"]

    def values(suffix: str) -> dict[str, float]:
        return {one.labels["grpc_method"]: one.value for one in family.samples if one.name.endswith(suffix)}

    names = {one.path.rpartition("/")[2] for one in methods()}
    assert values("_count") == dict.fromkeys(names, 2)
    assert values("_sum") == dict.fromkeys(names, 30)
    assert names - values("_bucket").keys() == set(SLOW_METHODS) - {"Defragment", "Snapshot"}
    assert set(values("_bucket").values()) == {2}, "the last bucket is the count"
    assert by_method(counts, is_extensive=True).count('le="+Inf"') == len(counts)


def test_methods_that_are_not_logged_as_slow_are_no_measure_of_latency_either() -> None:
    assert {one.shape.path.rpartition("/")[2] for one in wire.DEFINITIONS.values() if one.slow} <= set(SLOW_METHODS)
