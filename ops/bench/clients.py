"""The section `clients`: the native clients with and without encryption, and the cost of exactly-once writes."""

from __future__ import annotations

import kvorum
from ops.bench import bindings, bursts
from ops.bench.figures import Options, Row, Table
from ops.bench.systems import running

PAIRS_PER_MEMBER = 12


def run(options: Options) -> list[Table]:
    bindings.check_built()
    with running("kvorum", 3, options.directory) as cluster:
        sessions = exactly_once(cluster.native, 1 if options.quick else PAIRS_PER_MEMBER)
        with bindings.running_encrypted(options.directory) as encrypted:
            tables = bindings.tables(cluster, encrypted, options.quick)
    method = "The cost of exactly-once writes is per batch, so it is higher for a client with one write in flight."
    return [*tables, Table("Python client", method, [sessions], bursts.COLUMNS)]


def exactly_once(endpoints: list[str], pairs: int) -> Row:
    without: list[float] = []
    with_: list[float] = []
    for endpoint in endpoints:
        with (
            kvorum.client(endpoint, discover=False, exactly_once=False) as plain,
            kvorum.client(endpoint, discover=False) as exact,
        ):
            row = bursts.compare("", plain, exact, pairs)
        without += row.etcd
        with_ += row.kvorum
    return Row("puts/s, exactly-once writes", "/s", without, with_, more_is_better=True)
