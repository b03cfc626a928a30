"""A new RPC needs its messages, one row in the method table, its handler, and the client's method
(docs/internals/changes.md).

These tests name a missing or inconsistent part. The gateway and the JSON encoding follow from kvorum/wire.py and
kvorum/etcd.proto.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cluster.gateway.http.json_gateway import PATHS
from cluster.ipc.transport import ClientFrame
from cluster.runtime.exits import FINAL
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Access, Kind, Method
from native import segments
from storage.keyspace import Result
from storage.proposal_format import pack_proposal
from storage.state.methods import BY_REQUEST_TYPE, STORE_METHODS, StoreMethod, cost
from tests.apply.harness import attached, proposals
from tests.support.stores import Store

ROOT = Path(__file__).parents[1]
CLIENT = "\n".join(path.read_text() for path in (ROOT / "kvorum/core").glob("*.py"))


calls = pytest.mark.parametrize("method", wire.METHODS, ids=lambda method: method.name)


@calls
def test_the_apply_process_handles_it(method: Method) -> None:
    """cluster/apply/methods.py or storage/state/methods.py has a row for it. The watch process handles Watch."""
    if method is Method.WATCH:
        return
    harness = attached()
    kind = Kind.STREAM_OPEN if method is Method.RANGE_STREAM else Kind.CALL
    harness.turn(ClientFrame(b"c", wire.encode(method, kind, 0, 1, b"")))
    assert Code.UNIMPLEMENTED not in [status for status, _ in harness.answers().values()]


@calls
def test_json_has_a_path_for_it(method: Method) -> None:
    """cluster/gateway/http/json_gateway.py. RangeStream has no path in etcd either, and kvorum's own need none."""
    if method is not Method.RANGE_STREAM and wire.METHODS[method].path.startswith("/etcdserverpb."):
        assert wire.METHODS[method].path in PATHS.values()


@calls
def test_the_client_library_can_send_it(method: Method) -> None:
    """kvorum/core."""
    assert f"Method.{method.name}" in CLIENT


def test_a_definition_has_no_optional_field() -> None:
    assert not wire.Definition._field_defaults
    assert set(wire.DEFINITIONS) == {method for method in Method if method < 64}


@calls
def test_a_request_with_a_key_is_namespaced(method: Method) -> None:
    definition = wire.DEFINITIONS[method]
    has_key = bool({"key", "prefix", "compare", "keys"} & set(definition.shape.request.DESCRIPTOR.fields_by_name))
    assert definition.namespaced == (has_key and method is not Method.ROLE_REVOKE_PERMISSION)


def test_every_method_of_a_log_entry_has_a_row() -> None:
    """Methods from 64 up exist only in log entries, never on a client's connection. LIMITED and TIME are marks."""
    internal = {method for method, row in STORE_METHODS.items() if row.access is Access.MEMBER}
    assert internal == {method for method in Method if method >= 64} - {Method.LIMITED, Method.TIME}
    assert not internal & set(attached().apply._reception._routes)


def test_every_row_has_the_handlers_and_checks_that_its_access_needs() -> None:
    routes = attached().apply._reception._routes
    assert set(routes) == set(wire.METHODS) - {Method.WATCH}
    for method, route in routes.items():
        if method in STORE_METHODS:
            assert STORE_METHODS[method].request is wire.METHODS[Method(method)].request
        else:
            assert route.call or route.stream, f"{method!r} has no handler"
            if wire.DEFINITIONS[method].access in (Access.KEYS, Access.SELF):
                assert route.check_call or route.check_read, f"{method!r} has no permission check"


