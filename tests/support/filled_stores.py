"""Opens real stores, and fills stores with seeded random writes."""

from __future__ import annotations

import random

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from tests.support.stores import Store


def opened(data: bytes) -> Database:
    return Database(lambda at, size: data[at : at + size], len(data))


def random_writes(store: Store, seed: int) -> None:
    rng = random.Random(seed)
    leases = 5, 77, -77
    for id in leases:
        store.grant(id, 200 + id)
    for number in range(300):
        key = rng.choice((b"", b"a\0", b"\0\xff")) + b"key%d" % rng.randrange(30)
        if rng.random() < 0.2:
            store.write(pb.DeleteRangeRequest(key=key, range_end=rng.choice((b"", key + b"\xff"))))
        elif rng.random() < 0.2:
            puts = [pb.PutRequest(key=key + bytes([i]), value=bytes(rng.randrange(3000))) for i in range(3)]
            store.write(pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
        else:
            store.put(key, b"%d" % number, lease=rng.choice((0, 0, *leases)))
