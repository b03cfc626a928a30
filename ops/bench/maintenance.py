"""The section `maintenance`: what long operations, a backup agent and the security features cost kvorum's clients."""

from __future__ import annotations

from ops.bench import backup, bursts, holdups, security
from ops.bench.figures import Options, Table
from ops.bench.workloads import IN_FLIGHT


def run(options: Options) -> list[Table]:
    waits = holdups.table(options)
    rate, *agent = backup.rows(options)
    method = (
        f"Three members and the Python client, with {IN_FLIGHT} puts of {bursts.VALUE_BYTES} bytes in flight. The "
        "backup agent runs on the members' machine; its snapshots are not included."
    )
    return [waits, Table("feature", method, [*security.rows(options), rate, *agent], bursts.COLUMNS)]
