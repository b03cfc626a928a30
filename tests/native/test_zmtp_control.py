"""A ROUTER pauses or ends one connection, and serves the others as before."""

from __future__ import annotations

import pytest

from tests.support.talks import Place, is_cut_off, until
from tests.support.zmtp import GREETING, frame, ready


@pytest.fixture
def router(ports):
    """A ROUTER, two clients, and their names."""
    place = Place("127.0.0.1", str(ports.base))
    end = place.listener()
    with place.connect(GREETING + ready() + frame(b"1")) as one, place.connect(GREETING + ready() + frame(b"2")) as two:
        names = {message: name for name, message in end.take(2)}
        yield end, one, two, names[b"1"], names[b"2"]


def test_messages_of_a_paused_connection_wait_in_order(router):
    end, one, two, first, second = router
    end.pause(first, True)
    one.sendall(frame(b"a") + frame(b"b"))
    two.sendall(frame(b"c"))
    assert end.take(1) == [[second, b"c"]]
    assert not end.turn(10)
    end.pause(first, False)
    assert end.take(2) == [[first, b"a"], [first, b"b"]]


def test_pause_ends_with_its_connection(router, ports):
    end, one, _, first, _ = router
    end.pause(first, True)
    one.close()
    until(lambda: end.address(first) is None, end)
    with Place("127.0.0.1", str(ports.base)).connect(GREETING + ready() + frame(b"new")):
        assert [message for _, message in end.take(1)] == [b"new"]


def test_disconnecting_frees_the_queue(router):
    end, one, two, first, second = router
    end.send(bytes(24 << 20), first)
    end.disconnect(first)
    end.disconnect(b"nobody..")
    until(lambda: end.queued_bytes(first) == 0, end)
    assert is_cut_off(one, end)
    two.sendall(frame(b"c"))
    assert end.take(1) == [[second, b"c"]]
