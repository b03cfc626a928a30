"""The renewer's watch of a holder's key."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from kvorum._client.renewer import Renewer
from kvorum.core.ending import ClientClosed, Ending


def test_a_watch_that_starts_while_the_client_closes_is_no_error():
    """The second client can be closed before close() has got to this holder."""
    renewer = Renewer(Mock())
    renewer._client = Mock(add_watch_callback=Mock(side_effect=ClientClosed))
    with pytest.raises(ClientClosed):
        renewer._watch(b"key", 0, 1, Ending())
    renewer.close()
    renewer._watch(b"key", 0, 1, Ending())
