"""A wrong answer or a failed measurement ends a section, so that nothing is recorded."""

from types import SimpleNamespace

import pytest

from ops.bench import busy, keyspace, loads, systems
from ops.bench.systems import Cluster
from ops.bench.workloads import Plan, Workload


def denied(*_):
    raise PermissionError("/proc")


@pytest.mark.parametrize("size", [0, 20_000, 60_000])
def test_a_list_of_the_wrong_size(size):
    keyspace._listed(lambda: 30_000, 100)
    with pytest.raises(RuntimeError, match="a list of 100 keys"):
        keyspace._listed(lambda: size, 100)


@pytest.mark.parametrize(
    ("fault", "message"), [({"errors": 2}, "2 errors"), ({"lost": 1}, "1 lost"), ({"operations": 0}, "no request")]
)
def test_a_failed_load(monkeypatch, fault, message):
    monkeypatch.setattr(loads, "_run", lambda *_: {"operations": 9, "errors": 0, "first_errors": [], "lost": 0} | fault)
    with pytest.raises(RuntimeError, match=message):
        loads.measure(Plan(), Workload("put", 1, ""), Cluster("kvorum", []))


def test_memory_that_cannot_be_read(monkeypatch):
    monkeypatch.setattr(systems, "descendants", lambda _: [])
    monkeypatch.setattr(systems, "memory_mb", denied)
    with pytest.raises(PermissionError), systems.peak_memory(SimpleNamespace(pid=0)):
        pass


def test_a_load_that_cannot_be_sampled(monkeypatch):
    monkeypatch.setattr(busy, "processes", denied)
    monkeypatch.setattr("threading.excepthook", lambda _: None)
    monitor = busy.Monitor()
    monitor.start()
    with pytest.raises(RuntimeError, match="load of the machine is unknown"):
        monitor.stop()
