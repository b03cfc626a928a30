"""A signal's handler runs although the signal has not interrupted the main thread's wait."""

from __future__ import annotations

import _thread
import signal
import threading
import time

import pytest

from kvorum._client.wakeup import Mailbox
from kvorum._connections import waiting
from kvorum.core.ending import Ending
from tests.timing import HANG_SECONDS

WAITS = {"ending": lambda seconds: waiting.wait(Ending(), seconds), "mailbox": lambda seconds: Mailbox().get(seconds)}


class Handled(Exception):
    pass


@pytest.fixture(autouse=True)
def short_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "SIGNAL_SECONDS", 0.01)


@pytest.mark.parametrize("wait", WAITS)
def test_a_pending_handler_ends_a_wait(wait: str) -> None:
    def handle(*_) -> None:
        raise Handled

    def wait_for_signal() -> None:
        threading.Timer(0.05, _thread.interrupt_main, [signal.SIGUSR1]).start()  # marks the signal, and sends none
        WAITS[wait](HANG_SECONDS)

    before, began = signal.signal(signal.SIGUSR1, handle), time.monotonic()
    try:
        with pytest.raises(Handled):
            wait_for_signal()
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert time.monotonic() - began < HANG_SECONDS


@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_of_several_blocks_lasts_its_whole_timeout(wait: str) -> None:
    began = time.monotonic()
    WAITS[wait](0.05)
    assert time.monotonic() - began >= 0.05
