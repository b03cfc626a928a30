"""The CPU time of a large range in the Python client, beside python-etcd3. A table of the section `python`.

python-etcd3 0.12 does not load with a current protobuf, so `etcd3_prefix` repeats its steps on grpcio.
`python -m ops.bench.python_ranges` prints this table alone.
"""

from __future__ import annotations

import gc
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import grpc

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from ops.bench import page, runs
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import CALL_SECONDS_MAX, Member, running

PREFIX, VALUE = b"range/", bytes(256)
KEYS, QUICK_KEYS = 50_000, 500
ROUNDS = 9
METHOD = (
    f"`get_prefix()` of {KEYS:,} keys with values of {len(VALUE)} bytes, from one member of kvorum. The program either "
    "keeps the pairs in a list, or builds a dict of the keys and values. The time includes freeing them."
)

type Pairs = Iterable[tuple[bytes, Any]]

PROGRAMS: dict[str, Callable[[Pairs], list[Any] | dict[bytes, bytes]]] = {
    "list": list,
    "dict": lambda pairs: {meta.key: value for value, meta in pairs},
}


class Etcd3Metadata:
    def __init__(self, kv: pb.KeyValue, header: pb.ResponseHeader) -> None:
        self.key = kv.key
        self.create_revision = kv.create_revision
        self.mod_revision = kv.mod_revision
        self.version = kv.version
        self.lease_id = kv.lease
        self.response_header = header


def etcd3_prefix(channel: grpc.Channel) -> Iterator[tuple[bytes, Etcd3Metadata]]:
    call = channel.unary_unary("/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, pb.RangeResponse.FromString)
    key, end = txn.prefix_range(PREFIX)
    response = call(pb.RangeRequest(key=key, range_end=end), timeout=CALL_SECONDS_MAX)
    return ((kv.value, Etcd3Metadata(kv, response.header)) for kv in response.kvs)


def cpu_ms(program: str, read: Callable[[], Pairs], keys: int) -> float:
    gc.collect()
    began = time.process_time()
    if len(PROGRAMS[program](read())) != keys:
        raise RuntimeError("a range has returned a wrong number of keys")
    return (time.process_time() - began) * 1e3


def compare(member: Member, keys: int, rounds: int) -> Iterator[Row]:
    url = ClientUrl(f"http://{member.endpoint}", GrpcOptions(is_library=True))
    for way, endpoint in (("native", member.native), ("client URL", url)):
        with (
            grpc.insecure_channel(member.endpoint, [("grpc.max_receive_message_length", -1)]) as channel,
            kvorum.client([endpoint], timeout=CALL_SECONDS_MAX) as client,
        ):
            reads = partial(etcd3_prefix, channel), partial(client.get_prefix, PREFIX)
            for program in PROGRAMS:
                _warm_up, *turns = ([cpu_ms(program, read, keys) for read in reads] for _ in range(rounds + 1))
                theirs, ours = map(list, zip(*turns, strict=True))
                yield Row(f"{way}, into a {program}: client CPU time", "ms", theirs, ours, goal=Goal(0.8))


def table(options: Options) -> Table:
    keys, rounds = (QUICK_KEYS, 1) if options.quick else (KEYS, ROUNDS)
    with running("kvorum", 1, options.directory) as cluster:
        member = cluster.leader()
        member.put_all((pb.PutRequest(key=b"%s%08d" % (PREFIX, n), value=VALUE) for n in range(keys)), in_flight=4)
        rows = list(compare(member, keys, rounds))
    return Table("a large range", METHOD, rows, ("python-etcd3", "kvorum's client", ""))


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        measured = table(Options(Path(directory), quick=False))
    print(page.render(measured.name, [runs.summarize(measured)]))


if __name__ == "__main__":
    main()
