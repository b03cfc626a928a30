"""The backup agent's waits for a connection and a login. tests/system/operations/test_backup_run.py has a real one."""

from __future__ import annotations

from unittest.mock import MagicMock, Mock

import pytest

from kvorum import errors
from kvorum.ctl.backup.agent import connector
from kvorum.ctl.backup.agent.connector import Connector


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> MagicMock:
    """Each call of hello() takes a second."""
    client = MagicMock()
    client.__enter__.return_value, client.__exit__.return_value = client, False
    monkeypatch.setattr(connector, "monotonic", lambda: client.hello.call_count)
    return client


def test_a_login_in_progress_is_awaited_on_the_same_connection(client: MagicMock) -> None:
    client.hello.side_effect = [errors.Unreachable()] * 10 + [None]
    assert Connector(Mock(side_effect=[client]), 2.0, lambda: False).connect(["a"]) is client
    client.__exit__.assert_not_called()


@pytest.mark.parametrize(("stops", "calls"), [(True, 1), (False, connector.LOGIN_WAIT_SECONDS + 1)])
def test_that_wait_ends_with_a_stop_or_at_its_limit(client: MagicMock, stops: bool, calls: int) -> None:
    client.hello.side_effect = errors.Unreachable()
    with pytest.raises(errors.Unreachable):
        Connector(Mock(return_value=client), 2.0, lambda: stops).connect(["a"])
    assert (client.hello.call_count, client.__exit__.call_count) == (calls, 1)


def test_the_dial_timeout_grows_until_a_connection_is_quick(client: MagicMock, monkeypatch: pytest.MonkeyPatch) -> None:
    client._channel.login, opening = None, Mock(return_value=client)
    client.hello.side_effect = [errors.Unreachable()] * 3 + [None] * 3
    connecting = Connector(opening, 2.0, lambda: False)
    for _ in range(3):
        with pytest.raises(errors.Unreachable):
            connecting.connect(["a"])
    connecting.connect(["a"])
    monkeypatch.setattr(connector, "monotonic", lambda: 0.0)
    connecting.connect(["a"])
    connecting.connect(["a"])
    assert [call.args[1] for call in opening.call_args_list] == [1, 2, 4, 4, 4, 1]
