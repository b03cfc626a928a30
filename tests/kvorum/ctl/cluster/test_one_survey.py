"""The time limits of the survey of `check health` and `member can-stop`."""

from __future__ import annotations

import pytest

from kvorum import errors
from kvorum.sync.client import Client
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ((), b"no answer within 2.5 s"),
        (("--command-timeout=1s",), b"no answer within 1 s"),
        (("--dial-timeout=4s",), b"no answer within 4 s"),
        (("--user=root:secret",), b"the login, which needs a leader, has not succeeded within 2.5 s"),
    ],
)
def test_a_silent_member_gets_a_share_of_the_timeout(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...], said: bytes
) -> None:
    def time_out(client: Client, *, timeout: float) -> None:
        assert f" {timeout:g} s".encode() in said
        raise errors.Unreachable()

    monkeypatch.setattr(Client, "hello", time_out)
    code, _, err = ctl(f"--endpoints={node.address}", *flags, "check", "health")
    assert (code, said in err) == (2, True), err
