"""After a change of the password, a native connection can resume its watch, and gains nothing else."""

from __future__ import annotations

import pytest

from cluster.ipc.owners import Owner
from cluster.watch import resumptions
from cluster.watch.broadcast import WatchSpec
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.watch.guarded import Guarded, reason

INVALID = reason("Unauthenticated", errors.InvalidAuthToken)


class Paused(Guarded):
    """Ada has watched `a` from revision 2, natively and through a gateway. Then her token has become invalid."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses = {b"own": "10.0.0.1", b"other": "10.0.0.1"}
        self.enable()
        assert self.refusal() == self.refusal(b"gateway") == ""
        self.invalidate(b"token of ada")

    def invalidate(self, token: bytes) -> None:
        self.admin(Method.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="ada", hashedPassword="bmV3"))
        del self.users[token]

    def refusal(self, identity: bytes = b"own", token: bytes | None = b"token of ada", **changes: object) -> str:
        """Create a watch, and close its stream. `token` None keeps the connection's token."""
        request = pb.WatchRequest(create_request={"key": b"a", "start_revision": 2, **changes})
        if token is not None:
            self.ask(identity, wire.encode(0, Kind.TOKEN, 0, 1, token))
        self.ask(identity, wire.encode(Method.WATCH, Kind.STREAM_OPEN, 1, 1, b""))
        self.ask(identity, wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 1, 1, request.SerializeToString()))
        self.settle(3)
        self.ask(identity, wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 1, 1, b""))
        self.settle(1)
        return self.responses(identity)[-1].cancel_reason


def test_only_the_same_watch_resumes() -> None:
    world = Paused()
    assert world.refusal(start_revision=5) == world.refusal() == ""
    for changes in (
        {"identity": b"other"},
        {"identity": b"gateway"},
        {"token": b"invented"},
        {"key": b"b"},
        {"range_end": b"c"},
        {"prev_kv": True},
        {"start_revision": 1},
        {"start_revision": 0},
    ):
        assert world.refusal(**changes) == INVALID, changes


@pytest.mark.parametrize(("user", "refusal"), [("ada", ""), ("root", INVALID)])
def test_a_later_token_resumes_the_watches_of_its_own_user(user: str, refusal: str) -> None:
    world = Paused()
    world.users[b"later"] = user
    assert world.refusal(token=b"later", key=b"b") == ""
    world.invalidate(b"later")
    assert world.refusal(token=None) == refusal


def test_a_permission_that_is_granted_again_does_not_revive_the_watch() -> None:
    world = Paused()
    world.admin(Method.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a", range_end=b"c"))
    world.admin(Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="ada", perm=world.permission))
    assert world.refusal() == INVALID


def test_the_watch_does_not_pass_to_a_later_user_of_the_same_name() -> None:
    world = Paused()
    world.replace_user("ada")
    assert world.refusal() == INVALID


def test_memory_is_bounded_at_the_expense_of_the_largest_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumptions, "BYTES_MAX", 10_000)
    table = resumptions.Resumptions()
    entry = resumptions.Resumption(Owner("ada", 1), b"token", 1)
    specs = [WatchSpec(b"%d" % number, None, frozenset(), False) for number in range(100)]
    table.add(b"quiet", specs[0], entry)
    for spec in specs:
        table.add(b"busy", spec, entry)
        assert table.size <= 10_000
    assert table.get(b"quiet", specs[0]) == table.get(b"busy", specs[-1]) == entry
    assert table.get(b"busy", specs[0]) is None
    table.forget_client(b"quiet")
    table.forget_client(b"busy")
    assert table.size == 0
