"""The gateway's header offsets and default JSON paths agree with the definitions that they are derived from."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cluster.gateway.http.json_gateway import PATHS, json_paths
from cluster.gateway.responses import INTERNAL
from cluster.ipc.shared_records import BOOKMARK
from kvorum import wire
from kvorum.wire import Kind, Method
from native import edge


def test_header_offsets_match_the_encoder() -> None:
    source = (Path(__file__).parents[2] / "native/src/edge/relay.c").read_text()
    relay = {name: int(value, 0) for name, value in re.findall(r"\b(AT_\w+|INTERNAL) = (\w+)", source)}
    for kind in Kind:
        assert wire.encode(Method.WATCH, kind, 0, 0, b"")[relay["AT_KIND"]] == kind
    for bit in range(64):
        record = wire.encode(255, 255, 0xFFFF, 1 << bit, b"")
        assert bool(record[relay["AT_INTERNAL"]] & relay["INTERNAL"]) == (1 << bit == INTERNAL)


def test_only_an_unlisted_method_gets_a_default_path() -> None:
    paths = json_paths(["/etcdserverpb.KV/NewCall", "/etcdserverpb.KV/Compact"])
    assert paths["/v3/kv/newcall"] == "/etcdserverpb.KV/NewCall"
    assert "/v3/kv/compact" not in paths
    assert wire.METHODS[Method.RANGE_STREAM].path not in PATHS.values()


def test_a_default_path_cannot_replace_a_listed_one() -> None:
    with pytest.raises(ValueError, match="/v3/kv/compaction already serves"):
        json_paths(["/etcdserverpb.KV/Compaction"])


def test_a_bookmark_is_no_record_that_the_relay_would_pass_on() -> None:
    assert BOOKMARK not in {*Kind, edge.SEND}