def test_one_row_in_the_store_table_is_enough_for_a_method(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces the row of LeaseRevoke. Reception, the proposal and the apply all follow the new one."""
    row = StoreMethod(Method.ALARM, write=lambda txn, request: b"member %d" % request.memberID)
    monkeypatch.setitem(STORE_METHODS, Method.LEASE_REVOKE, row)
    monkeypatch.setitem(BY_REQUEST_TYPE, pb.AlarmRequest, row)
    harness = attached()
    payload = pb.AlarmRequest(memberID=1).SerializeToString()
    harness.turn(ClientFrame(b"c", wire.encode(Method.LEASE_REVOKE, Kind.CALL, 0, 1, payload)))
    harness.commit(*proposals(harness))
    status, response = harness.answers()[1]
    assert status == 0
    assert response.endswith(b"member 1")


PUT = pb.PutRequest(key=b"new", value=b"v")
EXAMPLES = {
    Method.PUT: PUT,
    Method.DELETE_RANGE: pb.DeleteRangeRequest(key=b"old"),
    Method.TXN: pb.TxnRequest(success=[pb.RequestOp(request_put=PUT)]),
    Method.COMPACT: pb.CompactionRequest(revision=2),
    Method.LEASE_GRANT: pb.LeaseGrantRequest(ID=2, TTL=60),
    Method.LEASE_REVOKE: pb.LeaseRevokeRequest(ID=1),
}
"""For each call that changes keys or leases, a request that succeeds in the store of `applied`."""


def applied(method: int, payload: bytes, alarm: int = pb.NONE) -> tuple[list[Result], int]:
    """The results of this request in the log of a small store, and how many bytes it adds."""
    store = Store()
    store.put(b"old")
    store.grant(1)
    store.write(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=alarm))
    before, turn = store.keyspace.size_bytes, store.keyspace.begin()
    outcome = turn.apply(4, 1, pack_proposal(9, 1, 1, wire.encode(method, Kind.CALL, 0, 1, payload)))
    store.keyspace.commit(turn)
    return outcome.results, store.keyspace.size_bytes - before


@pytest.mark.parametrize(
    "method", sorted(set(STORE_METHODS) - {Method.ACT_FOR, Method.IN_SESSION}), ids=lambda method: method.name
)
def test_the_store_applies_it(method: Method) -> None:
    results, _ = applied(method, EXAMPLES[method].SerializeToString() if method in EXAMPLES else b"")
    assert len(results) == 1


def test_alarms_refuse_every_change_of_keys_and_leases() -> None:
    for method, row in STORE_METHODS.items():
        if row.write is None or row.access is Access.MEMBER or method in (Method.ALARM, Method.SESSION_CLOSE):
            continue
        if wire.METHODS[Method(method)].path.startswith("/etcdserverpb.Auth/"):
            continue
        assert method in EXAMPLES, "add a request to EXAMPLES"
        payload = EXAMPLES[Method(method)].SerializeToString()
        [done], growth = applied(method, payload)
        assert done.status == 0, method
        [corrupt], _ = applied(method, payload, pb.CORRUPT)
        assert corrupt.status == Code.DATA_LOSS, f"the row of {method!r} lacks `modifies_data`"
        if growth > 0 and method is not Method.DELETE_RANGE:  # deleting is the way out of a full quota
            [full], _ = applied(method, payload, pb.NOSPACE)
            assert full.status == Code.RESOURCE_EXHAUSTED, f"the row of {method!r} lacks `growth`"
            assert cost(method, payload)


def test_systemd_does_not_restart_after_final_exit_codes() -> None:
    unit = (ROOT / "ops/systemd/kvorum.service").read_text()
    (line,) = [line for line in unit.splitlines() if line.startswith("RestartPreventExitStatus=")]
    assert {int(code) for code in line.partition("=")[2].split()} == set(map(int, FINAL))


def test_every_kind_of_log_record_can_be_dumped_and_is_on_the_page() -> None:
    """native/src/wal/wal.h, native/segments.py and docs/internals/formats.md."""
    header = (ROOT / "native/src/wal/wal.h").read_text().partition("enum wal_type {")[2].partition("}")[0]
    kinds = {int(number) for number in re.findall(r"WAL_\w+ = (\d+)", header)}
    table = (ROOT / "docs/internals/formats.md").read_text().partition("| type | payload |")[2]
    assert kinds
    assert {int(row) for row in re.findall(r"(?m)^\| (\d+) \w", table)} == kinds
    reserved = {segments.lib.WAL_MEMBERSHIP}  # no version has written it yet
    assert set(segments.TYPES) == kinds - reserved
