"""Records two small archives of one cluster, which every later release must read. Run it once for each new format:

    python -m tests.backup.record_archive

tests/backup/recorded/FORMAT/ gets `plain`, `encrypted`, the latter's `identity.txt` (a key for this test only), and
`expected.json` with the cluster's final state.
"""

from __future__ import annotations

import json
import signal
import tempfile
from pathlib import Path

import kvorum
from kvorum.backup import encryption, layout
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl
from tests.system.operations.test_backup_run import agent, await_backup

RECORDED = Path(__file__).parent / "recorded"
BEFORE = ["put a 1", "put gone/1 x", "put gone/2 x"]
AFTER = [
    ["put a 2", "role add reader", "user add ann:pw", "user grant-role ann reader", "put b 1"],
    ["del --prefix gone/", "compaction 4", "put c 1"],
]


def record(cluster: Cluster, target: Path) -> None:
    endpoint, archives = cluster.endpoint(0), [target / "plain", target / "encrypted"]
    identity, recipient = encryption.generate_key()
    (target / "identity.txt").write_text(identity)

    def run(commands: list[str]) -> None:
        for words in commands:
            assert kvorumctl(endpoint, *words.split()).code == 0, words

    run(BEFORE)
    with (
        kvorum.client(endpoint) as client,
        agent(endpoint, archives[0]) as plain,
        agent(endpoint, archives[1], f"--age-recipient={recipient}") as encrypted,
    ):
        leases = []
        for commands in AFTER:
            for archive in archives:
                await_backup(archive, client.status().header.revision)
            leases.append(kvorumctl(endpoint, "lease", "grant", "1000").out.split()[1])
            run([f"put leased/{len(leases)} x --lease={leases[-1]}", *commands])
        run([f"lease revoke {leases[0]}"])
        for process in (plain, encrypted):
            process.send_signal(signal.SIGTERM)
            assert process.wait() == 0
        hashed = client.hash_kv()
    words = kvorumctl(endpoint, "get", "--prefix", "").out.split()
    expected = {
        "revision": hashed.hash_revision,
        "compact_revision": hashed.compact_revision,
        "hash": hashed.hash,
        "keys": dict(zip(words[::2], words[1::2], strict=True)),
        "leases": [int(leases[1], 16)],
        "users": ["ann"],
    }
    (target / "expected.json").write_text(json.dumps(expected, indent=2) + "\n")


def main() -> None:
    target = RECORDED / str(layout.FORMAT)
    target.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 1) as cluster:
        record(cluster, target)


if __name__ == "__main__":
    main()
