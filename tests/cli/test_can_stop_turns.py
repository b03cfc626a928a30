"""How long `kvorum can-stop -- COMMAND` waits for a yes, and when it gives up its turn."""

import signal
import subprocess
from contextlib import suppress
from types import SimpleNamespace

import pytest

from cluster.cli import can_stop
from kvorum._shared.cli import interruption
from kvorum._shared.overview.quorum import Answer, Verdict


class SlowMember:
    """Also the clock. Each verdict waits in vain for a peer, until that peer is back at `peer_returns_at`."""

    votes = True
    data_dir = ""
    patience_seconds = can_stop.PATIENCE_SECONDS_MIN

    def __init__(self, peer_returns_at):
        self.now = 0.0
        self._peer_returns_at = peer_returns_at

    def sleep(self, seconds):
        self.now += seconds

    def verdict(self):
        if self.now >= self._peer_returns_at:
            return Verdict(Answer.YES, "")
        self.sleep(can_stop.CONTACT_SECONDS)
        return Verdict(Answer.UNKNOWN, "")

    def is_turn_taken(self):
        return False

    def take_turn(self):
        return ""


@pytest.mark.parametrize(("peer_returns_at", "answer"), [(4, Answer.YES), (20, Answer.UNKNOWN)])
def test_a_restart_that_ends_during_a_slow_verdict_is_awaited(tmp_path, monkeypatch, peer_returns_at, answer):
    member = SlowMember(peer_returns_at)
    monkeypatch.setattr(can_stop, "time", SimpleNamespace(monotonic=lambda: member.now, sleep=member.sleep))
    monkeypatch.setattr(can_stop, "_end_turn", lambda data_dir: None)
    assert can_stop._in_turn(member, ["touch", str(tmp_path / "ran")]) == answer
    assert (tmp_path / "ran").exists() == (answer is Answer.YES)


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_turn_outlasts_an_interrupted_command(monkeypatch, is_interrupted):
    """`systemctl restart` ends at a signal, but the member restarts all the same."""

    def run(command):
        if is_interrupted:
            raise interruption.Interrupted(signal.SIGINT)
        return 1

    ended = []
    monkeypatch.setattr(can_stop, "_run", run)
    monkeypatch.setattr(can_stop, "_end_turn", ended.append)
    with suppress(interruption.Interrupted):
        can_stop._in_turn(SlowMember(0), ["systemctl"])
    assert bool(ended) != is_interrupted


def test_a_signal_reaches_a_command_that_has_just_started(monkeypatch):
    started = []

    def start(command):
        started.append(subprocess.Popen(command))
        signal.raise_signal(signal.SIGTERM)
        return started[0]

    monkeypatch.setattr(can_stop, "subprocess", SimpleNamespace(Popen=start))
    with interruption.handled(interruption.interrupt), pytest.raises(interruption.Interrupted):
        can_stop._run(["sleep", "30"])
    assert started[0].returncode == -signal.SIGTERM
