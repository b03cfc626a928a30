"""The section `files`: `kvorumctl import` beside a program with the same transactions, and grep beside export."""

from __future__ import annotations

import sys
import time
from pathlib import Path

from kvorum import Client, txn
from kvorum.ctl.files.writing import FORMATS
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import run_command, running

KEYS, ROUNDS, OPERATIONS = 100_000, 2, 128
METHOD = (
    f"One member gets {KEYS:,} new keys with values of 50 bytes, in transactions of {OPERATIONS} comparisons and puts, "
    f"one after the other. The command's time includes its start, the file and the plan. {ROUNDS} rounds."
)
SEARCH_ROUNDS = 3
SEARCHES = {
    "few keys match": ["00777"],
    "few keys match, `-i`": ["-i", "SETTING-777"],
    "few keys match, `-E`": ["-E", "777[0-9]?$"],
    "every key matches": ["v0"],
}
SEARCH_METHOD = f"The commands read {KEYS:,} of these keys and write to a file, in {SEARCH_ROUNDS} alternating rounds."


def run(options: Options) -> list[Table]:
    count = KEYS // 100 if options.quick else KEYS
    pairs = [(b"service-%03d/setting-%03d" % divmod(number, 1000), b"v%049d" % number) for number in range(count)]
    by_client: list[float] = []
    by_command: dict[str, list[float]] = {format: [] for format in FORMATS}
    with running("kvorum", 1, options.directory) as cluster, Client(cluster.native[0], timeout=60) as client:
        for number in range(ROUNDS):
            by_client.append(_send(client, b"client-%d/" % number, pairs))
            for format, parts in FORMATS.items():
                cluster.wait_quiet()
                file, prefix = options.directory / f"keys.{format}", f"{format}-{number}/"
                file.write_text("".join(parts(pairs)))
                by_command[format].append(_import(cluster.native[0], file, prefix))
                if client.get_prefix_response(prefix, count_only=True).count != count:
                    raise RuntimeError(f"the import of {file.name} has lost keys")
            cluster.wait_quiet()
        searches = _searches(cluster.native[0], "client-0/", options.directory)
    rows = [Row(f"{format.upper()} file", "s", by_client, by_command[format], goal=Goal(2)) for format in FORMATS]
    return [Table("import", METHOD, rows, ("Python client", "`kvorumctl import`", "")), searches]


def _searches(endpoint: str, prefix: str, directory: Path) -> Table:
    def seconds(*words: str) -> float:
        command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={endpoint}", *words, f"--prefix={prefix}"]
        return run_command(command, directory / f"{words[0]}.log")[0]

    by_export = []
    by_grep: dict[str, list[float]] = {title: [] for title in SEARCHES}
    for _ in range(SEARCH_ROUNDS):
        by_export.append(seconds("export"))
        for title, words in SEARCHES.items():
            by_grep[title].append(seconds("grep", *words))
    rows = [Row(title, "s", by_export, by_grep[title], goal=Goal(1.5)) for title in SEARCHES]
    return Table("search", SEARCH_METHOD, rows, ("`kvorumctl export`", "`kvorumctl grep`", ""))


def _send(client: Client, prefix: bytes, pairs: list[tuple[bytes, bytes]]) -> float:
    began = time.monotonic()
    for first in range(0, len(pairs), OPERATIONS):
        some = [(prefix + key, value) for key, value in pairs[first : first + OPERATIONS]]
        guards = [txn.mod(key) == 0 for key, _ in some]
        if not client.transaction(guards, [txn.put(key, value) for key, value in some]).succeeded:
            raise RuntimeError("a new key already exists")
    return time.monotonic() - began


def _import(endpoint: str, file: Path, prefix: str) -> float:
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={endpoint}", "import", str(file), "--yes"]
    command += [f"--prefix={prefix}", f"--state-file={file}.state"]
    return run_command(command, file.with_suffix(".log"))[0]
