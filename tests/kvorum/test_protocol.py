"""docs/internals/protocol.md agrees with the code: its tables and its example bytes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._connections import sockets
from kvorum._connections.grpc import statuses
from kvorum.core.hello import KeyRefused
from kvorum.errors import Code, KvorumError
from kvorum.undo import UndoError
from kvorum.wire import Kind, Method

PAGE = (Path(__file__).parents[2] / "docs/internals/protocol.md").read_text()


def test_the_example_bytes_are_right() -> None:
    lines = PAGE.partition("<!-- example: put -->")[2].split("##")[0].splitlines()
    raw = [bytes.fromhex(line) for line in lines if re.fullmatch(r"    ([0-9a-f]{2}\s*)+", line)]
    call, reply = (wire.decode(frame)[0] for frame in raw)
    assert call == (Method.PUT, Kind.CALL, 0, 2, pb.PutRequest(key=b"a", value=b"1").SerializeToString())
    header = pb.ResponseHeader(cluster_id=1, member_id=2, revision=5, raft_term=3)
    assert reply == (Method.PUT, Kind.REPLY, 0, 2, pb.PutResponse(header=header).SerializeToString())


def test_every_method_and_kind_is_on_the_page_with_its_number() -> None:
    for method, shape in wire.METHODS.items():
        row = f"| {method.value} | {shape.path.rpartition('/')[2]} | "
        assert row in PAGE
        if method is not Method.WATCH:
            assert f"{row}{shape.request.DESCRIPTOR.name} → {shape.response.DESCRIPTOR.name} |" in PAGE
    kinds = ", ".join(f"{kind.value} {kind.name.lower().replace('_', '-')}" for kind in Kind)
    assert kinds in re.sub(r"\[(\w+)\]\(#[^)]*\)", r"\1", PAGE)  # without links


def families() -> list[tuple[type[KvorumError], str]]:
    found = []
    for family in (errors.Refused, errors.Unavailable, errors.Ambiguous):
        found += [(cls, family.__name__.lower()) for cls in family.__subclasses__()]
    # also_ambiguous() makes further classes with these names, perhaps while another test file is collected.
    found = [(cls, family) for cls, family in found if getattr(errors, cls.__name__, cls) is cls]
    own = (errors.Unreachable, errors.DeadlineExceeded, errors.ConnectionLost, KeyRefused, UndoError)  # not on the wire
    return [(cls, family) for cls, family in found if cls not in own and not cls.__module__.startswith("kvorum.ctl.")]


@pytest.mark.parametrize(("cls", "family"), families(), ids=lambda one: getattr(one, "__name__", one))
def test_every_error_is_on_the_page_with_its_class(cls: type[KvorumError], family: str) -> None:
    row = rf"\| {cls.code.value}( {cls.code.name})? \| `{re.escape(cls.text)}`( …)? \| {family} \|"
    assert re.search(row, PAGE)


def test_the_errors_of_client_urls_are_checked_too() -> None:
    assert {statuses.Unprocessed, statuses.RefusedStream} <= dict(families()).keys()


def test_unknown_errors_are_classified_as_the_page_says() -> None:
    refused = {3, 5, 6, 7, 9, 11, 12, 16}
    for code in Code:
        if code is Code.OK:
            continue
        error = errors.from_wire(code, "anything")
        expected = errors.Refused if code in refused else errors.Unavailable if code == 8 else errors.Ambiguous
        assert type(error) is expected


def test_the_numbers_are_those_of_the_code() -> None:
    assert f"version {wire.PROTOCOL}" in PAGE.splitlines()[0]
    assert f"({wire.BATCH_BYTES_MAX} bytes)" in PAGE
    beats = f"{sockets.HEARTBEAT_MS}, {sockets.HEARTBEAT_TIMEOUT_MS}, {sockets.HEARTBEAT_TTL_MS} ms"
    assert beats in PAGE
