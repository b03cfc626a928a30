"""The Node, Java and Python clients with and without encryption, the first two beside etcd's usual clients.

One kvorum cluster is plain, and one has CURVE and TLS; etcd's clients use the gRPC ports. The sides of a comparison run
one after the other, in alternating order, because the speed of a shared machine drifts. Each waits until its cluster is
idle, or it would pay for compacting the writes of the other.

A load program takes a `Spec` as its options. It runs the OPERATIONS in their order with one client object, checks every
result, and exits with 1 if one is wrong. For each operation it prints a JSON line with the fields of `Turn`.

    get, put    one of the keys bench/00000000 to bench/00009999, in turn; a value begins with its key
    range       reads the keys under `prefix`
    watch       replays the one event of each of these keys since `revision`, and closes the watch
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from cluster.certificates import issuing
from cluster.cli import keygen
from kvorum import etcd_pb2 as pb
from ops.bench import security
from ops.bench.figures import Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import ROOT, Cluster, created
from ops.bench.workloads import IN_FLIGHT

KEYS = [b"bench/%08d" % number for number in range(10_000)]
PREFIX = b"bench/00009"
PREFIX_KEYS = [key for key in KEYS if key.startswith(PREFIX)]
VALUE_BYTES = 256
BULK_IN_FLIGHT = 4
ROUNDS, SECONDS, QUICK_SECONDS = 2, 1.0, 0.5
OPERATIONS = {"get": "gets/s", "range": "keys/s in ranges", "watch": "watch events/s", "put": "puts/s"}
"""With the titles of their rows. Puts come last, because the other operations would pay for their compaction."""
_CLASSPATH = ("ops/bench/java/target/classes", "ops/bench/java/target/lib/*", "bindings/java/target/classes")


class Language(NamedTuple):
    name: str
    command: list[str]
    etcd_client: str
    """Empty if there is none to compare with."""
    warmup: float
    """Seconds before the first operation is measured, for the JIT compiler. Later ones get a third of it."""


LANGUAGES = [
    Language("Node", ["node", "ops/bench/node/load.mjs"], "npm `etcd3`", 1.5),
    Language("Java", ["java", "-cp", os.pathsep.join(_CLASSPATH), "io.kvorum.bench.Load"], "jetcd", 6.0),
    Language("Python", [sys.executable, "-m", "ops.bench.pythonload"], "", 0.6),
]


class Spec(NamedTuple):
    """The options of a load program, each as `--name value`."""

    client: str
    """Whose client to use: kvorum or etcd."""
    endpoints: str
    secrets: str
    """The directory with ca.pem, server.key and client.key_secret. Empty for no encryption."""
    prefix: str
    prefix_keys: int
    revision: int
    value_bytes: int
    in_flight: int
    bulk_in_flight: int
    """For ranges and watches."""
    first_warmup: float
    warmup: float
    seconds: float


class Turn(NamedTuple):
    """What a load program has done in the time after an operation's warm-up."""

    operation: str
    keys: int
    """How many keys were read or written, or how many events were received."""
    seconds: float
    cpu_seconds: float
    """Of all threads of the program."""

    @property
    def per_second(self) -> float:
        return self.keys / self.seconds

    @property
    def cpu_us(self) -> float:
        return self.cpu_seconds / self.keys * 1e6


class Side(NamedTuple):
    language: str
    client: str
    is_encrypted: bool


type Turns = dict[tuple[Side, str], list[Turn]]
"""The rounds of each side and operation."""


def check_built() -> None:
    for path in "ops/bench/node/node_modules", "ops/bench/java/target":
        if not (ROOT / path).exists():
            raise SystemExit(f"{path} is missing: run `ops/bindings.sh bench`, as `make bench` does")


@contextmanager
def running_encrypted(under: Path) -> Iterator[Cluster]:
    """Three members with CURVE, and with TLS at `load_url`. Each also has a plain client URL, for the set-up."""
    with tempfile.TemporaryDirectory(dir=under) as directory, created("kvorum", 3, under) as cluster:
        secrets = cluster.certificates = Path(directory)
        _write_secrets(secrets)
        for member in cluster.members:
            security.configure(member, "curve", secrets)
            member.load_url = f"https://{member.address['relay']}"
            member.settings["listen-client-urls"] = f"http://{member.endpoint},{member.load_url}"
            member.settings |= {"cert-file": secrets / "member.pem", "key-file": secrets / "member-key.pem"}
        cluster.start()
        yield cluster


def _write_secrets(secrets: Path) -> None:
    ca = issuing.make_ca("bench", time.time())
    pair = issuing.issue(ca, "member", ["127.0.0.1", "localhost"], now=time.time())
    (secrets / "ca.pem").write_bytes(ca.certificate)
    (secrets / "member.pem").write_bytes(pair.certificate)
    (secrets / "member-key.pem").write_bytes(pair.key)
    for name in "server", "client":
        keygen.main(str(secrets / name), "")


