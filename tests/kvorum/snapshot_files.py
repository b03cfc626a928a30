"""Small snapshot files for the tests of kvorumctl."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from storage.snapshot import bolt

PAGE = bolt.PAGE_BYTES
Content = dict[bytes, list[tuple[bytes, bytes]]]


def written(content: Content) -> bytes:
    sources: bolt.Buckets = {name: lambda entries=entries: iter(entries) for name, entries in content.items()}  # type: ignore[misc]
    return b"".join(bolt.pages(sources, bolt.plan(sources)))


KV = pb.KeyValue(key=b"k", value=bytes(100)).SerializeToString()
SAMPLE = written({b"key": [(b"%08d" % number, KV) for number in range(200)], b"meta": [(b"term", b"1")]})
