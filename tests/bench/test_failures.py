"""A wrong answer or a failed measurement ends a section, so that nothing is recorded."""

import pytest

from ops.bench import busy, keyspace, large, slow


def denied(*_):
    raise PermissionError("/proc")


@pytest.mark.parametrize("size", [0, 20_000, 60_000])
def test_a_list_of_the_wrong_size(size):
    keyspace._listed(lambda: 30_000, 100)
    with pytest.raises(RuntimeError, match="a list of 100 keys"):
        keyspace._listed(lambda: size, 100)


def test_a_failed_put_under_a_delay(monkeypatch):
    monkeypatch.setattr(slow, "_term", lambda _: 1)
    monkeypatch.setattr(slow, "run_load", lambda *_, **__: {"errors": 2, "first_errors": ["timed out"]})
    with pytest.raises(RuntimeError, match="2 puts failed"):
        slow._measure(1, slow.CONDITIONS[0], slow.Cluster([], [], [], None, True))


def test_memory_that_cannot_be_read(monkeypatch):
    monkeypatch.setattr(large, "descendants", lambda _: [])
    monkeypatch.setattr(large, "memory_mb", denied)
    with pytest.raises(PermissionError), large._peak_memory(0):
        pass


def test_a_load_that_cannot_be_sampled(monkeypatch):
    monkeypatch.setattr(busy, "processes", denied)
    monkeypatch.setattr("threading.excepthook", lambda _: None)
    monitor = busy.Monitor()
    monitor.start()
    with pytest.raises(RuntimeError, match="load of the machine is unknown"):
        monitor.stop()