def _fill(cluster: Cluster, keys: list[bytes]) -> int:
    """Put the keys, and return the first revision of these puts."""
    member = cluster.members[0]
    first = member.revision() + 1
    puts = (pb.PutRequest(key=key, value=key + os.urandom(VALUE_BYTES - len(key))) for key in keys)
    member.put_all(puts, in_flight=1)
    return first


def _endpoints(cluster: Cluster, client: str, first: int) -> str:
    if client == "etcd":
        found = [member.load_url or f"http://{member.endpoint}" for member in cluster.members]
    else:
        found = [member.address["native"] for member in cluster.members]
    return ",".join(found[first:] + found[:first])


def _load(language: Language, client: str, cluster: Cluster, round_number: int, quick: bool) -> list[Turn]:
    """Run a load program once."""
    warmup = language.warmup / 3 if quick else language.warmup
    spec = Spec(
        client=client,
        endpoints=_endpoints(cluster, client, round_number),
        secrets=str(cluster.certificates or ""),
        prefix=PREFIX.decode(),
        prefix_keys=len(PREFIX_KEYS),
        revision=_fill(cluster, PREFIX_KEYS),
        value_bytes=VALUE_BYTES,
        in_flight=IN_FLIGHT,
        bulk_in_flight=BULK_IN_FLIGHT,
        first_warmup=warmup,
        warmup=warmup / 3,
        seconds=QUICK_SECONDS if quick else SECONDS,
    )
    command = [
        *language.command,
        *(word for name, value in spec._asdict().items() for word in (f"--{name}", str(value))),
    ]
    cluster.wait_quiet()
    output = subprocess.check_output(command, cwd=ROOT, timeout=300)
    turns = [Turn(**json.loads(line)) for line in output.splitlines()]
    if [turn.operation for turn in turns if turn.keys] != list(OPERATIONS):
        raise RuntimeError(f"an operation has completed no call: {' '.join(command)} printed {turns}")
    return turns


def _measure(plain: Cluster, encrypted: Cluster, quick: bool) -> Turns:
    turns: Turns = defaultdict(list)
    for cluster in plain, encrypted:
        _fill(cluster, KEYS)
    rounds = 1 if quick else ROUNDS
    for language in LANGUAGES:
        clients = ("kvorum", "etcd") if language.etcd_client else ("kvorum",)
        sides = [Side(language.name, client, is_encrypted) for is_encrypted in (False, True) for client in clients]
        for number in range(rounds):
            for side in in_turn(sides, number):
                cluster, other = (encrypted, plain) if side.is_encrypted else (plain, encrypted)
                other.wait_quiet()
                print(f"{language.name}, {side.client}'s client, {'encrypted' if side.is_encrypted else 'plain'}")
                for turn in _load(language, side.client, cluster, number, quick):
                    turns[side, turn.operation].append(turn)
                    print(f"  {turn.per_second:,.0f} {OPERATIONS[turn.operation]}, {turn.cpu_us:.1f} µs of CPU each")
    return turns


def _rates(turns: Turns, is_encrypted: bool) -> list[Row]:
    rows = []
    for language in LANGUAGES:
        name = f"{language.name} ({language.etcd_client})" if language.etcd_client else language.name
        for operation, title in OPERATIONS.items():
            sides = (Side(language.name, client, is_encrypted) for client in ("etcd", "kvorum"))
            theirs, ours = ([turn.per_second for turn in turns[side, operation]] for side in sides)
            rows.append(Row(f"{name}, {title}", "/s", theirs, ours, more_is_better=True))
    return rows


def _curve_costs(turns: Turns) -> list[Row]:
    rows = []
    for language in LANGUAGES:
        for operation, title in ("get", "get"), ("range", "key of a range"):
            sides = (Side(language.name, "kvorum", is_encrypted) for is_encrypted in (False, True))
            without, with_ = ([turn.cpu_us for turn in turns[side, operation]] for side in sides)
            rows.append(Row(f"{language.name}, per {title}", "µs", without, with_))
    return rows


def tables(plain: Cluster, encrypted: Cluster, quick: bool) -> list[Table]:
    turns = _measure(plain, encrypted, quick)
    method = (
        f"Both clients call the same kvorum cluster of three members, with values of {VALUE_BYTES} bytes and "
        f"{IN_FLIGHT} gets or puts in flight. A range has {len(PREFIX_KEYS):,} keys and a watch replays as many "
        f"events, {BULK_IN_FLIGHT} at a time. Python uses asyncio."
    )
    return [
        Table("without encryption", method, _rates(turns, False), ("etcd's client", "kvorum's client", "")),
        Table("with encryption", "", _rates(turns, True), ("etcd's client, TLS", "kvorum's client, CURVE", "")),
        Table("CPU time of kvorum's client", "", _curve_costs(turns), ("without", "with CURVE", "")),
    ]
