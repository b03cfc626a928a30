"""The queue of a client that does not read is limited in bytes as well as in messages."""

from __future__ import annotations

import errno
from pathlib import Path

from native.poller import Dealer
from tests.support.talks import Lone, Place


def test_few_large_messages_fill_the_queue_of_a_router(tmp_path: Path) -> None:
    path = Place(str(tmp_path / "s"))
    listener, client = path.listener(queue_max=64), Lone(Dealer(*path, queue_offline=True))
    client.send(b"here")
    [[name, _]] = listener.take(1, client)
    message = bytes(9 << 20)
    for _ in range(2):
        assert [listener.send(message, to=name) for _ in range(3)] == [0, 0, errno.EAGAIN]
        assert client.take(2, listener) == [[message]] * 2
